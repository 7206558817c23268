/** `ObjectProtocol` for an Azure Blob Storage container, including hierarchical namespaces (Data Lake Storage). */

import { exponentialMs } from "../../base/backoff.ts";
import { defined } from "../../base/defined.ts";
import { HeadpondError, isHeadpondError } from "../../base/errors.ts";
import type { Clock } from "../../io/clock.ts";
import { copyStaging } from "../object/copy-staging.ts";
import type { ListedKey } from "../object/key-listing.ts";
import type {
  CopyCondition,
  ObjectListOptions,
  ObjectPage,
  ObjectProtocol,
  ProtocolStaging,
  RangeResponse,
  StoredObject,
} from "../object/object-store.ts";
import type { ObjectRequest, ObjectRequests, ObjectRequestsDependencies, ObjectResponse } from "../object/requests.ts";
import { httpDateMs } from "../requests/http-headers.ts";
import type { HttpHeaders } from "../requests/range-reader.ts";
import type { WriteOptions } from "../under-store.ts";
import { blockStaging } from "./block-staging.ts";
import { type AzureAccess, type AzureCredentials, authenticateToAzure } from "./credentials.ts";
import { azureCodeOf, azureError } from "./errors.ts";
import { azureEtag, listInOrder, parseBlobPage } from "./listing.ts";
import { AzureUpload, markHeader } from "./upload.ts";
import { checkAzureName } from "./uri.ts";

export type AzureSettings = {
  readonly container: string;
  /** The account's blob endpoint, without a trailing slash. */
  readonly endpoint: string;
  readonly access: AzureAccess;
  /** Names the key that encrypts new blobs. */
  readonly encryptionScope?: string | undefined;
};

export type AzureBlobsDependencies = {
  readonly settings: AzureSettings;
  readonly requests: ObjectRequests;
  readonly partSizeBytes: number;
  readonly clock: Clock;
};

const copyPollMinMs = 100;
const copyPollMaxMs = 5000;

export class AzureBlobs implements ObjectProtocol {
  readonly #settings: AzureSettings;
  readonly #requests: ObjectRequests;
  readonly #clock: Clock;
  readonly #upload: AzureUpload;

