/**
 * The changes that the console can make. Each is described before it runs: its effect, and the equivalent command. It
 * then calls the same handler as that command, so it needs the same permission and is audited in the same way.
 */

import { defined } from "../../base/defined.ts";
import { formatAmount, parseBudgetLimit } from "../../base/egress/budget.ts";
import { formatDollars } from "../../base/egress/price-input.ts";
import { HeadpondError } from "../../base/errors.ts";
import type { JobId, WorkerId } from "../../base/ids.ts";
import type { LoadPlan } from "../../base/jobs.ts";
import { splitAlias } from "../../base/models/aliases.ts";
import { type RolloutAction, versionText } from "../../base/models/rollouts.ts";
import { isSameVersion } from "../../base/models/version-identity.ts";
import { parsePath } from "../../base/path.ts";
import { formatBytes, formatCount } from "../../base/units.ts";
import { isNewer } from "../rollout/holds.ts";
import { duration, facts, sentence } from "./components.ts";
import { address, type Content, html } from "./html.ts";
import { parameter, type Visit, wholeParameter } from "./view.ts";

/** A parameter that the user types. Changing one describes the action again. */
export type Field = {
  readonly name: string;
  readonly label: string;
  readonly initial?: string;
  readonly example?: string;
};

export type Described = {
  readonly effect: Content;
  /** The words after `headpond`. */
  readonly command: readonly string[];
  /** Parameters that tie the action to the state that was described. */
  readonly bound?: Readonly<Record<string, string>>;
  readonly details?: Content;
  readonly isImpossible?: boolean;
  /** Returns the address to show next. `requestId` is the same if the form is sent twice. */
  readonly run: (requestId: string) => Promise<string>;
};

export type Action = {
  readonly title: string;
  readonly fields?: readonly Field[];
  /** Changes nothing. Throws if the parameters are wrong. */
  readonly describe: (visit: Visit) => Promise<Described>;
};

const pathOf = ({ query }: Visit): string => parsePath(parameter(query, "path"));
const jobOf = ({ api, context, query }: Visit) => api.job({ id: wholeParameter(query, "id") as JobId }, context);

const load: Action = {
  title: "Load",
  fields: [
    { name: "path", label: "Path of the model", example: "/models/acme/chat" },
    { name: "to", label: "Workers", initial: "all", example: "all, 4, region=us-east-1 or worker=gpu-17" },
    { name: "weights", label: "Weights", initial: "all", example: "all, auto, safetensors or gguf:Q4_K_M" },
  ],
  describe: async (visit) => {
    const { api, context, query } = visit;
    const path = pathOf(visit);
    const to = parameter(query, "to");
    const weights = parameter(query, "weights");
    const request = { path, to, isStart: false, ...(weights === "all" ? {} : { selection: { weights } }) };
    const plan = await api.planLoad(request, context);
    return {
      effect: `Loads ${formatBytes(plan.bytes)} of ${path} onto ${formatCount(plan.workers.length, "worker")}.`,
      command: ["load", path, "--to", to, ...(weights === "all" ? [] : ["--weights", weights])],
      details: planDetails(plan),
      isImpossible: plan.problems.length > 0,
      run: async (requestId) => address("load", { id: (await api.load({ ...request, requestId }, context)).job.id }),
    };
  },
};

const cancel: Action = {
  title: "Cancel load",
  describe: async (visit) => {
    const { id, path } = await jobOf(visit);
    return {
      effect: `Stops loading ${path}. What has arrived stays cached.`,
      command: ["jobs", "cancel", String(id)],
      run: async () => address("load", { id: (await visit.api.cancelJob({ id }, visit.context)).id }),
    };
  },
};

const retry: Action = {
  title: "Retry load",
  describe: async (visit) => {
    const { id, path } = await jobOf(visit);
    return {
      effect: `Loads the files of ${path} that are still missing.`,
      command: ["jobs", "retry", String(id)],
      run: async () => address("load", { id: (await visit.api.retryJob({ id }, visit.context)).id }),
    };
  },
};

