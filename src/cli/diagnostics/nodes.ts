/** Chooses masters and workers, and asks each of them directly, so that no leader is needed. */

import type { ClusterStatus, MasterStatus, WorkerStatus } from "../../base/cluster.ts";
import { HeadpondError, isHeadpondError, toHeadpondError } from "../../base/errors.ts";
import { forEachConcurrently } from "../../base/for-each-concurrently.ts";
import { isNodeNamed, isWorkerNamed } from "../../base/status/node-names.ts";
import type { DiagnosedNode } from "../../client/diagnostics.ts";
import type { CallOptions } from "../../client/master-calls.ts";
import type { LogLevelChange } from "../../rpc/diagnostics-schemas.ts";
import { Context } from "../core/context.ts";

const nodesAskedAtOnce = 32;
/** Shorter than that of other commands, because these are run when nodes are down. */
const timeoutDefault = "10s";

export type Nodes = { readonly masters: readonly MasterStatus[]; readonly workers: readonly WorkerStatus[] };
export type NodeName = { readonly id: string; readonly role: "master" | "worker" };
export type Answer<T> = NodeName & ({ readonly value: T } | { readonly error: HeadpondError });

/** Runs `body` with a context whose requests time out after `--timeout`, or else after `timeout`. */
export async function withShortTimeout<T>(
  given: Pick<Context, "flags" | "signal">,
  body: (context: Context) => Promise<T>,
  timeout = timeoutDefault,
): Promise<T> {
  const context = new Context({ timeout, ...given.flags }, given.signal);
  try {
    return await body(context);
  } finally {
    await context.close();
  }
}

/** The nodes with these ids, host names or addresses, which may be separated by commas. Throws `not-found`. */
export function namedNodes(status: Nodes, words: readonly string[]): Nodes {
  const chosen = new Set<MasterStatus | WorkerStatus>();
  const unknown: string[] = [];
  for (const name of words.flatMap((word) => word.split(",")).map((each) => each.trim())) {
    const found = [
      ...status.masters.filter(({ id, address }) => isNodeNamed(name, id, address)),
      ...status.workers.filter((worker) => isWorkerNamed(name, worker)),
    ];
    const byId = found.filter(({ id }) => id === name);
    for (const node of byId.length > 0 ? byId : found) chosen.add(node);
    if (found.length === 0 && name !== "") unknown.push(JSON.stringify(name));
  }
  if (unknown.length > 0 || (chosen.size === 0 && words.length > 0)) {
    const names = unknown.join(", ") || '""';
    throw new HeadpondError("not-found", `no master or worker is named ${names}: \`headpond status\` lists them`);
  }
  return {
    masters: status.masters.filter((node) => chosen.has(node)),
    workers: status.workers.filter((node) => chosen.has(node)),
  };
}

/** At most `count` workers: those with problems first, then lost, other unusual and healthy ones. */
export function workersOfInterest<W extends Pick<WorkerStatus, "state" | "problems">>(
  workers: readonly W[],
  count: number,
): W[] {
  const rank = ({ state, problems }: W): number =>
    state === "lost" ? 1 : problems.length > 0 ? 0 : state === "live" ? 3 : 2;
  return workers.toSorted((a, b) => rank(a) - rank(b)).slice(0, count);
}

type NodeQuery<T> = {
  readonly nodes: Nodes;
  readonly change?: LogLevelChange | undefined;
  readonly ask: (node: DiagnosedNode, options: CallOptions, name: NodeName) => Promise<T>;
};

/** Returns an answer or an error for each node, masters first. Throws if the caller lacks the permission. */
export async function askNodes<T>(
  context: Context,
  status: ClusterStatus,
  { nodes, change, ask }: NodeQuery<T>,
): Promise<Answer<T>[]> {
  const { signal, timeoutMs, output } = context;
  const options = { signal, timeoutMs };
  const askMaster = async ({ id, address, reachable, notReady }: MasterStatus): Promise<T> => {
    // A master of another cluster may have the address.
    if (reachable === false && notReady !== undefined) throw new HeadpondError("unavailable", notReady);
    // A single master may not know the address at which clients reach it.
    const masters = status.masters.length === 1 ? context.masters() : [address];
    await using client = context.connect({ masters, follow: false, timeoutMs });
    return await ask(client.diagnoseMaster(change), options, { id, role: "master" });
  };
  const workerAt = await workerAccess(context, nodes, change);
  const askWorker = async (worker: WorkerStatus): Promise<T> =>
    ask(workerAt(worker), options, { id: worker.id, role: "worker" });
  const tasks = [
    ...nodes.masters.map((master) => ({ id: master.id, role: "master" as const, run: () => askMaster(master) })),
    ...nodes.workers.map((worker) => ({ id: worker.id, role: "worker" as const, run: () => askWorker(worker) })),
  ];
  const answers: Answer<T>[] = [];
  let done = 0;
  await forEachConcurrently(tasks.entries(), nodesAskedAtOnce, async ([i, { run, ...name }]) => {
    if (signal.aborted) return;
    answers[i] = await run().then(
      (value) => ({ ...name, value }),
      (error: unknown) => ({ ...name, error: toHeadpondError(error) }),
    );
    if (output.interactive) output.transient(`\r\u001b[2Kasked ${++done} of ${tasks.length} nodes`);
  });
  if (output.interactive) output.transient("\r\u001b[2K");
  if (signal.aborted) throw new HeadpondError("cancelled", "interrupted before all nodes had answered");
  return answers;
}

/** If the masters issue no ticket for another reason than a refusal, that error becomes every worker's answer. */
async function workerAccess(
  context: Context,
  { workers }: Nodes,
  change: LogLevelChange | undefined,
): Promise<(worker: WorkerStatus) => DiagnosedNode> {
  try {
    // Without workers, this only checks the permission, and the audit log should show no change for them.
    return await context.client().diagnoseWorkers(workers.length > 0 ? change : undefined, { signal: context.signal });
  } catch (error) {
    if (isHeadpondError(error, "denied", "unauthenticated")) throw error;
    return () => {
      throw new HeadpondError(
        "unavailable",
        `the master did not authorize the request: ${toHeadpondError(error).message}`,
      );
    };
  }
}
