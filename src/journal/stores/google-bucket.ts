/**
 * A Google Cloud Storage bucket as a journal's shared store, through the JSON API. Creates require generation 0 (no
 * such object). Large objects also use a single request, so that the condition is evaluated when the upload completes.
 * Resumable uploads are not used. Google's library does only the authentication (under-store/google/token.ts).
 */

import { HeadpondError } from "../../base/errors.ts";
import type { Clock } from "../../io/clock.ts";
import type { HttpClientResponse } from "../../io/http/client-response.ts";
import { googleError, googleFailure } from "../../under-store/google/errors.ts";
import { multipart } from "../../under-store/google/multipart.ts";
import type { AccessTokens } from "../../under-store/object/access-tokens.ts";
import { Bucket, type BucketContent, type BucketObject, type BucketProtocol } from "./bucket.ts";
import {
  type BucketCall,
  type BucketDependencies,
  BucketRequests,
  type BucketSettings,
  type PreparedRequest,
} from "./bucket-requests.ts";
import type { SharedObject } from "./shared-store.ts";

export type GoogleBucketSettings = BucketSettings & {
  readonly bucket: string;
  /** Without surrounding slashes; `""` for the whole bucket. */
  readonly prefix: string;
  /** `https://host[:port]`. */
  readonly endpoint: string;
  /** Absent: requests carry none. */
  readonly tokens?: AccessTokens;
};

const listPageMax = 1000;
const answerBytesMax = 4 * 1024 * 1024;
const errorBodyBytesMax = 16 * 1024;

export class SharedGoogleBucket extends Bucket {
  constructor(dependencies: BucketDependencies<GoogleBucketSettings>) {
    const { settings, disk, clock } = dependencies;
    const { bucket, prefix } = settings;
    const requests = new BucketRequests(`gs://${bucket}${prefix === "" ? "" : `/${prefix}`}`, dependencies);
    super({ disk, requests, protocol: new GoogleProtocol(settings, clock, requests) });
  }
}

class GoogleProtocol implements BucketProtocol {
  readonly condition = "ifGenerationMatch=0";
  readonly #settings: GoogleBucketSettings;
  readonly #clock: Clock;
  readonly #requests: BucketRequests;
  /** The token of the latest request. */
  #token: string | undefined;

  constructor(settings: GoogleBucketSettings, clock: Clock, requests: BucketRequests) {
    this.#settings = settings;
    this.#clock = clock;
    this.#requests = requests;
  }

  create(name: string, bytes: Uint8Array, call: BucketCall): Promise<"created" | "exists"> {
    return this.upload(name, contentOf(bytes), call);
  }

  upload(name: string, content: BucketContent, call: BucketCall): Promise<"created" | "exists"> {
    const url = `${this.#settings.endpoint}/upload/storage/v1/b/${this.#settings.bucket}/o?uploadType=multipart&ifGenerationMatch=0&fields=generation`;
    // A proxy must not cache the response.
    const about = JSON.stringify({ name: this.#keyOf(name), cacheControl: "no-store" });
    const answer = async (response: HttpClientResponse): Promise<"created" | "exists"> => {
      const body = await response.text(errorBodyBytesMax);
      if (response.status === 200) return "created";
      if (response.status === 412) return "exists";
      // The error may come from a proxy after the store has written the object.
      if (response.status >= 500) call.mayHaveHappened = true;
      throw this.#failed(response, body, name);
    };
    return this.#request("create", name, call, "POST", url, answer, () => multipart(about, content));
  }

  /** `undefined` if the store itself reports that the object does not exist. */
  find(name: string, call: BucketCall): Promise<BucketObject | undefined> {
    const url = `${this.#urlOf(name)}?fields=size,generation`;
    return this.#request("head", name, call, "GET", url, async (response) => {
      const body = await response.text(errorBodyBytesMax);
      if (response.status === 200) {
        const { size, generation } = JSON.parse(body) as { readonly size: string; readonly generation: string };
        return { sizeBytes: Number(size), version: generation };
      }
      if (googleFailure(response.status, body).isAbsentObject) return undefined;
      throw this.#failed(response, body, name);
    });
  }

