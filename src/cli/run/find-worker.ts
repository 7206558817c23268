/** Waits for this machine's worker. The cluster may be starting or restarting, but a newcomer may also have none. */

import { once } from "node:events";
import { connect } from "node:net";
import { isLoopback, parseAddress } from "../../base/address.ts";
import { HeadpondError, isHeadpondError } from "../../base/errors.ts";
import type { WorkerId } from "../../base/ids.ts";
import type { Context } from "../core/context.ts";
import { workerHere } from "../core/model-directory.ts";

const remedy = "if there is no cluster, start one with headpond up, or name yours with --masters";
const pollMs = 100;

export async function findWorker(context: Context): Promise<WorkerId> {
  const { clock, signal, timeoutMs } = context;
  const masters = context.masters();
  const isAbsent = (await Promise.all(masters.map(isRefusedHere))).every(Boolean);
  if (isAbsent) context.noteWait(`headpond: waiting for a master at ${masters.join(", ")}: ${remedy}`);
  const cluster = () => context.client().cluster({ signal });
  let { workers } = await cluster().catch((error: unknown) => {
    if (!isHeadpondError(error, "unavailable", "timeout")) throw error;
    throw noMaster(error);
  });
  // The masters of a new cluster answer before its first worker has registered.
  for (const untilMs = clock.monotonicMs() + timeoutMs; workers.length === 0; { workers } = await cluster()) {
    if (clock.monotonicMs() >= untilMs) {
      throw new HeadpondError("unavailable", "the cluster has no worker: start one here with headpond worker");
    }
    await clock.sleep(pollMs, signal);
  }
  return workerHere(context);
}

/** `refusal` says why this machine's worker could not stand in. */
export function noMaster(error: HeadpondError, refusal?: HeadpondError): HeadpondError {
  const alone = refusal === undefined ? "" : `. A start without masters has failed too: ${refusal.message}`;
  return new HeadpondError(error.code, `no master responds: ${remedy} (${error.message})${alone}`, { cause: error });
}

async function isRefusedHere(master: string): Promise<boolean> {
  const address = parseAddress(master);
  if (!isLoopback(address)) return false;
  const socket = connect(address);
  try {
    await once(socket, "connect");
    return false;
  } catch {
    return true;
  } finally {
    socket.destroy();
  }
}
