/**
 * `ObjectProtocol` for Google Cloud Storage. Uses the JSON API because, unlike the S3-compatible API, it supports
 * preconditions on every operation. An object's generation serves as its etag.
 */

import { defined } from "../../base/defined.ts";
import { HeadpondError, isHeadpondError } from "../../base/errors.ts";
import type { ContentDigest } from "../../base/file.ts";
import type { Clock } from "../../io/clock.ts";
import type { AccessTokens } from "../object/access-tokens.ts";
import { copyStaging } from "../object/copy-staging.ts";
import type { ListedKey } from "../object/key-listing.ts";
import type { CopyCondition, ProtocolStaging } from "../object/object-store.ts";
import {
  type ObjectListOptions,
  type ObjectPage,
  type ObjectProtocol,
  pageOfKeys,
  type RangeResponse,
  type StoredObject,
} from "../object/object-store.ts";
import type { ObjectRequest, ObjectRequests, ObjectRequestsDependencies, ObjectResponse } from "../object/requests.ts";
import { contentCoding } from "../requests/http-headers.ts";
import type { HttpHeaders } from "../requests/range-reader.ts";
import { maybePublished } from "../staging.ts";
import type { WriteOptions } from "../under-store.ts";
import { CompositeUpload } from "./composite-upload.ts";
import { googleError, googleFailure } from "./errors.ts";
import { type GoogleResource, listedFields, markName, objectFields } from "./resource.ts";
import { GoogleUpload } from "./upload.ts";

export type GoogleSettings = {
  readonly bucket: string;
  /** The mount's key prefix without surrounding slashes; `""` for the whole bucket. */
  readonly prefix: string;
  /** `https://host[:port]`. */
  readonly endpoint: string;
  /** Absent for anonymous access. */
  readonly tokens?: AccessTokens;
  /** The project to bill for a Requester Pays bucket. */
  readonly userProject?: string;
  /** The Cloud KMS key that encrypts new objects. */
  readonly kmsKey?: string;
  /** The bucket has a hierarchical namespace, in which folders exist apart from objects. */
  readonly isHierarchical?: boolean;
};

type Page = {
  readonly items?: readonly GoogleResource[];
  readonly prefixes?: readonly string[];
  readonly nextPageToken?: string;
};

/** Marks the continuation of a deep listing that has passed the objects and reached the folders. */
const foldersMark = "folders:";

export class GoogleObjects implements ObjectProtocol {
  readonly #settings: GoogleSettings;
  readonly #requests: ObjectRequests;
  readonly #upload: GoogleUpload;
  readonly #composite: CompositeUpload;

  constructor(settings: GoogleSettings, requests: ObjectRequests, partSizeBytes: number) {
    this.#settings = settings;
    this.#requests = requests;
    const { endpoint, bucket } = settings;
    const find = (objectKey: string, signal: AbortSignal | undefined) => this.#find(objectKey, signal, true);
    this.#upload = new GoogleUpload({ endpoint, bucket, requests, partSizeBytes, find });
    this.#composite = new CompositeUpload({ endpoint, bucket, requests, objects: this, find });
  }

  async list(prefix: string, { limit, isDeep, from, signal }: ObjectListOptions): Promise<ObjectPage> {
    const { isHierarchical = false } = this.#settings;
    if (isDeep && from?.startsWith(foldersMark))
      return this.#listFolders(prefix, limit, from.slice(foldersMark.length), signal);
    const query = new URLSearchParams({
      prefix,
      ...(isDeep ? {} : { delimiter: "/" }),
      ...(isHierarchical && !isDeep ? { includeFoldersAsPrefixes: "true" } : {}),
      maxResults: String(limit),
      fields: `items(${listedFields}),prefixes,nextPageToken`,
      ...defined({ pageToken: from }),
    });
    const url = `${this.#objectsUrl}?${query}`;
    const { body } = await this.#requests.call("list", prefix, () => ({ method: "GET", url }), signal);
    const { items = [], prefixes = [], nextPageToken: next } = JSON.parse(body) as Page;
    return pageOfKeys(items.map(storedObject), prefixes, next ?? (isHierarchical && isDeep ? foldersMark : undefined));
  }

