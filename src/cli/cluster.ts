/** `status` and `cluster status|members|add|promote|remove|transfer|drain|confirm-upgrade`. */

import type { Command } from "commander";
import { formatAddress, parseAddressSetting } from "../base/address.ts";
import {
  type ClusterStatus,
  type DrainStatus,
  drainWarning,
  type MasterStatus,
  uncopiedVersions,
  type WorkerStatus,
} from "../base/cluster.ts";
import { HeadpondError, partlyDone } from "../base/errors.ts";
import { describeFeatureLevel } from "../base/feature-level-status.ts";
import { parseMasterId } from "../base/ids.ts";
import { findingText } from "../base/models/model-label.ts";
import { backticked } from "../base/shell.ts";
import { checkArchive } from "../base/status/archives.ts";
import { checkCluster, type Finding, worstFindings } from "../base/status/checks.ts";
import { formatBytes, formatCount } from "../base/units.ts";
import type { Revocations } from "../client/connect.ts";
import { describeRaise } from "../client/feature-level.ts";
import { type JoinParts, joinAsLearner, promoteWhenLevel } from "../server/join-steps.ts";
import { askMasters, askTimeoutMs } from "./core/ask-masters.ts";
import { type Commands, type Leaf, leaf } from "./core/command.ts";
import type { Context } from "./core/context.ts";
import { queryClusters } from "./core/many-clusters.ts";
import type { Column, Output } from "./core/output.ts";
import { waitWithDeadline } from "./core/wait-deadline.ts";
import { workerIdOf } from "./core/worker-id.ts";
import { parseCount } from "./fs/list.ts";
import { describeRevoked } from "./security/certs-revoke.ts";

const findingsShownMax = 5;

const drainPollMs = 300;

export function addCluster({ program, signal }: Commands): void {
  const cluster = program.command("cluster").description("Inspect and manage masters and workers");
  addStatus(cluster, signal);
  // Also at the top level, because it is the most used command.
  showsStatus(
    leaf(program, "status", "Show the masters, workers and journal", "headpond status", {
      details: "Short for `headpond cluster status`.",
    }),
    signal,
  );
  addJoin(cluster, signal);
  addRemove(cluster, signal);
  addTransfer(cluster, signal);
  addDrain(cluster, signal);
  addForget(cluster, signal);
  addConfirmUpgrade(cluster, signal);
}

function addStatus(cluster: Command, signal: AbortSignal): void {
  const example = "headpond cluster status --json";
  showsStatus(leaf(cluster, "status", "Show the masters, workers and journal", example, { isDefault: true }), signal);
  leaf(cluster, "members", "List the masters with their roles and replication lag", "headpond cluster members").run(
    signal,
    async (context) => {
      const { clusterId, leader = null, masters } = await askMasters(context);
      context.output.result({ clusterId, leader, members: masters }, () =>
        context.output.table(masters, memberColumns(context.output)),
      );
    },
  );
}

function showsStatus(command: Leaf, signal: AbortSignal): void {
  command.run(signal, async (context) => {
    let shown: ClusterStatus | undefined;
    const findings = new Map<ClusterStatus, readonly Finding[]>();
    const code = await queryClusters(context, {
      ask: async (asked) => {
        const status = await askMasters(asked);
        if (context.clusters() !== undefined) findings.set(status, await findingsOf(asked, status));
        return status;
      },
      show: (status) => showStatus((shown = status), context.output),
      rows: (status) => [status],
      columns: [...overviewColumns, { title: "PROBLEMS", value: (status) => summaryOf(findings.get(status) ?? []) }],
    });
    if (shown !== undefined && context.clusters() === undefined) await noteFindings(context, shown);
    return code;
  });
}

async function findingsOf(context: Context, status: ClusterStatus): Promise<Finding[]> {
  const facts = await context.client().facts(status, { signal: context.signal, timeoutMs: askTimeoutMs });
  return worstFindings(checkCluster(facts));
}

function summaryOf([first, ...others]: readonly Finding[]): string {
  if (first === undefined) return "";
  return `${first.check}: ${first.message}${others.length === 0 ? "" : `; ${others.length} more`}`;
}

/** The tables do not show everything that can be wrong, such as pods that cannot start. */
async function noteFindings(context: Context, status: ClusterStatus): Promise<void> {
  const inTables = ["open-ports", "hub", "archive", "feature-level", "worker", "no-workers"];
  const findings = (await findingsOf(context, status)).filter(({ code = "" }) => !inTables.includes(code));
  for (const { state, check, message } of findings.slice(0, findingsShownMax)) {
    context.output.note(`${state}: ${check}: ${findingText({ check, message })}`);
  }
  if (findings.length > 0) context.output.note("`headpond doctor` has all findings, with their remedies");
}

