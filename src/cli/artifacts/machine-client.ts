/** Creates a client that prefers this machine's worker, and then nearby ones. */

import type { WorkerStatus } from "../../base/cluster.ts";
import { isHeadpondError } from "../../base/errors.ts";
import type { HeadpondClient } from "../../client/connect.ts";
import type { Context } from "../core/context.ts";
import { workerOfMachine } from "../core/model-directory.ts";

/** The caller closes it. */
export async function machineClient(context: Context): Promise<HeadpondClient> {
  const here = await findWorker(context);
  const near = here === undefined ? {} : { place: here.place, preferredWorker: here };
  return context.connect({ masters: context.masters(), timeoutMs: context.timeoutMs, ...near });
}

/** A caller that may not list the workers can still read from them. */
async function findWorker(context: Context): Promise<WorkerStatus | undefined> {
  try {
    const { workers } = await context.client().cluster({ signal: context.signal });
    return await workerOfMachine(context, workers);
  } catch (error) {
    if (isHeadpondError(error, "denied", "unauthenticated")) return undefined;
    throw error;
  }
}
