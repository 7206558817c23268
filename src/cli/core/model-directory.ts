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

/** Returns this machine's worker. Throws `unavailable` if there is none. */
export async function workerHere(context: Context, among?: readonly WorkerId[]): Promise<WorkerId> {
  const { workers, awaitsWorkers } = await context.client().cluster({ signal: context.signal });
  const found = await workerOfMachine(
    context,
    workers.filter(({ id }) => among?.includes(id) !== false),
  );
  if (found !== undefined) {
    requireExports(found);
    return found.id;
  }
  if (awaitsWorkers === true) {
    await context.clock.sleep(pollMs, context.signal);
    return workerHere(context, among);
  }
  throw new HeadpondError(
    "unavailable",
    "no worker of the cluster runs on this machine: name the one whose path is wanted, e.g. --to worker=w1",
  );
}

/** Returns the worker that runs on this machine, preferring the one in the configuration. */
export async function workerOfMachine(
  context: Context,
  workers: readonly WorkerStatus[],
): Promise<WorkerStatus | undefined> {
  const { config } = context.loadConfig();
  const here: WorkerStatus[] = [];
  for (const worker of workers) {
    if (worker.state !== "lost" && (await isHere(worker))) here.push(worker);
  }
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

async function isHere({ data, place }: WorkerStatus): Promise<boolean> {
  const own = Object.values(networkInterfaces()).flatMap((addresses) =>
    (addresses ?? []).map(({ address }) => address),
  );
  const { host } = parseAddress(data);
  if (own.includes(host) || host === hostname() || place.endsWith(`/${hostname()}`)) return true;
  const resolved = await lookup(host, { all: true }).catch(() => []);
  return resolved.some(({ address }) => own.includes(address));
}
