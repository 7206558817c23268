/**
 * The Hugging Face mirror. Stock clients with `HF_ENDPOINT` set to it see the cluster's models as repositories, and all
 * other repositories as on the Hub. The protocol was captured from the clients (docs/reference/hub-api.md).
 *
 * No response mentions Xet, which would make clients bypass the mirror. A busy mirror returns 429 with `Retry-After` to
 * downloads. Every response comes in bounded time. Listings are not paginated by default, because a client behind a
 * proxy may not be able to use a next-page URL. Uploads and accounts are not supported.
 */

import { toHeadpondError } from "../../base/errors.ts";
import type { HeadpondClient } from "../../client/connect.ts";
import type { Clock } from "../../io/clock.ts";
import type { HttpRequest } from "../../io/http/request.ts";
import type { HttpHeaders, HttpResponse } from "../../io/http/response.ts";
import { parseAuthorization } from "../../io/http/shown-tokens.ts";
import type { Logger } from "../../io/logger.ts";
import type { FileSender } from "../../io/sendfile/file-sender.ts";
import { AbortedDownloads } from "../aborted-downloads.ts";
import type { GatewayCallers } from "../gateway-callers.ts";
import { publicAddress } from "../public-address.ts";
import { encodePath } from "../request-path.ts";
import { HubCallers } from "./callers.ts";
import type { HubEntry } from "./commit.ts";
import {
  agentHarnessesDocument,
  commitsDocument,
  refsDocument,
  repositoryDocument,
  summaryDocument,
  treeEntry,
  whoamiDocument,
} from "./documents.ts";
import { entryNotFound, HubError, sendHubError } from "./error.ts";
import { ggufManifest, ggufNames } from "./gguf-manifest.ts";
import { HubOrigin, type HubOriginSettings } from "./origin.ts";
import { HubRepositories, type HubRepositoriesLimits, type HubRoots, type MirrorCaller } from "./repositories.ts";
import { resolveFile } from "./resolve.ts";
import { type HubRoute, parseHubRoute, type RepositoryKind } from "./routes.ts";

export type HuggingFaceLimits = HubRepositoriesLimits & {
  /** Timeout of master requests that have to query the Hub. */
  readonly originTimeoutMs: number;
  readonly firstBytesMs: number;
  /** Maximum tree entries or repositories per response. */
  readonly pageEntriesMax: number;
  /** Maximum paths per `paths-info` request. */
  readonly pathsMax: number;
};

const firstBytesMsDefault = 8000;
/** Clients time out a HEAD after ten seconds. */
const originTimeoutDefault = 8000;
const pageEntriesDefault = 1_000_000;
const pathsMaxDefault = 10_000;
/** A `limit` this large is a page size, and the client would follow `Link`. Sending everything avoids the link. */
const limitOfPages = 500;
/** Entries per write. Other requests run between writes. */
const entriesPerWrite = 2000;
/** Maximum file names in a not-found message. */
const namesInErrorMax = 20;

/**
 * Any origin is safe: the mirror is read-only and browsers attach no token automatically, so a page can read only
 * public data or what its own token allows.
 */
const crossOrigin = {
  "access-control-allow-origin": "*",
  "access-control-expose-headers": [
    ...["accept-ranges", "content-disposition", "content-length", "content-range", "etag", "last-modified", "link"],
    ...["retry-after", "x-error-code", "x-error-message", "x-linked-etag", "x-linked-size", "x-repo-commit"],
  ].join(", "),
};

type HuggingFaceGatewayDependencies = {
  readonly client: HeadpondClient;
  readonly callers: GatewayCallers;
  readonly clock: Clock;
  readonly logger: Logger;
  readonly roots?: Partial<HubRoots>;
  /** If absent, nothing is fetched from the Hub. */
  readonly origin?: HubOriginSettings | undefined;
  /** Sends locally cached data with `sendfile`. */
  readonly sender?: FileSender | undefined;
  readonly limits?: Partial<HuggingFaceLimits>;
};