  async head(objectKey: string, signal: AbortSignal | undefined): Promise<StoredObject | "directory" | undefined> {
    const found = await this.#find(objectKey, signal);
    if (found !== undefined) return storedObject(found);
    return (await this.#askFolder("GET", `${objectKey}/`, signal)) === 200 ? "directory" : undefined;
  }

  isEtag(etag: string): boolean {
    return /^\d{1,20}$/.test(etag);
  }

  async get(objectKey: string, etag: string, range: string, signal: AbortSignal | undefined): Promise<RangeResponse> {
    const url = `${this.#urlOf(objectKey)}?alt=media&ifGenerationMatch=${etag}`;
    // Without this, Google decompresses gzip objects and ignores ranges ("Transcoding of gzip-compressed files").
    const headers = { range, "accept-encoding": "gzip" };
    return this.#requests.get(objectKey, { method: "GET", url, headers }, signal);
  }

  etagOf(headers: HttpHeaders): string | undefined {
    return headers["x-goog-generation"];
  }

  hasStoredEncoding(headers: HttpHeaders): boolean {
    const stored = headers["x-goog-stored-content-encoding"] ?? "identity";
    return contentCoding(headers) === contentCoding({ "content-encoding": stored });
  }

  async write(objectKey: string, options: WriteOptions): Promise<StoredObject> {
    const written = await this.#upload.write(objectKey, options);
    try {
      return storedObject(written);
    } catch (error) {
      throw maybePublished(objectKey, error);
    }
  }

  /** A long copy takes several requests ("Objects: rewrite"). */
  async copy(
    source: ListedKey,
    targetKey: string,
    signal: AbortSignal | undefined,
    { ifAbsent, ifEtag }: CopyCondition = {},
  ): Promise<void> {
    const generation = ifAbsent === true ? "0" : ifEtag;
    const target = `rewriteTo/b/${this.#settings.bucket}/o/${encodeURIComponent(targetKey)}`;
    for (let token = ""; ;) {
      const query = new URLSearchParams({
        ifSourceGenerationMatch: source.etag ?? "",
        ...defined({ ifGenerationMatch: generation }),
        fields: "done,rewriteToken",
        ...(token === "" ? {} : { rewriteToken: token }),
      });
      const url = `${this.#urlOf(source.objectKey)}/${target}?${query}`;
      const { body } = await this.#requests.call("copy", source.objectKey, () => ({ method: "POST", url }), signal);
      const { done, rewriteToken } = JSON.parse(body) as { readonly done: boolean; readonly rewriteToken?: string };
      if (done) return;
      token = rewriteToken ?? "";
    }
  }

  /** "Objects: move". */
  async move(
    source: ListedKey,
    targetKey: string,
    signal: AbortSignal | undefined,
    { ifAbsent, ifEtag }: CopyCondition,
  ): Promise<boolean> {
    const query = new URLSearchParams({
      ifSourceGenerationMatch: source.etag ?? "",
      ...defined({ ifGenerationMatch: ifAbsent === true ? "0" : ifEtag }),
    });
    const url = `${this.#urlOf(source.objectKey)}/moveTo/o/${encodeURIComponent(targetKey)}?${query}`;
    // Emulators refuse it with one of these. If a 404 meant the source, the copy that follows finds that too.
    const statuses = [200, 400, 404, 405, 501];
    const { status } = await this.#requests.call(
      "move",
      source.objectKey,
      () => ({ method: "POST", url }),
      signal,
      statuses,
    );
    return status === 200;
  }

  staging(rootKey: (name: string) => string): ProtocolStaging {
    const staging = copyStaging(this, rootKey, {
      write: async (stagedKey, options) => storedObject(await this.#upload.write(stagedKey, options, this.#composite)),
      remove: async (stagedKey, signal) => {
        await this.#composite.removeParts(stagedKey, signal);
        await this.remove(stagedKey, signal);
      },
    });
    let mayDelete = false;
    const begin: ProtocolStaging["begin"] = async (objectKey, options) => {
      const handle = await staging.begin(objectKey, options);
      // Composing and moving delete their sources. An account that may not is refused now, and writes directly.
      if (!mayDelete) await this.remove(rootKey(handle), options.signal);
      mayDelete = true;
      return handle;
    };
    return { ...staging, begin };
  }

  async remove(objectKey: string, signal: AbortSignal | undefined, etag?: string): Promise<void> {
    const condition = etag === undefined ? "" : `?ifGenerationMatch=${encodeURIComponent(etag)}`;
    const request = { method: "DELETE", url: `${this.#urlOf(objectKey)}${condition}` };
    try {
      await this.#requests.call("delete", objectKey, () => request, signal, [200, 204]);
    } catch (error) {
      if (!isAbsence(error) && (etag === undefined || !isHeadpondError(error, "version-mismatch"))) throw error;
    }
  }

  async makeDirectory(directory: string, signal: AbortSignal | undefined): Promise<void> {
    async function* nothing(): AsyncGenerator<Uint8Array> {}
    await this.#upload.write(directory, { body: nothing(), signal });
  }

  async removeDirectory(directory: string, signal: AbortSignal | undefined): Promise<boolean> {
    await this.remove(directory, signal);
    return (await this.#askFolder("DELETE", directory, signal)) !== 409;
  }

  close(): Promise<void> {
    return this.#requests.close();
  }

  /** The status of a request for a folder; 409 if it is not empty. A flat bucket has no folders. */
  async #askFolder(method: "GET" | "DELETE", folder: string, signal: AbortSignal | undefined): Promise<number> {
    if (this.#settings.isHierarchical !== true) return 404;
    const request = { method, url: `${this.#foldersUrl}/${encodeURIComponent(folder)}` };
    const operation = method === "GET" ? "head" : "delete";
    return (await this.#requests.call(operation, folder, () => request, signal, [200, 204, 404, 409])).status;
  }

  /** All folders at and below `prefix`, which a listing of objects without a delimiter omits. */
  async #listFolders(
    prefix: string,
    limit: number,
    pageToken: string,
    signal: AbortSignal | undefined,
  ): Promise<ObjectPage> {
    const query = new URLSearchParams({ prefix, pageSize: String(limit), ...(pageToken === "" ? {} : { pageToken }) });
    const url = `${this.#foldersUrl}?${query}`;
    const { body } = await this.#requests.call("list", prefix, () => ({ method: "GET", url }), signal);
    const { items = [], nextPageToken: next } = JSON.parse(body) as Page;
    return { files: [], directories: items.map(({ name }) => name), next: next && `${foldersMark}${next}` };
  }

  /** `holdsSlot`: the caller holds a slot of the gate, so waiting for a second one could deadlock. */
  async #find(
    objectKey: string,
    signal: AbortSignal | undefined,
    holdsSlot = false,
  ): Promise<GoogleResource | undefined> {
    const request = { method: "GET", url: `${this.#urlOf(objectKey)}?fields=${objectFields}` };
    try {
      const { body } = holdsSlot
        ? await this.#requests.once(objectKey, request, signal, [200])
        : await this.#requests.call("head", objectKey, () => request, signal);
      return JSON.parse(body) as GoogleResource;
    } catch (error) {
      if (isAbsence(error)) return undefined;
      throw error;
    }
  }

  get #objectsUrl(): string {
    return `${this.#settings.endpoint}/storage/v1/b/${this.#settings.bucket}/o`;
  }

