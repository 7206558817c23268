/**
 * Uploads to Azure Blob Storage: a small body in one request, a large one as concurrent blocks that a block list
 * commits. The blob appears atomically; Azure deletes uncommitted blocks after a week.
 */

import { defined } from "../../base/defined.ts";
import { HeadpondError, isHeadpondError } from "../../base/errors.ts";
import { smallOrParts } from "../object/body-parts.ts";
import { alreadyExists, commitObject } from "../object/commit.ts";
import type { StoredObject } from "../object/object-store.ts";
import { type PartedBody, partSizeFor, type SendPart } from "../object/part-uploads.ts";
import type { Attempts, ObjectRequest, ObjectRequests, ObjectResponse } from "../object/requests.ts";
import { httpDateMs } from "../requests/http-headers.ts";
import type { PublishOptions } from "../staging.ts";
import type { WriteOptions } from "../under-store.ts";
import { azureCodeOf } from "./errors.ts";
import { azureEtag } from "./listing.ts";
import { checkAzureName } from "./uri.ts";

export type AzureUploadDependencies = {
  readonly requests: ObjectRequests;
  readonly partSizeBytes: number;
  readonly urlOf: (objectKey: string) => string;
  /** The HEAD response, or undefined if the blob does not exist. */
  readonly find: (objectKey: string, signal: AbortSignal | undefined) => Promise<ObjectResponse | undefined>;
};

type Condition = Pick<PublishOptions, "ifAbsent" | "ifEtag" | "signal">;
/** Uncommitted blocks. Their ids follow from the write's mark and their numbers. */
export type StagedBlocks = { readonly mark: string; readonly count: number; readonly sizeBytes: number };

type Commit = {
  readonly objectKey: string;
  readonly sizeBytes: number;
  readonly mark: string;
  readonly options: Condition;
  readonly operation: string;
  /** Without the precondition and the write marker. */
  readonly request: ObjectRequest;
};

/** Azure's own limit. */
const blocksMax = 50_000;
/** Metadata that stores the write marker. Azure allows no hyphen in the name. */
export const markHeader = "x-ms-meta-headpondwrite";

export class AzureUpload {
  readonly #deps: AzureUploadDependencies;

  constructor(dependencies: AzureUploadDependencies) {
    this.#deps = dependencies;
  }

