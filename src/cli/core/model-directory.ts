/** Finds this machine's worker, and the directories in which it exports models. */

import { lookup } from "node:dns/promises";
import { hostname, networkInterfaces } from "node:os";
import { parseAddress } from "../../base/address.ts";
import type { WorkerStatus } from "../../base/cluster.ts";
import { HeadpondError } from "../../base/errors.ts";
import type { WorkerId } from "../../base/ids.ts";
import { type DirectoryParts, ModelDirectories } from "../../client/models/directory.ts";
import { requireExports } from "../../client/models/directory-polling.ts";
import type { Context } from "./context.ts";

const pollMs = 100;

/** Returns this machine's worker, and waits for one that may be restarting. Throws `unavailable` if there is none. */
export async function workerHere(context: Context, among?: readonly WorkerId[]): Promise<WorkerId> {
  const { clock, signal, timeoutMs } = context;
  const untilMs = clock.monotonicMs() + timeoutMs;
  for (; ; await clock.sleep(pollMs, signal)) {
    const { workers, awaitsWorkers } = await context.client().cluster({ signal });
    const candidates = workers.filter(({ id }) => among?.includes(id) !== false);
    const found = await workerOfMachine(context, candidates);
    requireExports(found);
    if (found?.showsModels === true) return found.id;
    if (awaitsWorkers === true) continue;
    const awaited = found ?? (await thoseHere(candidates))[0];
    if (awaited === undefined) {
      const remedy = "name the one whose path is wanted, e.g. --to worker=w1";
      throw new HeadpondError("unavailable", `no worker of the cluster runs on this machine: ${remedy}`);
    }
    if (clock.monotonicMs() >= untilMs) {
      const joining = awaited.problems[0] ?? "has not joined the cluster: check its log";
      const problem = awaited.state === "lost" ? "is lost: start it, or check its log" : joining;
      throw new HeadpondError("unavailable", `worker ${awaited.id} of this machine ${problem}`);
    }
    context.noteWait(`headpond: waiting for worker ${awaited.id} to reconnect`);
  }
}

/** Returns the worker that runs on this machine, preferring the one in the configuration. */
export async function workerOfMachine(
  context: Context,
  workers: readonly WorkerStatus[],
): Promise<WorkerStatus | undefined> {
  const { config } = context.loadConfig();
  const here = await thoseHere(workers.filter(({ state }) => state !== "lost"));
  const configured = here.find(({ id, place }) => id === config["worker.id"] || place === config["worker.place"]);
  return configured ?? here[0];
}

/** How a command waits for a worker's directory: for `--timeout` if it is given, else as long as there is progress. */
export function waitOptions({ flags, signal, timeoutMs, output }: Context) {
  const onNote: DirectoryParts["onNote"] = (message) => output.note(message);
  return { signal, onNote, ...(flags.timeout === undefined ? {} : { timeoutMs }) };
}

export function modelDirectories(context: Context): ModelDirectories {
  return new ModelDirectories({ client: context.client(), clock: context.clock, ...waitOptions(context) });
}

/** Describes a lease's holder to operators. */
export function holderHere(program: string): string {
  return `${program} on ${hostname()}`;
}

async function thoseHere(workers: readonly WorkerStatus[]): Promise<WorkerStatus[]> {
  const here: WorkerStatus[] = [];
  for (const worker of workers) if (await isHere(worker)) here.push(worker);
  return here;
}

async function isHere({ data, place }: WorkerStatus): Promise<boolean> {
  const own = Object.values(networkInterfaces()).flatMap((addresses) =>
    (addresses ?? []).map(({ address }) => address),
  );
  const { host } = parseAddress(data);
  if (own.includes(host) || host === hostname() || place.endsWith(`/${hostname()}`)) return true;
  const resolved = await lookup(host, { all: true }).catch(() => []);
  return resolved.some(({ address }) => own.includes(address));
}
