/**
 * The Hugging Face mirror. Stock clients with `HF_ENDPOINT` set to it see the cluster's models as repositories, and all
 * other repositories as on the Hub. The protocol was captured from the clients (docs/reference/hub-api.md).
 *
 * No response mentions Xet, which would make clients bypass the mirror. A busy mirror returns 429 with `Retry-After` to
 * downloads. Every response comes in bounded time. Listings are not paginated by default, because a client behind a
 * proxy may not be able to use a next-page URL. Uploads and accounts are not supported.
 */

import { defined } from "../../base/defined.ts";
import { toHeadpondError } from "../../base/errors.ts";
import type { HeadpondClient } from "../../client/connect.ts";
import type { Clock } from "../../io/clock.ts";
import { foreignPage } from "../../io/http/foreign-pages.ts";
import type { HttpRequest } from "../../io/http/request.ts";
import type { HttpResponse } from "../../io/http/response.ts";
import { parseAuthorization } from "../../io/http/shown-tokens.ts";
import type { Logger } from "../../io/logger.ts";
import type { FileSender } from "../../io/sendfile/file-sender.ts";
import { AbortedDownloads } from "../aborted-downloads.ts";
import type { GatewayCallers } from "../gateway-callers.ts";
import { agentHarnessesDocument, summaryDocument, whoamiDocument } from "./documents.ts";
import { HubError, sendHubError, uploadRemedy } from "./error.ts";
import {
  type ListedRevision,
  type ListingLimits,
  type ListingRoute,
  listingLimitsDefault,
  nextLink,
  pageLimit,
  revisionOf,
  sendList,
  sendListing,
} from "./listings.ts";
import { HubOrigin, type HubOriginSettings } from "./origin.ts";
import { organizationDocument, organizationNotFound } from "./publishers.ts";
import { HubRepositories, type HubRepositoriesLimits, type HubRoots, type MirrorCaller } from "./repositories.ts";
import { resolveFile } from "./resolve.ts";
import { type HubRoute, parseHubRoute, type RepositoryKind } from "./routes.ts";
import { HubVerdicts } from "./verdicts.ts";

export type HuggingFaceLimits = HubRepositoriesLimits &
  ListingLimits & {
    /** Timeout of master requests that have to query the Hub. */
    readonly originTimeoutMs: number;
    readonly firstBytesMs: number;
  };

const firstBytesMsDefault = 8000;
/** Clients time out a HEAD after ten seconds. */
const originTimeoutDefault = 8000;

/** Any origin is safe: without a token of its own, a foreign page is given only what the Hub gives it. */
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
  readonly #origin: HubOrigin | undefined;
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
    this.#origin = origin;
    this.#repositories = new HubRepositories({
      clock,
      client,
      origin,
      verdicts: new HubVerdicts({ client, clock, timeoutMs }),
      roots,
      limits,
    });
    this.#limits = {
      firstBytesMs: limits?.firstBytesMs ?? firstBytesMsDefault,
      pageEntriesMax: limits?.pageEntriesMax ?? listingLimitsDefault.pageEntriesMax,
      pathsMax: limits?.pathsMax ?? listingLimitsDefault.pathsMax,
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
      throw new HubError(
        405,
        `${request.method} ${request.path} is not served: the mirror is read only. ${uploadRemedy}`,
      );
    }
    if (route.kind === "agent-harnesses") return response.json(200, agentHarnessesDocument);
    const caller = await this.#callerOf(request);
    if (request.read !== undefined && "repository" in route)
      request.read.path = this.#repositories.directory(route.repository);
    switch (route.kind) {
      case "whoami":
        if (request.headers["authorization"] === undefined) throw new HubError(401, "Invalid username or password.");
        return response.json(200, whoamiDocument(caller.identity.accountName));
      case "organization": {
        const origin = this.#origin;
        if (origin === undefined || !caller.identity.maySee(origin.path)) throw organizationNotFound(route.name);
        return response.json(200, organizationDocument(route.name, await origin.isTrustedPublisher(route.name)));
      }
      case "repositories":
        return this.#listRepositories(route.of, caller, request, response);
      case "auth-check":
        await this.#repositories.commit(route.repository, "main", { ...caller, to: "bytes" });
        return response.json(200, {});
      case "info":
      case "commits":
      case "manifest":
      case "tree":
      case "refs":
      case "paths-info":
        return sendListing({ route, limits: this.#limits, ...(await this.#listed(route, caller)) }, request, response);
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

  async #listed(route: ListingRoute, caller: MirrorCaller): Promise<ListedRevision> {
    const { repository } = route;
    const commit = await this.#repositories.commit(repository, revisionOf(route), caller);
    const refs = async () => {
      const [tags, branches, ofHub] = await Promise.all([
        this.#repositories.tags(repository),
        this.#repositories.branches(repository, commit),
        this.#repositories.hubRefs(repository, commit, caller),
      ]);
      return { tags, branches, ofHub };
    };
    return { commit, refs, notes: () => this.#repositories.notes(repository, commit, caller) };
  }

  /** Identifies the caller for metadata access. Downloads are authorized separately (resolve.ts). */
  async #callerOf(request: HttpRequest): Promise<MirrorCaller> {
    const { own, hub } = parseAuthorization(request.headers);
    const { callers } = this.#deps;
    const found = await callers.find(own === undefined ? {} : { token: own });
    if (!found.isLimited) callers.local.require({ outsider: request.outsiderOfAnyOrigin }, own ?? hub);
    const isForeign = (!found.isLimited || found.isAnonymous) && foreignPage(request) !== undefined;
    const identity = isForeign ? found.readingOnly(this.#origin?.path) : found;
    identity.enter(request);
    return { identity, token: hub, to: "names" };
  }

  async #listRepositories(
    kind: RepositoryKind,
    { identity, token }: MirrorCaller,
    request: HttpRequest,
    response: HttpResponse,
  ): Promise<void> {
    const { query } = request;
    const limit = pageLimit(request, this.#limits);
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
}

function preflight({ headers }: HttpRequest, response: HttpResponse): void {
  const requested = headers["access-control-request-headers"];
  response.empty(204, {
    "access-control-allow-methods": "GET, HEAD, POST, OPTIONS",
    "access-control-max-age": 86_400,
    ...defined({ "access-control-allow-headers": requested }),
  });
}
