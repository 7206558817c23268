/**
 * A web server as a read-only under store. Directories are URLs with a trailing slash, and can be listed if the server
 * generates indexes. The etag is the strong ETag, or else Last-Modified (one-second resolution) and size. A few
 * redirects are followed; credentials are never sent to another origin.
 */

import { compareCodePoints } from "../../base/compare.ts";
import { HeadpondError, isHeadpondError } from "../../base/errors.ts";
import { MiB } from "../../base/units.ts";
import type { Clock } from "../../io/clock.ts";
import type { HttpClient } from "../../io/http/client.ts";
import type { HttpClientResponse } from "../../io/http/client-response.ts";
import type { Logger } from "../../io/logger.ts";
import type { UnderStoreMetrics } from "../metrics.ts";
import { ReadOnlyStore } from "../read-only.ts";
import type { RequestGate } from "../requests/gate.ts";
import {
  acceptedCoding,
  contentCoding,
  httpDateMs,
  parseContentRange,
  retryAfterMs,
  timeEtag,
} from "../requests/http-headers.ts";
import { type HttpHeaders, readRange, requested } from "../requests/range-reader.ts";
import {
  type CallOptions,
  checkFileKey,
  checkKey,
  isValidName,
  type ListEntry,
  type ListOptions,
  type ListPage,
  type ObjectInfo,
  pageLimit,
  type ReadOptions,
  type UnderStore,
  type UnderStoreTraits,
  unwrapCaller,
} from "../under-store.ts";
import { advice, type IndexEntry, parseIndex } from "./http-index.ts";

export type HttpUnderStoreDependencies = {
  /** Without query, fragment and credentials; ends with a slash. */
  readonly base: URL;
  /** Returns the current value of the Authorization header, if there is one. */
  readonly authorization?: () => Promise<string | undefined>;
  readonly gate: RequestGate;
  /** Closed with the store. */
  readonly http: HttpClient;
  readonly clock: Clock;
  readonly logger: Logger;
  readonly metrics: UnderStoreMetrics;
  readonly requestTimeoutMs: number;
};

type Answer = { readonly response: HttpClientResponse; readonly url: URL };

const redirectsMax = 5;
const indexBytesMax = 32 * MiB;
/** Concurrent HEAD requests per listing page. */
const headsActiveMax = 16;

export class HttpUnderStore extends ReadOnlyStore implements UnderStore {
  readonly uri: string;
  readonly traits: UnderStoreTraits;
  readonly #deps: HttpUnderStoreDependencies;

  constructor(dependencies: HttpUnderStoreDependencies) {
    super(`${dependencies.base.href} is a web server: nothing can be written there`);
    this.#deps = dependencies;
    this.uri = dependencies.base.href;
    this.traits = {
      writable: false,
      rename: "none",
      listsAllMetadata: true,
      streamsRanges: true,
      mayAnswerAnyKey: true,
      silenceMsMax: dependencies.requestTimeoutMs,
    };
  }

