/**
 * Stages a write as uncommitted blocks of its own blob, so that soft delete and versioning retain no second copy.
 * Azure discards such blocks when another write of that blob commits. Writes that may overwrite each other are
 * therefore staged as hidden blobs (object/copy-staging.ts).
 */

import { isHeadpondError, toHeadpondError } from "../../base/errors.ts";
import { conditionFailure } from "../object/copy-staging.ts";
import type { ObjectProtocol, ProtocolStaging } from "../object/object-store.ts";
import { maybePublished, stagedName, stagedObjectGone } from "../staging.ts";
import type { AzureUpload, StagedBlocks } from "./upload.ts";
import { checkAzureName } from "./uri.ts";

type Dependencies = {
  readonly blobs: Pick<ObjectProtocol, "head">;
  readonly upload: AzureUpload;
  readonly copying: ProtocolStaging;
  readonly mayCopy: boolean;
};

/** An older worker takes every handle for the name of a hidden blob, so the receipt decides how a write is published. */
export function blockStaging({ blobs, upload, copying, mayCopy }: Dependencies): ProtocolStaging {
  return {
    ...copying,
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
      const blocks = parseReceipt(options.receipt);
      if (blocks === undefined) return copying.publish(objectKey, handle, options);
      const find = async () => {
        const found = await blobs.head(objectKey, options.signal);
        return found === "directory" ? undefined : found;
      };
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