  async write(objectKey: string, options: WriteOptions): Promise<StoredObject> {
    checkAzureName(objectKey);
    await using parted = this.#split(objectKey, options);
    const body = await smallOrParts(parted.parts);
    if (!("whole" in body)) {
      return await this.commitBlocks(objectKey, await this.#send(objectKey, { ...parted, parts: body.parts }), options);
    }
    const headers = { "x-ms-blob-type": "BlockBlob", "content-md5": await this.#md5Of(body.whole) };
    const request = { method: "PUT", url: this.#deps.urlOf(objectKey), headers, body: body.whole };
    const mark = crypto.randomUUID();
    return await this.#commit({ objectKey, sizeBytes: parted.sizeBytes(), mark, options, operation: "put", request });
  }

  /** No listing or read shows the blocks. Any process can commit them. */
  async stageBlocks(objectKey: string, options: WriteOptions): Promise<StagedBlocks> {
    await using parted = this.#split(objectKey, options);
    return await this.#send(objectKey, parted);
  }

  commitBlocks(objectKey: string, { mark, count, sizeBytes }: StagedBlocks, options: Condition): Promise<StoredObject> {
    const blocks = Array.from({ length: count }, (_, i) => `<Uncommitted>${blockId(mark, i + 1)}</Uncommitted>`);
    const body = Buffer.from(`<BlockList>${blocks.join("")}</BlockList>`);
    const request = { method: "PUT", url: `${this.#deps.urlOf(objectKey)}?comp=blocklist`, body };
    return this.#commit({ objectKey, sizeBytes, mark, options, operation: "complete-upload", request });
  }

  #split(objectKey: string, options: WriteOptions): PartedBody {
    const { requests, partSizeBytes } = this.#deps;
    return requests.uploads.split(objectKey, options, partSizeFor(options.sizeBytes, partSizeBytes, blocksMax));
  }

  async #send(objectKey: string, body: PartedBody): Promise<StagedBlocks> {
    const mark = crypto.randomUUID();
    const ids = await body.send(body.parts, this.#blockSender(objectKey, mark));
    return { mark, count: ids.length, sizeBytes: body.sizeBytes() };
  }

  /** Azure verifies the received bytes against it. */
  async #md5Of(bytes: Uint8Array): Promise<string> {
    return (await this.#deps.requests.uploads.checksum("md5", bytes)).toString("base64");
  }

  /** The sender returns the block's id. */
  #blockSender(objectKey: string, mark: string): SendPart<string> {
    const url = this.#deps.urlOf(objectKey);
    let discarding: Promise<void> | undefined;
    return async (body, number, blockSignal) => {
      if (number > blocksMax) {
        throw new HeadpondError(
          "invalid",
          `${objectKey} is longer than ${blocksMax} blocks: announce its size or raise partSize`,
        );
      }
      const id = blockId(mark, number);
      const request = {
        method: "PUT",
        url: `${url}?comp=block&blockid=${encodeURIComponent(id)}`,
        headers: { "content-md5": await this.#md5Of(body) },
        body,
      };
      const put = (): Promise<unknown> =>
        this.#deps.requests.call("put-part", objectKey, () => request, blockSignal, [201]);
      await put().catch(async (error: unknown) => {
        if (azureCodeOf(error) !== "InvalidBlobOrBlock") throw error;
        discarding ??= this.#discardForeignBlocks(objectKey, url, blockSignal);
        await discarding;
        return put();
      });
      return id;
    };
  }

  /**
   * Uncommitted blocks with ids of another length block the upload. Deleting the blob discards them, which is done only
   * if it has no committed content.
   */
  async #discardForeignBlocks(objectKey: string, url: string, signal: AbortSignal | undefined): Promise<void> {
    const { requests } = this.#deps;
    const found = await requests.call("head", objectKey, () => ({ method: "HEAD", url }), signal, [200, 404]);
    if (found.status === 200) return;
    // The condition protects a blob that is committed in the meantime. If this fails, so does the next block.
    const request = { method: "DELETE", url, headers: { "if-none-match": "*" } };
    await requests.call("delete", objectKey, () => request, signal, [202, 400, 404, 409, 412]);
  }

  #commit({ objectKey, sizeBytes, mark, options, operation, request }: Commit): Promise<StoredObject> {
    const { ifAbsent = false, signal } = options;
    const headers = {
      ...request.headers,
      [markHeader]: mark,
      ...defined({ "if-match": options.ifEtag }),
      ...(ifAbsent ? { "if-none-match": "*" } : {}),
    };
    const written = (answer: Pick<ObjectResponse, "headers">): StoredObject => ({
      objectKey,
      sizeBytes,
      mark,
      etag: azureEtag(answer.headers["etag"], objectKey),
      modifiedMs: httpDateMs(answer.headers["last-modified"]),
    });
    const send = async (attempts: Attempts): Promise<StoredObject> => {
      try {
        return written(await this.#deps.requests.once(objectKey, { ...request, headers }, signal, [201], attempts));
      } catch (error) {
        if (ifAbsent && isHeadpondError(error, "version-mismatch")) throw alreadyExists(objectKey);
        if (azureCodeOf(error) !== "InvalidBlockList") throw error;
        // Another write of the blob committed first, and Azure discarded all blocks that were not in its list.
        if (ifAbsent && (await this.#deps.find(objectKey, signal)) !== undefined) throw alreadyExists(objectKey);
        const message = `another write of ${objectKey} finished first: write it again`;
        throw new HeadpondError("under-store", message, { cause: error, details: { problem: "lost-upload" } });
      }
    };
    const find = async (): Promise<{ readonly isOurs: boolean; readonly object: StoredObject } | undefined> => {
      const answer = await this.#deps.find(objectKey, signal);
      return answer === undefined
        ? undefined
        : { isOurs: answer.headers[markHeader] === mark, object: written(answer) };
    };
    return commitObject({ gate: this.#deps.requests.gate, operation, key: objectKey, ifAbsent, signal, send, find });
  }
}

/** All block ids of a blob must be equally long, also those of other writers. Azure's SDKs use this length. */
function blockId(mark: string, number: number): string {
  return Buffer.from(`${mark}${String(number).padStart(12, "0")}`).toString("base64");
}