export class HuggingFaceGateway {
  readonly #client: HeadpondClient;
  readonly #deps: HuggingFaceGatewayDependencies;
  readonly #repositories: HubRepositories;
  readonly #refused: AbortedDownloads;
  readonly #limits: Pick<HuggingFaceLimits, "firstBytesMs" | "pageEntriesMax" | "pathsMax">;

  constructor(parts: HuggingFaceGatewayDependencies) {
    const { client, roots, limits } = parts;
    this.#client = client;
    this.#deps = parts;
    this.#refused = new AbortedDownloads(parts.clock);
    const timeoutMs = limits?.originTimeoutMs ?? originTimeoutDefault;
    const { clock, origin: settings } = parts;
    const origin =
      settings === undefined ? undefined : new HubOrigin({ client, settings, timeoutMs, logger: parts.logger });
    this.#repositories = new HubRepositories({
      client,
      origin,
      callers: new HubCallers({ client, clock, timeoutMs }),
      ...(roots === undefined ? {} : { roots }),
      ...(limits === undefined ? {} : { limits }),
    });
    this.#limits = {
      firstBytesMs: limits?.firstBytesMs ?? firstBytesMsDefault,
      pageEntriesMax: limits?.pageEntriesMax ?? pageEntriesDefault,
      pathsMax: limits?.pathsMax ?? pathsMaxDefault,
    };
  }

  readonly handle = async (request: HttpRequest, response: HttpResponse): Promise<void> => {
    let forBytes = false;
    response.set(crossOrigin);
    try {
      if (request.method === "OPTIONS") return preflight(request, response);
      const route = parseHubRoute(request.path);
      forBytes = route.kind === "resolve" && request.method === "GET";
      await this.#respond(route, request, response);
    } catch (thrown) {
      if (response.headSent) throw thrown;
      const error = thrown instanceof HubError ? thrown : toHeadpondError(thrown);
      if (!(error instanceof HubError) && error.code === "internal") {
        this.#deps.logger.error("a request to the Hub mirror failed", { target: request.target, error: thrown });
      }
      sendHubError(response, error, forBytes);
    }
  };

  async #respond(route: HubRoute, request: HttpRequest, response: HttpResponse): Promise<void> {
    const isRead = request.method === "GET" || request.method === "HEAD";
    if (!isRead && !(route.kind === "paths-info" && request.method === "POST")) {
      throw new HubError(405, `${request.method} ${request.path} is not served: the mirror is read only`);
    }
    if (route.kind === "agent-harnesses") return response.json(200, agentHarnessesDocument);
    const caller = await this.#callerOf(request);
    if (request.read !== undefined && "repository" in route)
      request.read.path = this.#repositories.directory(route.repository);
    switch (route.kind) {
      case "whoami":
        if (request.headers["authorization"] === undefined) throw new HubError(401, "Invalid username or password.");
        return response.json(200, whoamiDocument(caller.identity.accountName));
      case "repositories":
        return this.#listRepositories(route.of, caller, request, response);
      case "info": {
        const commit = await this.#repositories.commit(route.repository, route.revision, caller);
        const blobs = isTrue(request.query.get("blobs"));
        const notes = await this.#repositories.notes(route.repository, commit, caller);
        return response.json(200, repositoryDocument(route.repository, commit, { blobs, notes }));
      }
      case "refs": {
        const { repository } = route;
        const commit = await this.#repositories.commit(repository, "main", caller);
        const [tags, branches, ofHub] = await Promise.all([
          this.#repositories.tags(repository),
          this.#repositories.branches(repository, commit),
          this.#repositories.hubRefs(repository, commit, caller),
        ]);
        return response.json(200, refsDocument(commit, { tags, branches, ofHub }));
      }
      case "commits":
        return response.json(
          200,
          commitsDocument(await this.#repositories.commit(route.repository, route.revision, caller)),
        );
      case "auth-check":
        await this.#repositories.commit(route.repository, "main", { ...caller, to: "bytes" });
        return response.json(200, {});
      case "manifest":
        return this.#manifest(route, caller, request, response);
      case "tree":
        return this.#tree(route, caller, request, response);
      case "paths-info":
        return this.#pathsInfo(route, caller, request, response);
      case "resolve": {
        const parts = {
          client: this.#client,
          repositories: this.#repositories,
          caller,
          clock: this.#deps.clock,
          refused: this.#refused,
          firstBytesMs: this.#limits.firstBytesMs,
          sender: this.#deps.sender,
        };
        return resolveFile(parts, route, request, response);
      }
      case "unknown":
        throw new HubError(404, `${request.path} is not served by this mirror`);
    }
  }

  /** Identifies the caller for metadata access. Downloads are authorized separately (resolve.ts). */
  async #callerOf(request: HttpRequest): Promise<MirrorCaller> {
    const { own, hub } = parseAuthorization(request.headers);
    const identity = await this.#deps.callers.find(own === undefined ? {} : { token: own });
    identity.enter(request);
    return { identity, token: hub, to: "names" };
  }

  async #tree(
    route: Extract<HubRoute, { kind: "tree" }>,
    caller: MirrorCaller,
    request: HttpRequest,
    response: HttpResponse,
  ): Promise<void> {
    const { query } = request;
    const commit = await this.#repositories.commit(route.repository, route.revision, caller);
    const entries = commit.list(route.path, isTrue(query.get("recursive")));
    if (entries === undefined) throw entryNotFound(route.repository.name, route.path, commit.commit);
    const limit = this.#pageLimit(request);
    const start = Number(query.get("cursor") ?? 0);
    if (!Number.isSafeInteger(start) || start < 0)
      throw new HubError(400, `cursor ${query.get("cursor")} is not valid`);
    const page = entries.slice(start, start + limit);
    const expand = isTrue(query.get("expand"));
    // Link to the commit, not the branch, so that all pages of a listing belong to one commit.
    const api = `/api/${route.repository.kind}s/${route.repository.name}/tree/${commit.commit}`;
    const path = route.path === "" ? api : `${api}/${route.path}`;
    const more = start + limit < entries.length ? { link: nextLink(request, path, start + limit) } : {};
    const headers = { "x-repo-commit": commit.commit, ...more };
    await sendList(request, response, headers, page, (entry) => treeEntry(entry, commit, expand));
  }

  async #manifest(
    { repository, tag }: Extract<HubRoute, { kind: "manifest" }>,
    caller: MirrorCaller,
    request: HttpRequest,
    response: HttpResponse,
  ): Promise<void> {
    if ((request.headers["accept"] ?? "").includes("docker")) {
      throw new HubError(
        404,
        "this mirror is not an image registry: download the GGUF file and create a model from it",
      );
    }
    const commit = await this.#repositories.commit(repository, "main", caller);
    const manifest = ggufManifest(commit, tag);
    if (manifest === undefined) {
      const names = ggufNames(commit).slice(0, namesInErrorMax).join(", ") || "none";
      throw new HubError(
        404,
        `${repository.name} has no GGUF file ${tag}; it has ${names}`,
        "EntryNotFound",
        commit.commit,
      );
    }
    response.json(200, manifest, { "x-repo-commit": commit.commit });
  }

  async #pathsInfo(
    route: Extract<HubRoute, { kind: "paths-info" }>,
    caller: MirrorCaller,
    request: HttpRequest,
    response: HttpResponse,
  ): Promise<void> {
    const { paths, expand } = await this.#requestedPaths(request);
    const commit = await this.#repositories.commit(route.repository, route.revision, caller);
    const entries = paths.map((path) => commit.entry(path.replace(/^\/+|\/+$/g, "")));
    const found = entries.filter((entry): entry is HubEntry => entry !== undefined);
    response.json(
      200,
      found.map((entry) => treeEntry(entry, commit, expand)),
      { "x-repo-commit": commit.commit },
    );
  }

  /** Parses a form (Python client) or JSON (JavaScript client). */
  async #requestedPaths(
    request: HttpRequest,
  ): Promise<{ readonly paths: readonly string[]; readonly expand: boolean }> {
    if (request.method !== "POST") throw new HubError(405, "paths-info takes POST");
    let paths: unknown;
    let expand: unknown;
    if ((request.headers["content-type"] ?? "").includes("application/json")) {
      ({ paths, expand } = ((await request.json()) ?? {}) as { paths?: unknown; expand?: unknown });
      if (typeof paths === "string") paths = [paths];
    } else {
      const form = new URLSearchParams(await request.text());
      paths = form.getAll("paths");
      expand = form.get("expand");
    }
    if (!Array.isArray(paths) || !paths.every((path) => typeof path === "string")) {
      throw new HubError(400, "paths must be a list of paths");
    }
    if (paths.length > this.#limits.pathsMax) {
      throw new HubError(400, `${paths.length} paths at once are too many: ask for at most ${this.#limits.pathsMax}`);
    }
    return { paths: paths as string[], expand: isTrue(String(expand ?? "")) };
  }

  async #listRepositories(
    kind: RepositoryKind,
    { identity, token }: MirrorCaller,
    request: HttpRequest,
    response: HttpResponse,
  ): Promise<void> {
    const { query } = request;
    const limit = this.#pageLimit(request);
    const search = query.get("search")?.toLowerCase();
    const author = query.get("author");
    const after = query.get("cursor") ?? "";
    const matches = (name: string): boolean =>
      (search === undefined || name.toLowerCase().includes(search)) &&
      (author === null || name.startsWith(`${author}/`));
    const names = await this.#repositories.names(
      kind,
      { limit: limit + 1, after, matches },
      identity.clientWith(token),
      request.signal,
    );
    const last = names[limit - 1];
    const more = names.length > limit && last !== undefined ? { link: nextLink(request, `/api/${kind}s`, last) } : {};
    await sendList(request, response, more, names.slice(0, limit), (name) => summaryDocument({ kind, name }));
  }

  #pageLimit(request: HttpRequest): number {
    const text = request.query.get("limit");
    const requested = Number(text ?? this.#limits.pageEntriesMax);
    if (!Number.isSafeInteger(requested) || requested < 1)
      throw new HubError(400, `limit ${text} is not a positive integer`);
    return requested >= limitOfPages ? this.#limits.pageEntriesMax : Math.min(requested, this.#limits.pageEntriesMax);
  }
}