function addJoin(cluster: Command, signal: AbortSignal): void {
  leaf(cluster, "add", "Add a master to a Raft cluster", "headpond cluster add m4 h4:7072", {
    details:
      "Prepare the master with `headpond format --join` and start it first. It joins as a learner and becomes a voter when it has caught up. `headpond master --join` does all of this in one step.",
  })
    .argument("<id>", "master.id of the new master")
    .argument("<address>", "host:port of its journal")
    .option("--learner", "Keep it as a non-voting learner")
    .run<[string, string]>(signal, async (context, flags, idText, addressText) => {
      const id = parseMasterId(idText);
      const address = formatAddress(parseAddressSetting(addressText));
      const parts = joinParts(context);
      const added = await joinAsLearner(parts, id, address);
      const learner = flags["learner"] === true;
      const promoted = learner ? false : await promoteWhenLevel(parts, id);
      context.output.message(
        { id, address, changed: added || promoted, voter: !learner },
        added || promoted
          ? `${id} at ${address} is a ${learner ? "learner" : "voter"} now`
          : `${id} at ${address} is a member already: nothing to do`,
      );
    });
  leaf(cluster, "promote", "Make a learner a voter once it has caught up", "headpond cluster promote m4")
    .argument("<id>", "master.id of the learner")
    .run<[string]>(signal, async (context, _flags, idText) => {
      const id = parseMasterId(idText);
      const changed = await promoteWhenLevel(joinParts(context), id);
      context.output.message({ id, changed }, changed ? `${id} votes now` : `${id} votes already: nothing to do`);
    });
}

function addRemove(cluster: Command, signal: AbortSignal): void {
  leaf(cluster, "remove", "Remove a master permanently", "headpond cluster remove m2", {
    details:
      "The id of a master that has joined cannot be used again. Afterwards, stop the master and erase its directory. With TLS, `certs revoke` takes its access away.",
  })
    .argument("<id>", "master.id of the master")
    .run<[string]>(signal, async (context, _flags, idText) => {
      const id = parseMasterId(idText);
      const { membership } = context.client();
      const { members } = await membership.members({ signal });
      const member = members.find((candidate) => candidate.id === id);
      if (member === undefined) {
        const known = members.map((candidate) => candidate.id).join(", ");
        throw new HeadpondError("not-found", `${id} is not a member of the cluster: its members are ${known}`);
      }
      await membership.remove(id, { signal });
      context.output.message(
        { id, changed: true },
        member.awaited === true
          ? `${id} was removed; it never joined, so its id can be reused`
          : `${id} was removed: stop it if it still runs, and erase its directory. With TLS, also run ${backticked`headpond certs revoke ${id}`}`,
      );
    });
}

function addTransfer(cluster: Command, signal: AbortSignal): void {
  leaf(cluster, "transfer", "Transfer leadership to another master", "headpond cluster transfer m2", {
    details: "Use it before you restart the leader.",
  })
    .argument("[id]", "master.id of the new leader (default: the most up-to-date voter)")
    .run<[string | undefined]>(signal, async (context, _flags, idText) => {
      const id = idText === undefined ? undefined : parseMasterId(idText);
      const startMs = context.clock.monotonicMs();
      const leader = await context.client().membership.transfer(id, { signal });
      const durationMs = Math.round(context.clock.monotonicMs() - startMs);
      context.output.message({ leader: leader ?? null, durationMs }, `${leader ?? "another master"} leads now`);
    });
}

function addConfirmUpgrade(cluster: Command, signal: AbortSignal): void {
  const summary = "Confirm an upgrade: raise the feature level, which ends rollback";
  leaf(cluster, "confirm-upgrade", summary, "headpond cluster confirm-upgrade --plan", {
    details:
      "Turns on the features of the new release. This cannot be undone: afterwards, older releases cannot open the cluster's data. Fails while a master or worker is too old or unreachable.",
  })
    .option("--plan", "Print what the step enables and closes, without taking it")
    .option("--level <n>", "Raise to this level (default: the newest)")
    .option("--ignore-lost-workers", "Proceed although some workers are unreachable")
    .run(signal, async (context, flags) => {
      const { output } = context;
      const dryRun = flags["plan"] === true;
      const level = flags["level"] === undefined ? {} : { level: parseCount(String(flags["level"]), "--level") };
      const ignoreLostWorkers = flags["ignoreLostWorkers"] === true;
      const change = await context.client().membership.confirmUpgrade({ ...level, dryRun, ignoreLostWorkers, signal });
      const { from, to, enables, oldestRelease } = change;
      output.result({ ...change, changed: to > from && !dryRun }, () => {
        if (to === from) return output.line(`the feature level is already ${from}: nothing to do`);
        output.line(
          dryRun
            ? `would raise the feature level from ${from} to ${to}: releases before ${oldestRelease} could no longer run this cluster`
            : describeRaise(change),
        );
        for (const feature of enables) output.line(`enables ${feature}`);
      });
      return 0;
    });
}

