/**
 * Stages a write as uncommitted blocks of its own blob, so that soft delete and versioning retain no second copy.
 * Azure discards such blocks when another write of that blob commits. Writes that may overwrite each other are
 * therefore staged as hidden blobs (object/copy-staging.ts). A copy of another blob stages nothing, and is made
 * when it is published.
 */

import { BoundedMap } from "../../base/bounded-map.ts";
import { HeadpondError, isHeadpondError, toHeadpondError } from "../../base/errors.ts";
import { conditionFailure } from "../object/copy-staging.ts";
import type { CopyCondition, ObjectProtocol, ProtocolStaging, StoredObject } from "../object/object-store.ts";
import { maybePublished, type PublishOptions, replacedSince, stagedName, stagedObjectGone } from "../staging.ts";
import type { AzureUpload, StagedBlocks } from "./upload.ts";
import { checkAzureName } from "./uri.ts";

type Dependencies = {
  readonly blobs: Pick<ObjectProtocol, "head"> & {
    copy(
      source: StoredObject,
      key: string,
      signal: AbortSignal | undefined,
      target: CopyCondition & { mark: string },
    ): Promise<void>;
  };
  readonly upload: AzureUpload;
  readonly copying: ProtocolStaging;
  readonly mayCopy: boolean;
};

const sourcesMax = 10_000;

/** The receipt decides how a write is published. */
export function blockStaging({ blobs, upload, copying, mayCopy }: Dependencies): ProtocolStaging {
  /** By handle. A receipt passes through the client, so it must not name the source. A new leader has the file uploaded. */
  const sources = new BoundedMap<string, StoredObject>({ entriesMax: sourcesMax });
  const findBlob = async (objectKey: string, signal: AbortSignal | undefined) => {
    const found = await blobs.head(objectKey, signal);
    return found === "directory" ? undefined : found;
  };
  const publishCopy = async (objectKey: string, mark: string, options: PublishOptions): Promise<StoredObject> => {
    const before = await findBlob(objectKey, options.signal);
    if (before?.mark === mark) return before;
    const source = sources.get(mark);
    if (source === undefined) throw stagedObjectGone(objectKey);
    const target = { mark, ifAbsent: before === undefined, ifEtag: before?.etag };
    const failure =
      conditionFailure(objectKey, before, options) ??
      (await blobs.copy(source, objectKey, options.signal, target).then(() => undefined, toHeadpondError));
    if (failure?.retryable || options.signal?.aborted) throw maybePublished(objectKey, failure);
    sources.delete(mark);
    const found = await findBlob(objectKey, options.signal).catch((cause: unknown) =>
      Promise.reject(maybePublished(objectKey, cause)),
    );
    if (found?.mark === mark) return found;
    throw failure ?? replacedSince(objectKey);
  };
  return {
    stageCopy: async (_objectKey, handle, source) => {
      if (!mayCopy)
        throw new HeadpondError("unsupported", `Azure cannot copy ${source.objectKey} into an encryption scope`);
      sources.set(handle, source);
      return { sizeBytes: source.sizeBytes, receipt: "deferred" };
    },
    discard: (objectKey, handle, signal) => {
      sources.delete(handle);
      return copying.discard(objectKey, handle, signal);
    },
    begin: async (objectKey, options) => {
      checkAzureName(objectKey);
      const isCopied = mayCopy && options.ifAbsent !== true && options.isSoleWriter !== true;
      return isCopied ? copying.begin(objectKey, options) : stagedName(`blocks-${crypto.randomUUID()}`);
    },
    stage: async (objectKey, handle, options) => {
      if (!handle.includes("-blocks-")) return copying.stage(objectKey, handle, options);
      const { mark, count, sizeBytes } = await upload.stageBlocks(objectKey, options);
      return { sizeBytes, receipt: `blocks ${mark} ${count} ${sizeBytes}` };
    },
    publish: async (objectKey, handle, options) => {
      if (options.receipt === "deferred") return publishCopy(objectKey, handle, options);
      const blocks = parseReceipt(options.receipt);
      if (blocks === undefined) return copying.publish(objectKey, handle, options);
      const find = () => findBlob(objectKey, options.signal);
      const before = await find();
      if (before?.mark === blocks.mark) return before;
      const refusal = conditionFailure(objectKey, before, options);
      if (refusal !== undefined) throw refusal;
      // An empty list consumes nothing, so only a condition keeps a delayed request from replacing a newer blob.
      const unchanged = { signal: options.signal, ifAbsent: before === undefined, ifEtag: before?.etag };
      try {
        return await upload.commitBlocks(objectKey, blocks, blocks.count === 0 ? unchanged : options);
      } catch (error) {
        if (toHeadpondError(error).outcome === "unknown") throw error;
        // The request of a former leader may have arrived meanwhile.
        const found = await find().catch((cause: unknown) => Promise.reject(maybePublished(objectKey, cause)));
        if (found?.mark === blocks.mark) return found;
        throw isHeadpondError(error) && error.details?.["problem"] === "lost-upload"
          ? stagedObjectGone(objectKey)
          : error;
      }
    },
  };
}

function parseReceipt(receipt: string): StagedBlocks | undefined {
  const [, mark, count, size] = /^blocks ([0-9a-f-]{36}) (\d{1,5}) (\d{1,15})$/.exec(receipt) ?? [];
  return mark === undefined ? undefined : { mark, count: Number(count), sizeBytes: Number(size) };
}
