/** Collects the files of a support bundle. A part that cannot be collected is listed in the summary, and stops no other. */

import { SecretRedactor, secretsIn } from "../../base/auth/secret-redaction.ts";
import type { ClusterStatus } from "../../base/cluster.ts";
import { HeadpondError, isHeadpondError, toHeadpondError } from "../../base/errors.ts";
import type { ModelStatus } from "../../base/models/model-status.ts";
import { digestHex } from "../../io/hash/hash.ts";
import { version } from "../../server/version.ts";
import { askMasters } from "../core/ask-masters.ts";
import type { Context } from "../core/context.ts";
import { diagnose } from "../doctor.ts";
import type { Archive } from "./archive.ts";
import { askNodes, type NodeName, type Nodes, withShortTimeout } from "./nodes.ts";

const jobsMax = 100;
const modelsMax = 200;
/** Workers listed for each model; all are counted. */
const placesMax = 20;
/** Leaves space for the rest of a path in a tar header. */
const directoryLengthMax = 48;
/** Without a leader, each of doctor's requests for the leader waits this long. */
const leaderlessTimeout = "2s";
/** The same if no master has answered: the command has then waited for its whole timeout already. */
const unansweredTimeout = "200ms";

export type Summary = {
  /** The masters and workers whose logs, metrics and configuration are in the bundle. */
  readonly nodes: readonly NodeName[];
  /** Workers that were not asked. */
  readonly workersOmitted: number;
  readonly missing: readonly { readonly what: string; readonly code: string; readonly message: string }[];
};

export class Bundle {
  readonly #given: Context;
  readonly #archive: Archive;
  readonly #redactor = new SecretRedactor(secretsIn(process.env));
  readonly #missing: Summary["missing"][number][] = [];

  constructor(context: Context, archive: Archive) {
    this.#given = context;
    this.#archive = archive;
  }

  /** Throws if the caller lacks the permission, if `choose` throws, or if the archive cannot be written. */
  collect(choose: (status: ClusterStatus) => Nodes): Promise<Summary> {
    return withShortTimeout(this.#given, async (context) => {
      const status = await askMasters(context).catch((error: unknown) => {
        if (isHeadpondError(error, "denied", "unauthenticated", "invalid")) throw error;
        return this.#miss("the cluster's status and all nodes", error);
      });
      const chosen = status === undefined ? { masters: [], workers: [] } : choose(status);
      const nodes = status === undefined ? [] : await this.#addNodes(context, status, chosen);
      const hasLeader =
        status?.masters.some(({ role, reachable }) => role === "leader" && reachable !== false) === true;
      if (!context.output.json) context.output.note("collecting the cluster's state and doctor's findings");
      await Promise.all([
        status === undefined ? undefined : this.#addCluster(context, status, hasLeader),
        this.#addPart("doctor", () =>
          status === undefined
            ? withShortTimeout(
                { flags: { ...this.#given.flags, timeout: unansweredTimeout }, signal: context.signal },
                diagnose,
              )
            : withShortTimeout(this.#given, diagnose, hasLeader ? undefined : leaderlessTimeout),
        ),
      ]);
      if (context.signal.aborted) throw new HeadpondError("cancelled", "interrupted: no bundle was written");
      const summary = {
        nodes,
        workersOmitted: (status?.workers.length ?? 0) - chosen.workers.length,
        missing: this.#missing,
      };
      await this.#addJson("summary.json", {
        time: new Date().toISOString(),
        command: { version, node: process.version, platform: `${process.platform}-${process.arch}` },
        limits: { jobsMax, modelsMax, placesMax },
        ...summary,
      });
      return summary;
    });
  }

  async #addNodes(context: Context, status: ClusterStatus, nodes: Nodes): Promise<NodeName[]> {
    const answers = await askNodes(context, status, {
      nodes,
      ask: async (node, options, name) => {
        const report = await node.report(options);
        const directory = directoryOf(name);
        await this.#addJson(`${directory}/process.json`, { ...name, ...(JSON.parse(report.process) as object) });
        await this.#addJson(`${directory}/config.json`, JSON.parse(report.config));
        await this.#add(`${directory}/metrics.txt`, report.metrics);
        await this.#add(`${directory}/log.ndjson`, report.log);
      },
    });
    for (const answer of answers) if ("error" in answer) this.#miss(`${answer.role} ${answer.id}`, answer.error);
    return answers.filter((answer) => "value" in answer).map(({ id, role }) => ({ id, role }));
  }

  async #addCluster(context: Context, status: ClusterStatus, hasLeader: boolean): Promise<void> {
    const client = context.client();
    const options = { signal: context.signal };
    const fromLeader: Readonly<Record<string, () => Promise<unknown>>> = {
      jobs: () => client.jobs({ ...options, limit: jobsMax }),
      models: async () => (await client.models({ ...options, limit: modelsMax })).map(shortened),
      policies: () => client.policies.list(options),
      budgets: () => client.egress.budgets(options),
      hooks: () => client.hooks.list(options),
    };
    const noLeader = (): Promise<never> => Promise.reject(new HeadpondError("unavailable", "there is no leader"));
    await Promise.all([
      this.#addJson("cluster.json", status),
      this.#addPart("why", () => client.why(options)),
      this.#addPart("journal", () => client.journalStatus(options)),
      this.#addPart("mounts", () => client.mounts({ ...options, consistency: "local" })),
      ...Object.entries(fromLeader).map(([name, read]) => this.#addPart(name, hasLeader ? read : noLeader)),
    ]);
  }

  #addPart(name: string, read: () => Promise<unknown>): Promise<void> {
    return read().then(
      (value) => this.#addJson(`${name}.json`, value),
      (error: unknown) => this.#miss(name, error),
    );
  }

  #addJson(name: string, value: unknown): Promise<void> {
    return this.#add(name, `${JSON.stringify(this.#redactor.value(value), undefined, 2)}\n`);
  }

  #add(name: string, text: string): Promise<void> {
    return this.#archive.add(`headpond-report/${name}`, text);
  }

  #miss(what: string, thrown: unknown): undefined {
    const { code, message } = toHeadpondError(thrown);
    this.#missing.push({ what, code, message: this.#redactor.text(message) });
    return undefined;
  }
}

/** Counts the workers by state, and lists a few, those that are filling first. */
function shortened({ places, ...model }: ModelStatus): object {
  const byState = Map.groupBy(places, ({ state }) => state);
  return {
    ...model,
    workers: Object.fromEntries(Array.from(byState, ([state, members]) => [state, members.length])),
    places: [...(byState.get("FILLING") ?? []), ...places.filter(({ state }) => state !== "FILLING")].slice(
      0,
      placesMax,
    ),
  };
}

/** An id may be long and contain any character. */
function directoryOf({ id, role }: NodeName): string {
  const plain = id.replace(/^\.|[^\w.-]/g, "_").slice(0, directoryLengthMax);
  return `${role}s/${plain === id ? id : `${plain}-${digestHex("sha256", id).slice(0, 8)}`}`;
}