  constructor({ settings, requests, partSizeBytes, clock }: AzureBlobsDependencies) {
    this.#settings = settings;
    this.#requests = requests;
    this.#clock = clock;
    this.#upload = new AzureUpload({
      requests,
      partSizeBytes,
      urlOf: (objectKey) => this.#urlOf(objectKey),
      find: (objectKey, signal) => this.#find(objectKey, signal, true),
    });
  }

  list(prefix: string, { limit, isDeep, from, signal }: ObjectListOptions): Promise<ObjectPage> {
    return listInOrder(from, limit, async (marker, count) => {
      const query = {
        restype: "container",
        comp: "list",
        include: "metadata",
        maxresults: String(count),
        ...(prefix === "" ? {} : { prefix }),
        ...(isDeep ? {} : { delimiter: "/" }),
        ...(marker === "" ? {} : { marker }),
      };
      // Encode spaces as %20: not every server reads a plus sign as a space.
      const words = Object.entries(query).map(([name, value]) => `${name}=${encodeURIComponent(value)}`);
      const url = `${this.#containerUrl}?${words.join("&")}`;
      const { body } = await this.#requests.call("list", prefix, () => ({ method: "GET", url }), signal);
      return parseBlobPage(body);
    });
  }

  async head(objectKey: string, signal: AbortSignal | undefined): Promise<StoredObject | "directory" | undefined> {
    const answer = await this.#find(objectKey, signal);
    if (answer === undefined) return undefined;
    const { headers } = answer;
    if (/^true$/i.test(headers["x-ms-meta-hdi_isfolder"] ?? "") || headers["x-ms-resource-type"] === "directory")
      return "directory";
    return {
      objectKey,
      sizeBytes: Number(headers["content-length"]),
      etag: azureEtag(headers["etag"], objectKey),
      modifiedMs: httpDateMs(headers["last-modified"]),
      mark: headers[markHeader],
    };
  }

  isEtag(etag: string): boolean {
    return /^"[!-~]+"$/.test(etag);
  }

  async get(objectKey: string, etag: string, range: string, signal: AbortSignal | undefined): Promise<RangeResponse> {
    const request = { method: "GET", url: this.#urlOf(objectKey), headers: { range, "if-match": etag } };
    return this.#requests.get(objectKey, request, signal);
  }

  etagOf(headers: HttpHeaders): string | undefined {
    return headers["etag"];
  }

  /** Azure only echoes the uploader's `Content-Encoding`; it never compresses. */
  hasStoredEncoding(headers: HttpHeaders): boolean {
    return headers["etag"]?.startsWith("W/") !== true;
  }

  write(objectKey: string, options: WriteOptions): Promise<StoredObject> {
    return this.#upload.write(objectKey, options);
  }

  /** Server-side copy within the account, which may complete asynchronously ("Copy Blob"). `mark` replaces the metadata. */
  async copy(
    source: ListedKey,
    targetKey: string,
    signal: AbortSignal | undefined,
    { ifAbsent, ifEtag, mark }: CopyCondition & { readonly mark?: string } = {},
  ): Promise<void> {
    checkAzureName(targetKey);
    if (this.#settings.encryptionScope !== undefined) {
      const remedy =
        "write the file again, or make the scope the container's default and remove option encryptionScope";
      throw new HeadpondError(
        "unsupported",
        `Azure cannot copy ${source.objectKey} into an encryption scope: ${remedy}`,
      );
    }
    const credentials = await this.#settings.access();
    const from = `${this.#urlOf(source.objectKey)}${credentials.kind === "sas" ? `?${credentials.query}` : ""}`;
    const headers = {
      "x-ms-copy-source": from,
      "x-ms-source-if-match": source.etag ?? "",
      ...(ifAbsent === true ? { "if-none-match": "*" } : {}),
      ...defined({ "if-match": ifEtag, [markHeader]: mark }),
    };
    const request = { method: "PUT", url: this.#urlOf(targetKey), headers };
    let answer: ObjectResponse | undefined = await this.#requests.call(
      "copy",
      source.objectKey,
      () => request,
      signal,
      [201, 202],
    );
    for (let polls = 0; answer?.headers["x-ms-copy-status"] === "pending"; polls++) {
      await this.#clock.sleep(exponentialMs(polls, copyPollMinMs, copyPollMaxMs), signal);
      answer = await this.#find(targetKey, signal);
    }
    const status = answer?.headers["x-ms-copy-status"];
    if (status === "success") return;
    throw new HeadpondError(
      "under-store",
      `copying ${source.objectKey} to ${targetKey} ended as ${status ?? "nothing"}`,
    );
  }

  staging(rootKey: (name: string) => string): ProtocolStaging {
    const mayCopy = this.#settings.encryptionScope === undefined;
    return blockStaging({ blobs: this, upload: this.#upload, copying: copyStaging(this, rootKey), mayCopy });
  }

  async remove(objectKey: string, signal: AbortSignal | undefined, etag?: string): Promise<void> {
    const condition = etag === undefined ? {} : { "if-match": etag };
    try {
      await this.#delete(objectKey, { "x-ms-delete-snapshots": "include", ...condition }, signal);
    } catch (error) {
      if (!isHeadpondError(error, "version-mismatch")) throw error;
      const code = azureCodeOf(error);
      // A lease on the blob is refused with the same status.
      if (code !== "ConditionNotMet")
        throw new HeadpondError("denied", `${objectKey} may not be deleted: ${String(code)}`, { cause: error });
    }
  }

  /** Writes the marker that Hadoop and Azure's tools use. In a hierarchical namespace it creates a real directory. */
  async makeDirectory(directory: string, signal: AbortSignal | undefined): Promise<void> {
    const objectKey = directory.slice(0, -1);
    checkAzureName(objectKey);
    const headers = { "x-ms-blob-type": "BlockBlob", "x-ms-meta-hdi_isfolder": "true", "if-none-match": "*" };
    const request = { method: "PUT", url: this.#urlOf(objectKey), headers, body: new Uint8Array() };
    // 409 and 412 mean that it exists, from an earlier attempt or another client.
    await this.#requests.call("put", objectKey, () => request, signal, [201, 409, 412]);
  }

  async removeDirectory(directory: string, signal: AbortSignal | undefined): Promise<boolean> {
    const objectKey = directory.slice(0, -1);
    try {
      if ((await this.head(objectKey, signal)) === "directory") await this.#deleteMarker(objectKey, signal);
      // rclone's marker has a trailing slash, which a hierarchical namespace rejects.
      await this.#deleteMarker(directory, signal).catch((error: unknown) => {
        if (azureCodeOf(error) !== "InvalidUri") throw error;
      });
      return true;
    } catch (error) {
      if (isHeadpondError(error, "not-empty")) return false;
      throw error;
    }
  }

  close(): Promise<void> {
    return this.#requests.close();
  }

  /** Directories of a hierarchical namespace reject the snapshot header, so it is sent only if there are snapshots. */
  async #deleteMarker(objectKey: string, signal: AbortSignal | undefined): Promise<void> {
    try {
      await this.#delete(objectKey, {}, signal);
    } catch (error) {
      if (azureCodeOf(error) !== "SnapshotsPresent") throw error;
      await this.remove(objectKey, signal);
    }
  }

  async #delete(
    objectKey: string,
    headers: Readonly<Record<string, string>>,
    signal: AbortSignal | undefined,
  ): Promise<void> {
    const request = { method: "DELETE", url: this.#urlOf(objectKey), headers };
    try {
      await this.#requests.call("delete", objectKey, () => request, signal, [202]);
    } catch (error) {
      if (!isAbsence(error)) throw error;
    }
  }

  /** `holdsSlot`: the caller holds a slot of the gate, so waiting for a second one could deadlock. */
  async #find(
    objectKey: string,
    signal: AbortSignal | undefined,
    holdsSlot = false,
  ): Promise<ObjectResponse | undefined> {
    const request = { method: "HEAD", url: this.#urlOf(objectKey) };
    try {
      if (holdsSlot) return await this.#requests.once(objectKey, request, signal, [200]);
      return await this.#requests.call("head", objectKey, () => request, signal);
    } catch (error) {
      if (isAbsence(error)) return undefined;
      throw error;
    }
  }

  get #containerUrl(): string {
    return `${this.#settings.endpoint}/${encodeURIComponent(this.#settings.container)}`;
  }

  #urlOf(objectKey: string): string {
    return `${this.#containerUrl}/${objectKey.split("/").map(encodeURIComponent).join("/")}`;
  }
}

