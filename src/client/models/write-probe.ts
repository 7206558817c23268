/** Finds out for a dry run whether a write would be allowed: by the cluster, the mount and the under store. */

import { HeadpondError, ignoring } from "../../base/errors.ts";
import { joinPath, type Path } from "../../base/path.ts";
import type { CallOptions } from "../master-calls.ts";
import type { PublisherClient } from "./publish-target.ts";

/** Its ending keeps it out of every model. */
const probeName = ".headpond-probe.partial";

/**
 * Stages one byte through a worker, and aborts the write. Where writes cannot be staged, only a real one can tell, so
 * the file is written and removed.
 * @internal
 */
export async function probeWrite(client: PublisherClient, directory: Path, call: CallOptions): Promise<void> {
  const path = joinPath(directory, probeName);
  const staged = new HeadpondError("cancelled", "the probe has been staged");
  let isSent = false;
  const body = async function* (): AsyncGenerator<Uint8Array> {
    isSent = true;
    yield new Uint8Array(1);
  };
  const beforeCommit = async (): Promise<void> => {
    if (isSent) throw staged;
  };
  try {
    await client
      .write(path, body, { ...call, sizeBytes: 1, exclusive: true, cache: false, beforeCommit })
      .catch(ignoring("already-exists"));
    await client.remove(path, call).catch(ignoring("denied", "not-found"));
  } catch (error) {
    if (error !== staged) throw error;
  }
}
