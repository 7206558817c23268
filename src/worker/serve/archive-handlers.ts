/**
 * The worker's part of write-back (docs/internals/write-back.md): at the leader's request, it stages verified bytes of a
 * `workers://` content in an under store. Only the leader can publish them.
 */

import { MiB } from "../../base/units.ts";
import type { Clock } from "../../io/clock.ts";
import type { Descriptors } from "../masters/descriptors.ts";
import type { ObjectRoutes } from "./object-routes.ts";
import type { Reader } from "./reader.ts";
import type { AdmittedHandlers } from "./rpc-rules.ts";

type Dependencies = {
  readonly descriptors: Pick<Descriptors, "find">;
  readonly reader: Pick<Reader, "read">;
  readonly objects: Pick<ObjectRoutes, "put">;
  readonly clock: Clock;
};

const progressIntervalMs = 500;
/** Read at once. No send buffer and no cache reservation is held while the upload waits for the store. */
const pieceBytes = 4 * MiB;

export function archiveHandlers(deps: Dependencies): Pick<AdmittedHandlers, "stageCopy"> {
  const { descriptors, reader, objects, clock } = deps;
  return {
    async *stageCopy({ id, sizeBytes, sha256, mountId, key, handle }, { signal }) {
      let sentBytes = 0;
      const body = async function* (): AsyncGenerator<Uint8Array> {
        if (sizeBytes === 0) return;
        const file = await descriptors.find(id);
        const buffer = new Uint8Array(Math.min(pieceBytes, sizeBytes));
        while (sentBytes < sizeBytes) {
          const piece = buffer.subarray(0, sizeBytes - sentBytes);
          let filled = 0;
          const write = async (bytes: Uint8Array): Promise<void> => {
            piece.set(bytes, filled);
            filled += bytes.length;
          };
          await reader.read(file, { position: sentBytes, length: piece.length, signal, reader: "archive" }, { write });
          yield piece;
          sentBytes += piece.length;
        }
      };
      const upload = { mountId, key, handle, sha256, sizeBytes, signal, file: undefined, ifAbsent: false };
      const staged = objects.put({ ...upload, body: body() });
      let wake = (): void => {};
      let isOver = false;
      const onOver = (): void => {
        isOver = true;
        wake();
      };
      staged.then(onOver, onOver);
      for (;;) {
        const tick = Promise.withResolvers<void>();
        const timer = clock.timer(progressIntervalMs, tick.resolve);
        wake = tick.resolve;
        if (!isOver) await tick.promise;
        timer.clear();
        if (isOver) break;
        yield { sentBytes };
      }
      const { receipt = "" } = await staged;
      yield { sentBytes, receipt };
    },
  };
}