  async list(directoryKey: string, { continuation, limit, signal }: ListOptions = {}): Promise<ListPage> {
    checkKey(directoryKey);
    const { entries, impossible } = await this.#index(directoryKey, signal);
    // Indexes are not paginated, so each page is cut from a fresh copy of the whole index.
    const start = continuation === undefined ? 0 : entries.findIndex((entry) => isBehind(entry, continuation));
    const rest = start === -1 ? [] : entries.slice(start);
    const page = rest.slice(0, pageLimit(limit));
    const found: ListEntry[] = [];
    let skipped = continuation === undefined ? impossible : 0;
    for (let at = 0; at < page.length; at += headsActiveMax) {
      const batch = page
        .slice(at, at + headsActiveMax)
        .map((entry) => this.#describeEntry(directoryKey, entry, signal));
      for (const entry of await Promise.all(batch)) {
        if (entry === "skipped") skipped++;
        else if (entry !== undefined) found.push(entry);
      }
    }
    if (skipped > 0) this.#deps.metrics.skippedNames(skipped, { store: this.uri });
    const last = page.at(-1);
    return {
      entries: found,
      skipped,
      ...(rest.length > page.length && last !== undefined ? { next: orderKey(last) } : {}),
    };
  }

  async head(key: string, { signal }: CallOptions = {}): Promise<ListEntry | undefined> {
    checkKey(key);
    if (key === "") {
      // The root exists if the server responds, even if it cannot be listed.
      await this.#request("HEAD", this.#urlOf("", true), {}, signal).then(({ response }) => response.destroy());
      return { kind: "directory", key };
    }
    const facts = await this.#facts(key, signal);
    if (facts === "directory") return { kind: "directory", key };
    if (facts !== undefined) return { kind: "file", info: facts };
    // Some servers have an index at `key/` without redirecting to it.
    const url = this.#urlOf(key, true);
    let { response } = await this.#request("HEAD", url, {}, signal);
    response.destroy();
    if (isHeadRefused(response.status)) ({ response } = await this.#request("GET", url, {}, signal));
    response.destroy();
    return response.status >= 200 && response.status < 300 ? { kind: "directory", key } : undefined;
  }

  async read(key: string, options: ReadOptions): Promise<void> {
    checkFileKey(key);
    try {
      if (options.length === 0) await this.#checkEtag(key, options);
      else {
        await readRange(options, {
          gate: this.#deps.gate,
          name: this.#urlOf(key).href,
          get: async (range, signal) => {
            const strong = /^"[^"]*"/.exec(options.etag)?.[0];
            const condition = strong === undefined ? {} : { "if-match": strong };
            return (await this.#send("GET", this.#urlOf(key), { range, ...condition }, signal)).response;
          },
          etagOf: contentEtag,
          hasStoredEncoding: (headers) => options.etag.endsWith(codingSuffix(headers)),
          error: (status, headers) => this.#error(key, status, headers),
          count: (bytes) => this.#deps.metrics.readBytes(bytes, { store: this.uri }),
        });
      }
    } catch (error) {
      throw unwrapCaller(error);
    }
  }

  async close(): Promise<void> {
    this.#deps.gate.close();
    await this.#deps.http.close();
  }

  async #index(
    directoryKey: string,
    signal: AbortSignal | undefined,
  ): Promise<{ readonly entries: readonly IndexEntry[]; readonly impossible: number }> {
    const url = this.#urlOf(directoryKey, true);
    return this.#deps.gate.run("list", signal, async () => {
      const { response, url: answered } = await this.#send(
        "GET",
        url,
        { accept: "application/json, text/html" },
        signal,
      );
      try {
        if (response.status === 403 || response.status === 405) {
          throw new HeadpondError("unsupported", `${url.href} cannot be listed (${response.status}): ${advice}`);
        }
        if (response.status !== 200) throw this.#error(directoryKey, response.status, response.headers);
        const body = await requested(() => response.text(indexBytesMax));
        const all = parseIndex(answered.href, response.headers["content-type"] ?? "", body);
        const entries = all.filter(({ name }) => isValidName(name));
        entries.sort((a, b) => compareCodePoints(orderKey(a), orderKey(b)));
        return { entries, impossible: all.length - entries.length };
      } finally {
        response.destroy();
      }
    });
  }

  async #describeEntry(
    directoryKey: string,
    { kind, name }: IndexEntry,
    signal: AbortSignal | undefined,
  ): Promise<ListEntry | "skipped" | undefined> {
    const key = directoryKey === "" ? name : `${directoryKey}/${name}`;
    if (kind === "directory") return { kind, key };
    try {
      const facts = await this.#facts(key, signal);
      if (facts === "directory") return { kind: "directory", key };
      return facts === undefined ? undefined : { kind: "file", info: facts };
    } catch (error) {
      if (!isHeadpondError(error, "denied", "unsupported")) throw error;
      this.#deps.logger.warn("under store: skipped a name", { uri: this.uri, objectKey: key, why: error.message });
      return "skipped";
    }
  }

  /** Gets a file's size and etag. Requests the first byte if the server does not support HEAD. */
  async #facts(key: string, signal: AbortSignal | undefined): Promise<ObjectInfo | "directory" | undefined> {
    const url = this.#urlOf(key);
    let { response, url: answered } = await this.#request("HEAD", url, {}, signal);
    response.destroy();
    if (answered.pathname === `${url.pathname}/`) return "directory";
    let sizeBytes = response.lengthBytes;
    if (isHeadRefused(response.status) || (response.status === 200 && sizeBytes === undefined)) {
      ({ response, url: answered } = await this.#request("GET", url, { range: "bytes=0-0" }, signal));
      response.destroy();
      if (answered.pathname === `${url.pathname}/`) return "directory";
      sizeBytes = parseContentRange(response.headers["content-range"])?.totalBytes;
      if (response.status === 200) sizeBytes = response.lengthBytes;
      // An empty file has no first byte; the 416 response gives the size.
      if (response.status === 416)
        sizeBytes = Number(/^bytes \*\/(\d+)$/.exec(response.headers["content-range"] ?? "")?.[1]);
    }
    const { status, headers } = response;
    if (status === 404 || status === 410) return undefined;
    if (status !== 200 && status !== 206 && status !== 416) throw this.#error(key, status, headers);
    if (sizeBytes === undefined || Number.isNaN(sizeBytes)) {
      throw new HeadpondError("unsupported", `${url.href}: the server does not report its size`);
    }
    const etag = contentEtag(headers, sizeBytes);
    if (etag === undefined) {
      throw new HeadpondError(
        "unsupported",
        `${url.href} has neither ETag nor Last-Modified, so changes cannot be detected`,
      );
    }
    return { key, sizeBytes, etag, modifiedMs: httpDateMs(headers["last-modified"]) };
  }

  async #checkEtag(key: string, { etag, signal }: ReadOptions): Promise<void> {
    const facts = await this.#facts(key, signal);
    if (facts === undefined) throw new HeadpondError("not-found", `${this.#urlOf(key).href} does not exist`);
    if (facts === "directory") throw new HeadpondError("is-a-directory", `${this.#urlOf(key).href} is a directory`);
    if (facts.etag !== etag) throw new HeadpondError("version-mismatch", `${key} is ${facts.etag}, not ${etag}`);
  }

  /** Sends a request, with retries after throttling and server errors. */
  async #request(method: string, url: URL, headers: HttpHeaders, signal: AbortSignal | undefined): Promise<Answer> {
    return this.#deps.gate.run(method === "HEAD" ? "head" : "read", signal, async () => {
      const answer = await this.#send(method, url, headers, signal);
      const { status } = answer.response;
      if (status < 500 && status !== 429 && status !== 408) return answer;
      if (status === 501) return answer;
      answer.response.destroy();
      throw this.#error(url.pathname, status, answer.response.headers);
    });
  }

  async #send(method: string, url: URL, headers: HttpHeaders, signal: AbortSignal | undefined): Promise<Answer> {
    const { base, http, requestTimeoutMs } = this.#deps;
    let target = url;
    for (let redirects = 0; ; redirects++) {
      const isOwn = target.origin === base.origin;
      const secret = isOwn ? await this.#deps.authorization?.() : undefined;
      const authorization: HttpHeaders = secret === undefined ? {} : { authorization: secret };
      const response = await requested(() =>
        http.request({
          method,
          url: target,
          headers: {
            "accept-encoding": acceptedCoding(target.hostname),
            "user-agent": "headpond",
            ...authorization,
            ...headers,
          },
          idleTimeoutMs: requestTimeoutMs,
          signal,
        }),
      );
      const location = response.headers["location"];
      if (![301, 302, 303, 307, 308].includes(response.status) || location === undefined)
        return { response, url: target };
      response.destroy();
      const next = new URL(location, target);
      // A redirect to the same path with a slash identifies a directory.
      if (next.pathname === `${url.pathname}/`) return { response, url: next };
      if (redirects === redirectsMax)
        throw new HeadpondError("under-store", `${url.href}: too many redirects`, { retryable: false });
      target = next;
    }
  }

  #urlOf(key: string, isDirectory = false): URL {
    const path = key.split("/").map(encodeURIComponent).join("/");
    return new URL(this.#deps.base.href + path + (isDirectory && key !== "" ? "/" : ""));
  }

  #error(key: string, status: number, headers: HttpHeaders): HeadpondError {
    const what = `${key || "/"} at ${this.uri}`;
    if (status === 404 || status === 410) return new HeadpondError("not-found", `${what} does not exist`);
    if (status === 412) return new HeadpondError("version-mismatch", `${what}: the content has changed`);
    if (status === 416) return new HeadpondError("invalid", `${what}: the range is past the end`);
    if (status === 401 || status === 403 || status === 407) {
      return new HeadpondError("denied", `${what}: access denied (${status}): check option authorization`);
    }
    if (status === 429 || status === 503) {
      const pauseMs = retryAfterMs(headers, this.#deps.clock.wallMs());
      return new HeadpondError("overloaded", `${what}: the server asks for fewer requests (${status})`, {
        ...(pauseMs === undefined ? {} : { details: { retryAfterMs: pauseMs } }),
      });
    }
    if (status >= 300 && status < 400) return new HeadpondError("is-a-directory", `${what} is not a file (${status})`);
    return new HeadpondError("under-store", `${what}: the server answers ${status}`, {
      retryable: status === 408 || (status >= 500 && status !== 501),
    });
  }
}

