/** Resolves the host name or address of a worker to its id, for commands that act on one worker. */

import { HeadpondError, isHeadpondError } from "../../base/errors.ts";
import { isWorkerNamed } from "../../base/status/node-names.ts";
import type { Context } from "./context.ts";

/** Returns a word that names no known worker as it is. Throws `invalid` if it names several. */
export async function workerIdOf(context: Context, word: string): Promise<string> {
  const { workers } = await context
    .client()
    .cluster({ signal: context.signal })
    .catch((error: unknown) => {
      if (isHeadpondError(error, "denied")) return { workers: [] };
      throw error;
    });
  const ids: string[] = workers.filter((worker) => isWorkerNamed(word, worker)).map(({ id }) => id);
  if (ids.includes(word)) return word;
  if (ids.length <= 1) return ids[0] ?? word;
  throw new HeadpondError("invalid", `${word} has ${ids.length} workers: name one by its id, such as ${ids[0]}`);
}