  get #foldersUrl(): string {
    return `${this.#settings.endpoint}/storage/v1/b/${this.#settings.bucket}/folders`;
  }

  #urlOf(objectKey: string): string {
    return `${this.#objectsUrl}/${encodeURIComponent(objectKey)}`;
  }
}

/** Request authentication and error translation for a bucket. */
export function googleRequestHooks(
  { bucket, tokens, userProject, kmsKey }: GoogleSettings,
  clock: Clock,
): Pick<ObjectRequestsDependencies, "authenticate" | "error"> {
  return {
    authenticate: async (request) => {
      const token = await tokens?.get();
      const headers = {
        ...request.headers,
        ...(token === undefined ? {} : { authorization: `Bearer ${token}` }),
        ...defined({ "x-goog-user-project": userProject }),
      };
      return { ...request, headers, url: kmsKey === undefined ? request.url : urlWithKey(request, kmsKey) };
    },
    error: ({ status, headers, body }: ObjectResponse, key: string, sent: ObjectRequest): HeadpondError => {
      const failure = googleFailure(status, body);
      const what = `bucket ${bucket}${key === "" ? "" : `, object ${JSON.stringify(key)}`}`;
      const ours = googleError(failure, headers, what, clock);
      if (failure.isAbsentObject)
        return new HeadpondError(ours.code, ours.message, { details: { isAbsentObject: true } });
      const token = sent.headers?.["authorization"]?.slice("Bearer ".length);
      if (status !== 401 || token === undefined || tokens?.renew(token) !== true) return ours;
      return new HeadpondError("under-store", ours.message, { cause: ours });
    },
  };
}

/** Every request that stores new bytes names the key: an upload, a composition or a copy. */
function urlWithKey(request: ObjectRequest, kmsKey: string): string {
  const url = String(request.url);
  if (request.method !== "POST" || url.includes("/moveTo/o/")) return url;
  return `${url}&${url.includes("/rewriteTo/b/") ? "destinationKmsKeyName" : "kmsKeyName"}=${encodeURIComponent(kmsKey)}`;
}

/** The bucket exists but the object does not. */
function isAbsence(error: unknown): boolean {
  return isHeadpondError(error, "not-found") && error.details?.["isAbsentObject"] === true;
}

function storedObject({ name, size, generation, timeCreated, crc32c, metadata }: GoogleResource): StoredObject {
  if (generation === undefined) {
    const message = `the store gives no generation of ${name}, so changes cannot be detected`;
    throw new HeadpondError("under-store", message, { retryable: false });
  }
  const digest: ContentDigest | undefined = crc32c
    ? { algorithm: "crc32c", value: Buffer.from(crc32c, "base64").toString("hex") }
    : undefined;
  const modifiedMs = Date.parse(timeCreated ?? "") || 0;
  const mark = metadata?.[markName];
  return {
    objectKey: name,
    sizeBytes: Number(size ?? 0),
    etag: generation,
    modifiedMs,
    mark,
    ...defined({ digest }),
  };
}