  async read(name: string, call: BucketCall): Promise<Uint8Array | undefined> {
    const url = `${this.#urlOf(name)}?alt=media`;
    const found = await this.#request("read", name, call, "GET", url, async (response) => {
      if (response.status === 200) return this.#requests.bytesOf(response, name);
      const body = await response.text(errorBodyBytesMax);
      // The store's own error format for media downloads.
      if (response.status === 404 && body.startsWith("No such object")) return "absent";
      if (response.status === 404) return "unclear";
      throw this.#failed(response, body, name);
    });
    if (found === "absent") return undefined;
    if (found !== "unclear") return found;
    // A 404 from anything but the store, such as a proxy, proves nothing.
    if ((await this.find(name, call)) === undefined) return undefined;
    throw new HeadpondError("under-store", `${this.#requests.uri}: the store returned 404 although ${name} exists`);
  }

  async list(directory: string, after: string, limit: number, call: BucketCall): Promise<readonly SharedObject[]> {
    const skipped = this.#keyOf("x").length - 1;
    const found: SharedObject[] = [];
    for (let pageToken: string | undefined = ""; found.length < limit && pageToken !== undefined;) {
      const query: URLSearchParams = new URLSearchParams({
        prefix: `${this.#keyOf(directory)}${directory === "" ? "" : "/"}`,
        delimiter: "/",
        // The listing includes the start name itself.
        maxResults: String(Math.min(listPageMax, limit - found.length + 1)),
        fields: "items(name,size),nextPageToken",
        ...(after === "" ? {} : { startOffset: this.#keyOf(after) }),
        ...(pageToken === "" ? {} : { pageToken }),
      });
      const url = `${this.#objectsUrl}?${query}`;
      const page: Page = await this.#request("list", directory, call, "GET", url, async (response) => {
        const body = await response.text(answerBytesMax);
        if (response.status !== 200) throw this.#failed(response, body, directory);
        return JSON.parse(body) as Page;
      });
      for (const { name: key, size } of page.items ?? []) {
        const name = key.slice(skipped);
        const isWanted = name > after && !name.endsWith("/") && found.length < limit;
        if (isWanted) found.push({ name, sizeBytes: Number(size) });
      }
      pageToken = page.nextPageToken;
    }
    return found;
  }

  remove(name: string, call: BucketCall): Promise<void> {
    return this.#request("remove", name, call, "DELETE", this.#urlOf(name), async (response) => {
      const body = await response.text(errorBodyBytesMax);
      if (response.status === 200 || response.status === 204) return;
      if (!googleFailure(response.status, body).isAbsentObject) throw this.#failed(response, body, name);
    });
  }

  async getRange(name: string, version: string, range: string, signal: AbortSignal): Promise<HttpClientResponse> {
    const url = `${this.#urlOf(name)}?alt=media&generation=${version}`;
    const headers = { ...(await this.#authorization()), range };
    const idleTimeoutMs = this.#settings.requestTimeoutMs;
    return this.#requests.http.request({ url, headers, method: "GET", idleTimeoutMs, signal });
  }

  versionOf(headers: HttpClientResponse["headers"]): string | undefined {
    return headers["x-goog-generation"];
  }

  error(status: number, headers: HttpClientResponse["headers"], body: string, name: string): HeadpondError {
    const what = `bucket ${this.#settings.bucket}, object ${JSON.stringify(this.#keyOf(name))}`;
    const ours = googleError(googleFailure(status, body), headers, what, this.#clock);
    const { tokens } = this.#settings;
    if (status !== 401 || this.#token === undefined || tokens?.renew(this.#token) !== true) return ours;
    return new HeadpondError("under-store", ours.message, { cause: ours });
  }

  #request<T>(
    operation: string,
    name: string,
    call: BucketCall,
    method: "GET" | "POST" | "DELETE",
    url: string,
    answer: (response: HttpClientResponse) => Promise<T>,
    body?: () => Pick<PreparedRequest, "headers" | "body">,
  ): Promise<T> {
    const prepare = async (): Promise<PreparedRequest> => {
      const authorization = await this.#authorization();
      const made = body?.();
      return { url, ...made, headers: { ...authorization, ...made?.headers } };
    };
    return this.#requests.send({ operation, name, call, method, prepare, answer });
  }

  async #authorization(): Promise<Readonly<Record<string, string>>> {
    this.#token = await this.#settings.tokens?.get();
    return this.#token === undefined ? {} : { authorization: `Bearer ${this.#token}` };
  }

  #failed({ status, headers }: HttpClientResponse, body: string, name: string): HeadpondError {
    return this.error(status, headers, body, name);
  }

  #keyOf(name: string): string {
    const { prefix } = this.#settings;
    return prefix === "" ? name : name === "" ? prefix : `${prefix}/${name}`;
  }

  get #objectsUrl(): string {
    return `${this.#settings.endpoint}/storage/v1/b/${this.#settings.bucket}/o`;
  }

  #urlOf(name: string): string {
    return `${this.#objectsUrl}/${encodeURIComponent(this.#keyOf(name))}`;
  }
}

type Page = {
  readonly items?: readonly { readonly name: string; readonly size: string }[];
  readonly nextPageToken?: string;
};

function contentOf(bytes: Uint8Array): BucketContent {
  async function* chunks(): AsyncGenerator<Uint8Array> {
    yield bytes;
  }
  return { sizeBytes: bytes.length, chunks };
}