/** Waits for a learner indefinitely unless `--timeout` is given. */
function joinParts(context: Context): JoinParts {
  const { clock, signal, output, flags, timeoutMs } = context;
  const { membership } = context.client();
  const timeout = flags.timeout === undefined ? {} : { timeoutMs: timeoutMs };
  return { membership, clock, signal, note: (text) => output.note(text), ...timeout };
}

function showStatus(status: ClusterStatus, output: Output): void {
  for (const warning of [...(status.warnings ?? []), ...(status.hubWarnings ?? [])]) output.note(warning);
  if (status.awaitsWorkers === true) output.note("the leader is new: more workers may still register");
  output.facts([
    ["cluster", `${status.name} (${status.clusterId})`],
    ["journal", `${status.journal}, term ${status.term}`],
    ["leader", status.leader ?? "none"],
    ["feature level", describeFeatureLevel(status)],
    [
      "namespace",
      `${formatCount(status.files, "file")}, ${formatCount(status.directories, "directory", "directories")}`,
    ],
    ...(status.archives ?? []).map(checkArchive).map(({ check, message }) => [check, message] as const),
  ]);
  output.line();
  output.table(status.masters, memberColumns(output));
  output.line();
  output.table(status.workers, [
    { title: "WORKER", value: (row) => row.id },
    { title: "PLACE", value: (row) => row.place },
    { title: "STATE", value: (row) => output.state(row.state) },
    { title: "VERSION", value: (row) => row.version ?? "unknown" },
    { title: "USED", value: (row) => formatBytes(row.usedBytes), align: "right" },
    { title: "CAPACITY", value: (row) => formatBytes(row.capacityBytes), align: "right" },
    { title: "FILES", value: (row) => String(row.files), align: "right" },
    // Shown only while a worker is transferring data.
    ...(status.workers.some(({ limit }) => limit !== undefined)
      ? [{ title: "LIMIT", value: (row: WorkerStatus) => row.limit ?? "" }]
      : []),
    { title: "PROBLEMS", value: (row) => row.problems.join("; ") },
  ]);
}

/** One row per cluster, for `--clusters`. */
const overviewColumns: readonly Column<ClusterStatus>[] = [
  { title: "LEADER", value: ({ leader }) => leader ?? "none" },
  {
    title: "MASTERS",
    value: ({ masters }) => `${masters.filter(isReady).length} of ${masters.length}`,
    align: "right",
  },
  {
    title: "WORKERS",
    value: ({ workers }) => `${workers.filter(({ state }) => state === "live").length} of ${workers.length}`,
    align: "right",
  },
  { title: "USED", value: ({ workers }) => formatBytes(sum(workers, "usedBytes")), align: "right" },
  { title: "CAPACITY", value: ({ workers }) => formatBytes(sum(workers, "capacityBytes")), align: "right" },
  { title: "FILES", value: ({ files }) => String(files), align: "right" },
];

function isReady({ reachable, notReady }: MasterStatus): boolean {
  return reachable !== false && notReady === undefined;
}

function sum(workers: readonly WorkerStatus[], field: "usedBytes" | "capacityBytes"): number {
  return workers.reduce((total, worker) => total + worker[field], 0);
}

export function memberColumns(output: Output): readonly Column<MasterStatus>[] {
  return [
    { title: "MASTER", value: (row) => row.id },
    { title: "ADDRESS", value: (row) => row.address },
    { title: "ROLE", value: (row) => output.state(roleOf(row)) },
    { title: "APPLIED", value: (row) => String(row.appliedIndex), align: "right" },
    { title: "LAG", value: (row) => String(row.lagEntries), align: "right" },
    { title: "DIGEST", value: digestOf },
    { title: "VERSION", value: (row) => row.version ?? "unknown" },
    { title: "PROBLEMS", value: ({ notReady, problems = [] }) => [notReady ?? [], problems].flat().join("; ") },
  ];
}

/** Masters compute digests periodically, so under write load each may be at a different entry. */
function digestOf({ digest, digestIndex, appliedIndex }: MasterStatus): string {
  if (digest === "") return "-";
  const isOfLast = digestIndex === undefined || digestIndex === appliedIndex;
  return `${digest.slice(0, 16)}${isOfLast ? "" : ` at ${digestIndex}`}`;
}

function roleOf({ reachable, notReady, role, voter }: MasterStatus): string {
  if (reachable === false) return "unreachable";
  if (notReady !== undefined && role !== "leader") return "not ready";
  return role === "standby" && !voter ? "learner" : role;
}