/** An action on one path that needs no further data. */
function onPath(
  title: string,
  words: readonly string[],
  effect: string,
  next: string,
  run: (visit: Visit, path: string, requestId: string) => unknown,
): Action {
  return {
    title,
    describe: async (visit) => {
      const path = pathOf(visit);
      return {
        effect: effect.replace("PATH", () => path),
        command: [...words, path],
        run: async (requestId) => {
          await run(visit, path, requestId);
          return address(next, { path });
        },
      };
    },
  };
}

function drain(isCancelled: boolean): Action {
  return {
    title: isCancelled ? "Return to service" : "Drain",
    describe: async ({ api, context, query }) => {
      const worker = parameter(query, "worker") as WorkerId;
      return {
        effect: isCancelled
          ? `Lets ${worker} receive new data again.`
          : `Copies the files that only ${worker} has to other workers that have space, and gives it no new data. It keeps serving reads.`,
        command: ["cluster", "drain", worker, ...(isCancelled ? ["--cancel"] : [])],
        run: async () => address("worker", { id: (await api.drain({ worker, cancel: isCancelled }, context)).worker }),
      };
    },
  };
}

const alias: Action = {
  title: "Set alias",
  fields: [{ name: "alias", label: "Alias", example: "/models/acme/chat@prod" }],
  describe: async ({ api, context, query }) => {
    const path = parsePath(parameter(query, "alias"));
    const target = parsePath(parameter(query, "target"));
    splitAlias(path);
    return {
      effect: `Points ${path} to ${target}, as soon as that is READY wherever the alias's current version is.`,
      command: ["alias", "set", path, target, "--when-ready"],
      run: async () => {
        await api.setAlias({ path, target, whenReady: true }, context);
        return address("model", { path: target });
      },
    };
  },
};

function onRollout(title: string, action: RolloutAction, effect: string): Action {
  return {
    title,
    describe: async ({ api, context, query }) => {
      const path = parsePath(parameter(query, "alias"));
      const wave = query.has("wave") ? wholeParameter(query, "wave") : undefined;
      return {
        effect: effect.replace("NAME", () => path),
        command: ["rollout", action, path],
        run: async () => {
          await api.changeRollout(
            { path, action, ...defined({ version: query.get("version") ?? undefined, wave }) },
            context,
          );
          return address("rollouts", { q: path });
        },
      };
    },
  };
}

const rollback: Action = {
  title: "Roll back",
  describe: async ({ api, context, query }) => {
    const path = parsePath(parameter(query, "alias"));
    const { series } = splitAlias(path);
    const now = (await api.aliases({ path: series }, context)).aliases.find((each) => each.path === path);
    const { previous: before, serving, rows = [] } = (await api.rollouts({ path }, context)).rollouts[0] ?? {};
    if (before === undefined) throw new HeadpondError("not-found", `${path} has no earlier version`);
    // Only a version that was overwritten in place is identified by its commit.
    const commit = before.path === series && before.commit !== undefined ? { commit: before.commit } : {};
    // A form that is sent twice, or after another switch, must not roll back a second step.
    const ifVersion = query.has("ifVersion") ? wholeParameter(query, "ifVersion") : now?.version;
    if (query.has("to") && query.get("to") !== before.path)
      throw new HeadpondError("version-mismatch", `${path} has moved since this form was opened`);
    const left = [serving, ...rows.map((row) => row.serving)].flatMap((each) =>
      each === undefined || isSameVersion(each, before, series) || isNewer(before, each, series)
        ? []
        : versionText(path, each),
    );
    const rejects = left.length === 0 ? "" : ` Rejects ${[...new Set(left)].join(" and ")}: no policy returns to it.`;
    return {
      effect: `Points ${path} back to ${before.path}${commit.commit === undefined ? "" : ` at ${commit.commit.slice(0, 12)}`}, as soon as that is READY wherever the current version is.${rejects}`,
      command: ["rollback", path],
      bound: ifVersion === undefined ? { to: before.path } : { ifVersion: String(ifVersion) },
      run: async () => {
        await api.setAlias(
          {
            path,
            target: before.path,
            ...commit,
            ...defined({ ifVersion }),
            whenReady: true,
            check: true,
            rollback: true,
          },
          context,
        );
        return address("model", { path: before.path });
      },
    };
  },
};

