/**
 * Staging for object stores whose uploads cannot wait for another process to complete them (Google Cloud Storage,
 * Azure). The worker writes a hidden object at the root of the mount. The leader moves it to its key with the write's
 * conditions, or else copies and deletes it. The write's mark in the metadata identifies the result.
 */

import { HeadpondError, isHeadpondError, toHeadpondError } from "../../base/errors.ts";
import {
  checkStagedName,
  maybePublished,
  type PublishOptions,
  replacedSince,
  stagedName,
  stagedObjectGone,
} from "../staging.ts";
import { alreadyExists } from "./commit.ts";
import type { ObjectProtocol, ProtocolStaging, StoredObject } from "./object-store.ts";

export function conditionFailure(
  objectKey: string,
  current: StoredObject | undefined,
  { ifAbsent, ifEtag }: PublishOptions,
): HeadpondError | undefined {
  if (ifAbsent === true && current !== undefined) return alreadyExists(objectKey);
  if (ifEtag === undefined || ifEtag === current?.etag) return undefined;
  return new HeadpondError("version-mismatch", `${objectKey} is ${current?.etag ?? "absent"}, not ${ifEtag}`);
}

function metadataDropped(): HeadpondError {
  return new HeadpondError(
    "unsupported",
    "the store drops the metadata of objects, which writes depend on: check that no proxy removes metadata headers",
  );
}

/** `rootKey` turns a name at the root of the mount into an object key. `staged` writes and discards staged objects. */
export function copyStaging(
  protocol: ObjectProtocol,
  rootKey: (name: string) => string,
  staged: Pick<ObjectProtocol, "write" | "remove"> = protocol,
): ProtocolStaging {
  const stagedKey = (handle: string): string => rootKey(checkStagedName(handle));
  const head = async (objectKey: string, signal: AbortSignal | undefined): Promise<StoredObject | undefined> => {
    const found = await protocol.head(objectKey, signal);
    return found === "directory" ? undefined : found;
  };
  /** Returns the reason if the store refused the copy. */
  const copy = async (
    source: StoredObject,
    objectKey: string,
    options: PublishOptions,
  ): Promise<HeadpondError | undefined> => {
    try {
      const isMoved = await protocol.move?.(source, objectKey, options.signal, options);
      if (isMoved !== true) await protocol.copy(source, objectKey, options.signal, options);
      return undefined;
    } catch (error) {
      const isConditionFailed = isHeadpondError(error, "version-mismatch", "already-exists");
      if (isConditionFailed && options.ifAbsent === true) return alreadyExists(objectKey);
      if (toHeadpondError(error).retryable || options.signal?.aborted) throw maybePublished(objectKey, error);
      return toHeadpondError(error);
    }
  };
  return {
    begin: async () => stagedName(crypto.randomUUID()),
    stage: async (_objectKey, handle, options) => {
      const { sizeBytes, mark } = await staged.write(stagedKey(handle), options);
      if (mark !== undefined) return { sizeBytes, receipt: mark };
      throw metadataDropped();
    },
    stageCopy: async (objectKey, handle, source, signal) => {
      // The copy keeps the mark of its source, which must tell it from the object that it replaces.
      const { sizeBytes, mark } = source;
      if (mark === undefined || (await head(objectKey, signal))?.mark === mark) {
        throw new HeadpondError("unsupported", `a copy of ${source.objectKey} would have no mark of its own`);
      }
      await protocol.copy(source, stagedKey(handle), signal);
      return { sizeBytes, receipt: mark };
    },
    publish: async (objectKey, handle, options) => {
      const { receipt, signal } = options;
      const [source, before] = await Promise.all([head(stagedKey(handle), signal), head(objectKey, signal)]);
      if (source !== undefined && source.mark === undefined) throw metadataDropped();
      // Some emulators and proxies ignore the conditions of a copy.
      let refusal =
        source?.mark === receipt ? conditionFailure(objectKey, before, options) : stagedObjectGone(objectKey);
      if (source !== undefined && before?.mark !== receipt) refusal ??= await copy(source, objectKey, options);
      try {
        // Also after a refusal: an earlier attempt may have made the copy.
        const found = await head(objectKey, signal);
        if (found?.mark === receipt) {
          await protocol.remove(stagedKey(handle), signal);
          return found;
        }
      } catch (error) {
        throw maybePublished(objectKey, error);
      }
      throw refusal ?? replacedSince(objectKey);
    },
    discard: (_objectKey, handle, signal) => staged.remove(stagedKey(handle), signal),
  };
}