function addDrain(cluster: Command, signal: AbortSignal): void {
  leaf(cluster, "drain", "Drain a worker before you remove it", "headpond cluster drain gpu-17", {
    details:
      "Copies files that are cached only on this worker to other workers, and stops assigning it new data. Evictable models are copied only into free space, and the command names what it has not copied. The worker continues to serve reads.",
  })
    .argument("<worker>", "The worker's id, host or address")
    .option("--cancel", "Return the worker to service")
    .option("--detach", "Start the drain and exit without waiting")
    .run<[string]>(signal, async (context, flags, word) => {
      const worker = await workerIdOf(context, word);
      const begun = await context.client().drain(worker, { cancel: flags["cancel"] === true, signal });
      const waits = flags["cancel"] !== true && flags["detach"] !== true;
      const status = waits ? await untilDrained(context, begun) : begun;
      context.output.result(status, () => showDrain(context, status));
      return waits && status.overwrittenFiles !== undefined ? partlyDone : 0;
    });
}

function addForget(cluster: Command, signal: AbortSignal): void {
  leaf(cluster, "forget", "Remove a worker for good, and revoke its certificate", "headpond cluster forget gpu-17", {
    details:
      "The machine needs a new invitation to return. A certificate that other nodes may need stays valid. A worker that keeps running is forgotten if it stops within ten minutes.",
  })
    .argument("<worker>", "The worker's id, host or address")
    .option("--keep-certificate", "Let the machine return with its certificate")
    .run<[string]>(signal, async (context, flags, word) => {
      const worker = await workerIdOf(context, word, "lost");
      let outcome: Revocations | undefined;
      const wasKnown = await context.client().forgetWorker(worker, {
        signal,
        keepCertificate: flags["keepCertificate"] === true,
        onCertificates: (given) => (outcome = given),
      });
      if (!wasKnown) throw new HeadpondError("not-found", `there is no worker ${worker}: see headpond status`);
      context.output.result({ forgotten: worker, ...outcome }, () => {
        context.output.line(`forgot worker ${worker}`);
        for (const entry of outcome?.revoked ?? []) context.output.line(describeRevoked(entry));
        if (outcome?.kept !== undefined)
          context.output.line(`its certificate stays valid: ${outcome.kept}. See \`headpond certs revoke --help\``);
      });
    });
}

/** Waits and reports progress. Throws `unavailable` if the worker becomes unreachable, or returns to service, first. */
async function untilDrained(context: Context, begun: DrainStatus): Promise<DrainStatus> {
  let status = begun;
  let lastNote = "";
  const subject = { what: `drain of ${begun.worker}`, remedy: "it continues: run the command again, or add --cancel" };
  await waitWithDeadline(context, subject, async (signal, onProgress) => {
    while (status.state === "draining") {
      onProgress(status.files, status.bytes);
      const problems = status.problems.join("; ");
      const text =
        `${status.worker}: ${status.files} files (${formatBytes(status.bytes)}) are cached only on this worker` +
        `${problems === "" ? "" : `; ${problems}`}`;
      if (text !== lastNote) context.output.note(text);
      lastNote = text;
      await context.clock.sleep(drainPollMs, signal);
      const drains = await context.client().drains({ signal });
      status = drains.find(({ worker }) => worker === status.worker) ?? { ...status, state: "live" };
    }
  });
  if (status.state === "live")
    throw new HeadpondError("unavailable", `the drain of ${status.worker} was cancelled: it is in service`);
  if (status.state === "away") {
    throw new HeadpondError(
      "unavailable",
      `${status.worker} cannot be reached and may have files that no other worker has: restart it, or cancel the drain with --cancel`,
    );
  }
  return status;
}

function showDrain(context: Context, status: DrainStatus): void {
  const { output } = context;
  const { worker, state, files, bytes } = status;
  const warning = drainWarning(status);
  if (state === "drained" && warning !== undefined) output.line(`${worker} is drained, but ${warning}`);
  else if (state === "drained" && status.leftToStore !== undefined)
    output.line(`${worker} is drained: what it has not copied must be fetched again on its next use`);
  else if (state === "drained") output.line(`${worker} is drained: nothing is lost when it is stopped`);
  else if (state === "live") output.line(`${worker} is not drained: it is in service`);
  else {
    const left = `${files} files (${formatBytes(bytes)}) are cached only on this worker`;
    output.line(`${worker} is ${state}: ${left}${warning === undefined ? "" : `, and ${warning}`}`);
  }
  for (const { title, names } of uncopiedVersions(status)) {
    output.line(`${title}:`);
    for (const name of names) output.line(`  ${name}`);
  }
}
