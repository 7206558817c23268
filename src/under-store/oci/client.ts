/**
 * The pull requests of the OCI distribution specification, for one repository. Credentials go only to the registry's
 * own origin. The signed URL that a blob redirects to is reused until it fails, because signers state lifetimes in
 * different ways, and a URL also ends early with the signer's own credentials.
 */

import { BoundedMap } from "../../base/bounded-map.ts";
import { defined } from "../../base/defined.ts";
import { HeadpondError, isHeadpondError } from "../../base/errors.ts";
import { formatBytes, MiB } from "../../base/units.ts";
import { digestHex } from "../../io/hash/hash.ts";
import type { HttpClientResponse } from "../../io/http/client-response.ts";
import type { RequestGate } from "../requests/gate.ts";
import { contentCoding } from "../requests/http-headers.ts";
import { type HttpHeaders, type RangeSource, readRange, requested } from "../requests/range-reader.ts";
import { type ReadOptions, unwrapCaller } from "../under-store.ts";
import { fieldsOf, parseFields, textOf } from "./json.ts";
import { type LoginDependencies, RegistryLogin } from "./login.ts";
import { isDigest } from "./reference.ts";
import {
  type Failure,
  failureOf,
  followRedirects,
  isRefusal,
  isThrottling,
  nextUrl,
  type Reply,
  reasonOf,
  serverError,
} from "./transport.ts";

export type RegistryClientDependencies = LoginDependencies & {
  /** Separate, because an exhausted quota of manifests must not pause downloads. */
  readonly gates: { readonly manifests: RequestGate; readonly blobs: RequestGate };
  readonly countBytes: (bytes: number) => void;
};

/** `digest` is computed from the received bytes. */
export type ManifestDocument = { readonly digest: string; readonly text: string };

type Call = { readonly method: string; readonly headers: HttpHeaders; readonly signal: AbortSignal | undefined };

/** The size that the specification asks registries and clients to support. */
const manifestBytesMax = 4 * MiB;
/** A registry reports a manifest of any other type as missing. */
const manifestTypes = [
  "application/vnd.oci.image.manifest.v1+json",
  "application/vnd.oci.image.index.v1+json",
  "application/vnd.docker.distribution.manifest.v2+json",
  "application/vnd.docker.distribution.manifest.list.v2+json",
].join(", ");
/** Logins per request. The first may return another request's token, which has just expired. */
const loginsMax = 2;
/** The most that ECR allows. A registry may ignore it, and send all tags at once. */
const tagsPerPage = 1000;
const tagPageBytesMax = 64 * MiB;
const tagsMax = 1_000_000;
const signedUrlsMax = 10_000;

export class RegistryClient {
  /** See `UnderStore.responseCount`. */
  responseCount = 0;
  readonly #deps: RegistryClientDependencies;
  readonly #login: RegistryLogin;
  /** By blob digest. */
  readonly #signedUrls = new BoundedMap<string, URL>({ entriesMax: signedUrlsMax });

  constructor(dependencies: RegistryClientDependencies) {
    this.#deps = dependencies;
    this.#login = new RegistryLogin(dependencies);
  }

  /** Uses HEAD, which Docker Hub does not count as a pull. Undefined if the registry does not report the digest. */
  digestOfTag(tag: string, signal: AbortSignal | undefined): Promise<string | undefined> {
    const { base, gates } = this.#deps;
    return gates.manifests.run("head", signal, async () => {
      const call = { method: "HEAD", headers: { accept: manifestTypes }, signal };
      const response = await this.#send(new URL(`manifests/${tag}`, base), call);
      response.destroy();
      const { status, headers } = response;
      if (isThrottling(status)) throw this.#error(`tag ${tag}`, base, { status, headers, body: "" });
      return status === 200 ? headers["docker-content-digest"] : undefined;
    });
  }

  /** `version` is a tag or a digest. */
  manifest(version: string, signal: AbortSignal | undefined): Promise<ManifestDocument> {
    const { base, gates, repository } = this.#deps;
    const subject = `manifest ${version} of ${repository}`;
    return gates.manifests.run("manifest", signal, async () => {
      const first = new URL(`manifests/${version}`, base);
      const { response, url } = await this.#get(first, { accept: manifestTypes }, signal);
      if (response.status !== 200) throw this.#error(subject, url, await failureOf(response));
      const bytes = await requested(() => response.bytes(manifestBytesMax)).catch((error: unknown) => {
        response.destroy();
        if (!isHeadpondError(error, "invalid")) throw error;
        throw new HeadpondError("unsupported", `${subject} is larger than ${formatBytes(manifestBytesMax)}`);
      });
      const digest = `sha256:${digestHex("sha256", bytes)}`;
      if (!isDigest(version) || digest === version) return { digest, text: bytes.toString() };
      throw new HeadpondError("corrupt", `${subject}: ${url.host} sent other content, with the digest ${digest}`);
    });
  }

