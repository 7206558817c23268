/** Resolves the host name or address of a worker to its id, for commands that act on one worker. */

import type { WorkerState } from "../../base/cluster.ts";
import { HeadpondError, isHeadpondError } from "../../base/errors.ts";
import { isWorkerNamed } from "../../base/status/node-names.ts";
import type { Context } from "./context.ts";

/** Returns a word that names no known worker as it is. Throws `invalid` if it names several, unless only one is `preferred`. */
export async function workerIdOf(context: Context, word: string, preferred?: WorkerState): Promise<string> {
  const { workers } = await context
    .client()
    .cluster({ signal: context.signal })
    .catch((error: unknown) => {
      if (isHeadpondError(error, "denied")) return { workers: [] };
      throw error;
    });
  const named = workers.filter((worker) => isWorkerNamed(word, worker));
  const [only, another] = named.filter(({ state }) => state === preferred);
  // A dead worker may have an id of its own, while its replacement is named after their host.
  if (only !== undefined && another === undefined) return only.id;
  const ids: string[] = named.map(({ id }) => id);
  if (ids.includes(word)) return word;
  if (ids.length <= 1) return ids[0] ?? word;
  throw new HeadpondError("invalid", `${word} has ${ids.length} workers: name one by its id, such as ${ids[0]}`);
}
