/** The console's actions by name, and those on loads, caches, workers, budgets and masters. */

import { formatAmount, parseBudgetLimit } from "../../base/egress/budget.ts";
import { formatDollars } from "../../base/egress/price-input.ts";
import { HeadpondError } from "../../base/errors.ts";
import type { JobId, WorkerId } from "../../base/ids.ts";
import type { LoadPlan } from "../../base/jobs.ts";
import { describeFreed } from "../../base/models/freed.ts";
import { versionLabel } from "../../base/models/model-label.ts";
import { parsePath } from "../../base/path.ts";
import { formatBytes, formatCount } from "../../base/units.ts";
import type { Action, Described } from "./action.ts";
import { aliasActions } from "./alias-actions.ts";
import { card, duration, facts, modelLink, prose } from "./components.ts";
import { address, type Content, html } from "./html.ts";
import { attempt, type Page, parameter, type Visit, wholeParameter } from "./view.ts";

const pathOf = ({ query }: Visit): string => parsePath(parameter(query, "path"));
const jobOf = ({ api, context, query }: Visit) => api.job({ id: wholeParameter(query, "id") as JobId }, context);

const load: Action = {
  title: "Load",
  fields: [
    { name: "path", label: "Model", example: "Qwen/Qwen3-0.6B, acme/chat@prod or a path" },
    { name: "to", label: "Workers", initial: "all", example: "all, 4, region=us-east-1 or worker=gpu-17" },
    { name: "weights", label: "Weights", initial: "all", example: "all, auto, safetensors or gguf:Q4_K_M" },
  ],
  describe: async (visit) => {
    const { api, context, query } = visit;
    const name = parameter(query, "path");
    const named = await attempt(() => visit.resolve(name, "load", { isPreview: true }));
    if (named instanceof HeadpondError && named.details?.["problem"] === "hub-unmounted") return lookUp(visit, name);
    if (named instanceof HeadpondError) throw named;
    const { path, selection } = named;
    const to = parameter(query, "to").trim();
    const typed = parameter(query, "weights").trim();
    const weights = typed === "all" ? (selection?.weights ?? typed) : typed;
    const request = { path, to, isStart: false, ...(weights === "all" ? {} : { selection: { weights } }) };
    const plan = await api.planLoad(request, context);
    return {
      effect: `Loads ${formatBytes(plan.bytes)} of ${versionLabel(path)} onto ${formatCount(plan.workers.length, "worker")}.`,
      command: ["load", path, "--to", to, ...(weights === "all" ? [] : ["--weights", weights])],
      details: planDetails(plan),
      isImpossible: plan.problems.length > 0,
      run: async (requestId) => address("load", { id: (await api.load({ ...request, requestId }, context)).job.id }),
    };
  },
};

/** The first use of the Hub mounts it, which a preview must not do. */
function lookUp({ query, resolve }: Visit, name: string): Described {
  return {
    effect: `To look for ${name} on the Hugging Face Hub, the cluster mounts the Hub read-only. The plan of the load follows.`,
    command: ["load", name, "--plan"],
    button: "Mount the Hub",
    run: async () => {
      await resolve(name, "load");
      const [to, weights] = [parameter(query, "to"), parameter(query, "weights")];
      return address("action", { name: "load", path: name, to, weights });
    },
  };
}

const cancel: Action = {
  title: "Cancel load",
  describe: async (visit) => {
    const { id, path, state } = await jobOf(visit);
    if (state !== "running" && state !== "planning")
      throw new HeadpondError("invalid", `load ${id} has ended: ${state}`);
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
  run: (visit: Visit, path: string, requestId: string) => Promise<string | Page>,
): Action {
  return {
    title,
    describe: async (visit) => {
      const path = pathOf(visit);
      return {
        effect: effect.replace("PATH", () => path),
        command: [...words, path],
        run: (requestId) => run(visit, path, requestId),
      };
    },
  };
}

function pin(pinned: boolean): Parameters<typeof onPath>[3] {
  return async ({ api, context }, path, requestId) => {
    await api.pin({ path, pinned, requestId }, context);
    return address("model", { path });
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
    ...aliasActions,
    budget,
    transfer,
    drain: drain(false),
    undrain: drain(true),
    pin: onPath("Pin", ["fs", "pin"], "Protects PATH from eviction on every worker that caches it.", pin(true)),
    unpin: onPath("Unpin", ["fs", "unpin"], "Lets workers evict PATH when they need the space.", pin(false)),
    free: onPath(
      "Free",
      ["free"],
      "Evicts PATH from all workers, except where it is protected or being loaded. Its store is not changed.",
      async ({ api, context }, path) => {
        const lines = describeFreed(await api.free({ path }, context)).map((line) => html`<p>${prose(line)}</p>`);
        const body = card("Result", html`<div class="padded" role="status">${lines}${modelLink(path)}</div>`);
        return { title: "Free", section: "models", isStatic: true, body };
      },
    ),
    sync: onPath(
      "Sync",
      ["fs", "sync", "-R"],
      "Lists everything at or below PATH in its store again.",
      async ({ api, context, query }, path) => {
        for await (const _ of api.sync({ path, recursive: true }, context));
        return query.get("show") === "models" ? address("models") : address("files", { path });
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
    [...exceeded.map(({ message }) => message), ...problems].map((text) => html`<p class="banner">${prose(text)}</p>`),
  ];
}