/** Request authentication and error translation for a container. */
export function azureRequestHooks(
  { container, access, encryptionScope }: AzureSettings,
  clock: Clock,
): Pick<ObjectRequestsDependencies, "authenticate" | "error"> {
  let credentials: AzureCredentials | undefined;
  return {
    authenticate: async (request) => {
      credentials = await access();
      const scope = defined({ "x-ms-encryption-scope": request.method === "PUT" ? encryptionScope : undefined });
      return authenticateToAzure({ ...request, headers: { ...request.headers, ...scope } }, credentials, clock);
    },
    error: (answer: ObjectResponse, key: string, sent: ObjectRequest): HeadpondError => {
      const what = `container ${container}${key === "" ? "" : `, blob ${JSON.stringify(key)}`}`;
      const ours = azureError(answer, what, clock);
      const token = sent.headers?.["authorization"]?.slice("Bearer ".length) ?? "";
      if (answer.status !== 401 || credentials?.kind !== "tokens" || !credentials.tokens.renew(token)) return ours;
      return new HeadpondError("under-store", ours.message, { cause: ours });
    },
  };
}

/** The container exists but the blob does not. */
function isAbsence(error: unknown): boolean {
  return isHeadpondError(error, "not-found") && error.details?.["azureCode"] !== "ContainerNotFound";
}