const budget: Action = {
  title: "Change limit",
  fields: [{ name: "limit", label: "New limit", example: "$500 or 10TB" }],
  describe: async ({ api, context, query }) => {
    const name = parameter(query, "budget");
    const typed = parameter(query, "limit");
    const now = (await api.egressBudgets({}, context)).budgets.find((each) => each.name === name);
    if (now === undefined) throw new HeadpondError("not-found", `there is no budget ${name}`);
    const { path, from, to, per, hard, readers } = now;
    const wanted = { name, path, from, to, per, hard, readers, ...parseBudgetLimit(typed) };
    const flags = ["--limit", typed, "--per", per, "--path", path, "--from", from, "--to", to];
    return {
      effect: `Changes the limit of ${name} from ${formatAmount(now, now.limit)} to ${formatAmount(wanted, wanted.limit)} a ${per}. It has spent ${formatAmount(now, now.spent)}.`,
      command: ["egress", "budget", "set", name, ...flags, ...(hard ? ["--hard", "--readers", readers] : [])],
      run: async (requestId) => {
        await api.setEgressBudget({ ...wanted, requestId }, context);
        return address("costs");
      },
    };
  },
};

const transfer: Action = {
  title: "Make leader",
  describe: async ({ api, context, query }) => {
    const id = parameter(query, "id");
    return {
      effect: `Hands the leadership to ${id}. Changes pause briefly, and reads continue.`,
      command: ["cluster", "transfer", id],
      run: async () => {
        await api.transferLeadership({ id }, context);
        return address("masters");
      },
    };
  },
};

export const actions: ReadonlyMap<string, Action> = new Map(
  Object.entries({
    load,
    cancel,
    retry,
    alias,
    rollback,
    promote: onRollout("Promote", "promote", "Approves the running wave of NAME, so that the next one switches."),
    abort: onRollout(
      "Abort",
      "abort",
      "Rejects the version that NAME is rolling out. The clusters that serve it go back.",
    ),
    "retry-rollout": onRollout("Retry", "retry", "Sends the rejected version of NAME through its waves again."),
    pause: onRollout("Pause", "pause", "Keeps policies from moving NAME, here and at the sites. Loads continue."),
    resume: onRollout("Resume", "resume", "Lets policies move NAME again, and sites follow it."),
    budget,
    transfer,
    drain: drain(false),
    undrain: drain(true),
    pin: onPath(
      "Pin",
      ["fs", "pin"],
      "Protects PATH from eviction on every worker that caches it.",
      "model",
      ({ api, context }, path, requestId) => api.pin({ path, pinned: true, requestId }, context),
    ),
    unpin: onPath(
      "Unpin",
      ["fs", "unpin"],
      "Lets workers evict PATH when they need the space.",
      "model",
      ({ api, context }, path, requestId) => api.pin({ path, pinned: false, requestId }, context),
    ),
    free: onPath(
      "Free",
      ["free"],
      "Evicts PATH from all workers, except where it is pinned, leased or being loaded. Its store is not changed.",
      "model",
      ({ api, context }, path) => api.free({ path }, context),
    ),
    sync: onPath(
      "Sync",
      ["fs", "sync", "-R"],
      "Lists everything at or below PATH in its store again.",
      "files",
      async ({ api, context }, path) => {
        for await (const _ of api.sync({ path, recursive: true }, context));
      },
    ),
  }),
);

function planDetails({
  cachedBytes,
  originBytes,
  boundSeconds,
  egress,
  unpriced,
  exceeded = [],
  problems,
}: LoadPlan): Content {
  const known = `${formatDollars(egress?.dollars ?? 0)}; direct reads would cost ${formatDollars(egress?.copiesDollars ?? 0)}`;
  return [
    facts(
      ["Already cached", formatBytes(cachedBytes)],
      ["From the origin", formatBytes(originBytes)],
      ["Time at best", boundSeconds === 0 ? "nothing to move" : duration(boundSeconds)],
      ["Price", unpriced === undefined ? known : `unknown, at least ${formatDollars(egress?.dollars ?? 0)}`],
    ),
    [...exceeded.map(({ message }) => message), ...problems].map(
      (text) => html`<p class="banner">${sentence(text)}</p>`,
    ),
  ];
}