function preflight({ headers }: HttpRequest, response: HttpResponse): void {
  const requested = headers["access-control-request-headers"];
  response.empty(204, {
    "access-control-allow-methods": "GET, HEAD, POST, OPTIONS",
    "access-control-max-age": 86_400,
    ...(requested === undefined ? {} : { "access-control-allow-headers": requested }),
  });
}

/** Sends a JSON array, in several writes if it is long. */
async function sendList<T>(
  request: HttpRequest,
  response: HttpResponse,
  headers: HttpHeaders,
  items: readonly T[],
  document: (item: T) => object,
): Promise<void> {
  if (items.length <= entriesPerWrite) return response.json(200, items.map(document), headers);
  response.head(200, { ...headers, "content-type": "application/json" });
  if (request.method !== "HEAD") {
    for (let at = 0; at < items.length; at += entriesPerWrite) {
      const text = JSON.stringify(items.slice(at, at + entriesPerWrite).map(document)).slice(1, -1);
      await response.write(Buffer.from(`${at === 0 ? "[" : ","}${text}`));
    }
    await response.write(Buffer.from("]\n"));
  }
  response.end();
}

/** Clients follow only absolute links. */
function nextLink(request: HttpRequest, path: string, cursor: string | number): string {
  const query = new URLSearchParams(request.query);
  query.set("cursor", String(cursor));
  return `<${publicAddress(request.headers)}${encodePath(path)}?${query.toString()}>; rel="next"`;
}

function isTrue(text: string | null): boolean {
  return text !== null && /^(true|1)$/i.test(text);
}