/** Whether the status may reject the HEAD method rather than the file. */
function isHeadRefused(status: number): boolean {
  return status === 400 || status === 403 || status === 405 || status === 501;
}

/** A weak ETag may cover several contents, so time and size are used instead. */
function contentEtag(headers: HttpHeaders, totalBytes: number | undefined): string | undefined {
  const etag = headers["etag"];
  if (etag?.startsWith('"')) return etag + codingSuffix(headers);
  const modified = headers["last-modified"];
  if (modified === undefined || totalBytes === undefined) return undefined;
  return timeEtag(httpDateMs(modified), totalBytes) + codingSuffix(headers);
}

/**
 * A file that is stored encoded (`model.tar.gz` on Apache) is served that way regardless of `Accept-Encoding`. The
 * encoding is part of the etag: a server that answers HEAD for the plain file and GET with an encoded one would
 * otherwise return a different size under the same ETag.
 */
function codingSuffix(headers: HttpHeaders): string {
  const coding = contentCoding(headers);
  return coding === "" ? "" : `;${coding}`;
}

function orderKey({ kind, name }: IndexEntry): string {
  return kind === "directory" ? `${name}/` : name;
}

function isBehind(entry: IndexEntry, continuation: string): boolean {
  return compareCodePoints(orderKey(entry), continuation) > 0;
}