  /** Yields the repository's tags, page by page. */
  async *tags(signal: AbortSignal | undefined): AsyncGenerator<string[]> {
    const { base, gates, repository } = this.#deps;
    const subject = `tags of ${repository}`;
    const readPage = async (first: URL): Promise<{ readonly tags: string[]; readonly next: URL | undefined }> => {
      const { response, url } = await this.#get(first, {}, signal);
      if (response.status !== 200) throw this.#error(subject, url, await failureOf(response));
      const text = await requested(() => response.text(tagPageBytesMax)).finally(() => response.destroy());
      const { tags } = fieldsOf(parseFields(text));
      // Taking a proxy's error page for an empty list would remove every version.
      if (tags !== null && !Array.isArray(tags))
        throw new HeadpondError("under-store", `${url.host} sent no list of the ${subject}`);
      const link = /<([^<>]*)>\s*;\s*rel="?next\b/i.exec(response.headers["link"] ?? "")?.[1];
      return {
        tags: (tags ?? []).flatMap((tag) => textOf(tag) ?? []),
        next: link === undefined ? undefined : nextUrl(url, link),
      };
    };
    const visited = new Set<string>();
    let url = new URL(`tags/list?n=${tagsPerPage}`, base);
    for (let count = 0; count <= tagsMax && !visited.has(url.href);) {
      visited.add(url.href);
      const { tags, next } = await gates.manifests.run("list", signal, () => readPage(url));
      yield tags;
      if (next === undefined) return;
      count += tags.length || tagsPerPage;
      url = next;
    }
    throw new HeadpondError(
      "unsupported",
      `${base.host} lists more than ${tagsMax} ${subject}, or repeats a page: mount a single tag`,
    );
  }

  /** Reads a range of the blob whose SHA-256 is `options.etag`. `path` is for messages. */
  async readBlob(path: string, options: ReadOptions, acceptWhole?: RangeSource["acceptWhole"]): Promise<void> {
    const { base, gates, repository, countBytes } = this.#deps;
    const name = `${path} of ${repository}`;
    const digest = `sha256:${options.etag}`;
    if (!isDigest(digest)) throw new HeadpondError("version-mismatch", `${name} has no version ${options.etag}`);
    if (options.length === 0) return;
    let source = base;
    await readRange(options, {
      gate: gates.blobs,
      name,
      get: async (range, signal) => {
        const reply = (await this.#getSigned(digest, range, signal)) ?? (await this.#getBlob(digest, range, signal));
        source = reply.url;
        return reply.response;
      },
      // The URL names the content, and blob storage has ETags of its own. Workers verify the file's SHA-256.
      etagOf: () => options.etag,
      hasStoredEncoding: (headers) => contentCoding(headers) === "",
      error: (status, headers, body) => this.#error(name, source, { status, headers, body }),
      count: countBytes,
      ...defined({ acceptWhole }),
    }).catch((error: unknown) => {
      throw unwrapCaller(error);
    });
  }

  async #getBlob(digest: string, range: string, signal: AbortSignal | undefined): Promise<Reply> {
    const first = new URL(`blobs/${digest}`, this.#deps.base);
    const reply = await this.#get(first, { range }, signal);
    if (reply.url !== first && reply.response.status < 300) {
      this.#signedUrls.set(digest, reply.url);
      this.#deps.countRequest("redirect", "ok");
    }
    return reply;
  }

  /** Undefined if the blob has no signed URL that still works. Expiry shows as 400, 401, 403, 404 or 410. */
  async #getSigned(digest: string, range: string, signal: AbortSignal | undefined): Promise<Reply | undefined> {
    const url = this.#signedUrls.get(digest);
    if (url === undefined) return undefined;
    const forget = (): void => {
      if (this.#signedUrls.get(digest) === url) this.#signedUrls.delete(digest);
    };
    const reply = await this.#get(url, { range }, signal).catch((error: unknown) => {
      forget();
      throw error;
    });
    const { status } = reply.response;
    if (status < 300) return reply;
    forget();
    if (isThrottling(status)) return reply;
    reply.response.destroy();
    return undefined;
  }

  #get(first: URL, headers: HttpHeaders, signal: AbortSignal | undefined): Promise<Reply> {
    return followRedirects(first, (url) => this.#send(url, { method: "GET", headers, signal }));
  }

  /** Logs in again after 403 too, which some registries send for an expired password. */
  async #send(url: URL, { method, headers, signal }: Call): Promise<HttpClientResponse> {
    const { base, send } = this.#deps;
    if (url.origin !== base.origin) return send({ method, url, headers, signal });
    for (let logins = 0; ; logins++) {
      const authorization = await this.#login.authorization(signal);
      const response = await send({ method, url, headers: { ...headers, ...defined({ authorization }) }, signal });
      if (response.status < 500) this.responseCount++;
      if (!isRefusal(response.status) || logins === loginsMax) return response;
      // Frees the connection, which the login may need.
      response.destroy();
      this.#login.noteRefusal(authorization, response);
    }
  }

  #error(subject: string, url: URL, failure: Failure): HeadpondError {
    const { base, clock } = this.#deps;
    const { status } = failure;
    if (status === 416) return new HeadpondError("invalid", `${subject}: the range is past the end`);
    if (url.origin !== base.origin && !isThrottling(status)) {
      const remedy =
        status === 401 ? ": credentials follow no redirect, so if that is the registry, mount it directly" : "";
      // Retryable, because the next attempt gets a new URL.
      return new HeadpondError(
        "under-store",
        `${subject}: ${base.host} redirects to ${url.host}, which responds with ${status}${remedy}`,
      );
    }
    if (isRefusal(status)) return this.#login.denial(url.host, reasonOf(failure));
    if (status === 404) return new HeadpondError("not-found", `${url.host} has no ${subject} (${reasonOf(failure)})`);
    return serverError(`${subject}: ${url.host}`, failure, clock.wallMs());
  }
}
