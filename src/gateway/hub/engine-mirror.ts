/**
 * The Hub mirror of one engine: that of a `headpond run`, or of a pod with volumes. On it `main` of a named repository
 * is the named version (engine-repositories.ts), and the weights that the engine downloads are leased (fetched-leases.ts).
 * Its host authenticates the requests, and owns the leases.
 */

import { isHeadpondError, toHeadpondError } from "../../base/errors.ts";
import type { HubRepository } from "../../base/models/hub-uri.ts";
import { within } from "../../client/within.ts";
import type { HttpRequest } from "../../io/http/request.ts";
import type { HttpResponse } from "../../io/http/response.ts";
import { AbortedDownloads } from "../aborted-downloads.ts";
import { agentHarnessesDocument, type Refs } from "./documents.ts";
import {
  type ClusterCommit,
  type EngineAccess,
  EngineRepositories,
  type EngineRepositoriesParts,
} from "./engine-repositories.ts";
import { entryNotFound, HubError, ReservedNameError, sendHubError, uploadRemedy } from "./error.ts";
import type { FetchedLeases, FetchedModel } from "./fetched-leases.ts";
import { isReplaceable, weightsToLease } from "./fetched-weights.ts";
import type { HubProxy } from "./hub-proxy.ts";
import { type ListedRevision, listingLimitsDefault, revisionOf, sendListing } from "./listings.ts";
import { sendFromHead, sendLocalFile } from "./local-files.ts";
import { organizationDocument } from "./publishers.ts";
import { sendClusterFile } from "./resolve.ts";
import { type HubRoute, parseHubRoute } from "./routes.ts";

type Dependencies = EngineRepositoriesParts & {
  readonly leases: FetchedLeases;
  /** Gets uploads, and whatever the cluster does not provide. If absent, those requests are refused with `refusal`. */
  readonly proxy?: HubProxy | undefined;
  readonly refusal: string;
  /** The first bytes of the weights of the model that is loading, by path. No outage affects them. */
  readonly heads?: ReadonlyMap<string, Uint8Array>;
};

type Exchange = { readonly access: EngineAccess; readonly request: HttpRequest; readonly response: HttpResponse };

/** Clients time out after ten seconds. They then download a copy of their own, while the load continues. */
const leaseWaitMs = 6000;
const firstBytesMs = 8000;
/** The start of a path that changes a repository. It may be that of a branch or a tag. */
const changedRepository = /^\/api\/\w+\/[^/]+\/[^/]+/;

export class EngineMirror {
  readonly #deps: Dependencies;
  readonly #repositories: EngineRepositories;
  readonly #refused: AbortedDownloads;
  /** The engine must read its own uploads, of which the cluster learns only later. By `changedRepository`. */
  readonly #changed = new Set<string>();

  constructor(dependencies: Dependencies) {
    this.#deps = dependencies;
    this.#repositories = new EngineRepositories(dependencies);
    this.#refused = new AbortedDownloads(dependencies.clock);
  }

  /** `prefix` is the start of the request's path that leads to this mirror. */
  async handle(prefix: string, access: EngineAccess, request: HttpRequest, response: HttpResponse): Promise<void> {
    const { proxy, refusal } = this.#deps;
    request.headers = { ...request.headers, "x-forwarded-prefix": prefix };
    const path = request.path.slice(prefix.length);
    let isDownload = false;
    try {
      const route = parseHubRoute(path);
      isDownload = route.kind === "resolve" && request.method === "GET";
      const isRead = request.method === "GET" || request.method === "HEAD" || route.kind === "paths-info";
      const mayPass = proxy !== undefined && !this.#isNamed(route);
      const isServed =
        isRead &&
        !(mayPass && this.#wasChanged(route)) &&
        (await this.#respond(route, { access, request, response }).catch((error: unknown) => {
          if (!mayPass || response.headSent || !isNotProvided(error)) throw error;
          // Without a grant, the masters do not say whose name it is.
          if (isHeadpondError(error) && "repository" in route && this.#repositories.isOwn(route.repository))
            throw error;
          return false;
        }));
      if (isServed) return;
      if (proxy === undefined)
        throw new HubError(
          isRead ? 404 : 405,
          `${request.method} ${path}: ${refusal}${isRead ? "" : `. ${uploadRemedy}`}`,
        );
      if (!isRead) this.#changed.add(changedRepository.exec(path)?.[0].toLowerCase() ?? "");
      await proxy.forward(request.target.slice(prefix.length), request, response);
    } catch (thrown) {
      if (response.headSent) throw thrown;
      sendHubError(response, thrown instanceof HubError ? thrown : toHeadpondError(thrown), isDownload);
    }
  }

  #isNamed(route: HubRoute): boolean {
    return "repository" in route && this.#repositories.named(route.repository, revisionOf(route)) !== undefined;
  }

  #wasChanged(route: HubRoute): boolean {
    if (!("repository" in route)) return false;
    return this.#changed.has(`/api/${route.repository.kind}s/${route.repository.name.toLowerCase()}`);
  }

  /** Returns false if only the Hub itself can answer. */
  async #respond(route: HubRoute, exchange: Exchange): Promise<boolean> {
    const { access, request, response } = exchange;
    switch (route.kind) {
      case "unknown":
      case "whoami":
      case "repositories":
        return false;
      case "agent-harnesses":
        response.json(200, agentHarnessesDocument);
        break;
      case "organization":
        response.json(
          200,
          organizationDocument(route.name, await this.#repositories.isTrustedPublisher(route.name, access)),
        );
        break;
      case "auth-check":
        await this.#listed(route.repository, "main", access);
        response.json(200, {});
        break;
      case "resolve":
        await this.#download(route, exchange);
        break;
      default: {
        const listed = await this.#listed(route.repository, revisionOf(route), access);
        await sendListing({ route, limits: listingLimitsDefault, ...listed }, request, response);
      }
    }
    return true;
  }

  async #listed(repository: HubRepository, revision: string, access: EngineAccess): Promise<ListedRevision> {
    const repositories = this.#repositories;
    const refs = () => this.#refs(repository, access);
    const named = repositories.named(repository, revision);
    if (named !== undefined) {
      const commit =
        repositories.loading(named) ??
        (await repositories.local(named)) ??
        (await repositories.inCluster(named, "selected", access)).commit;
      return { commit, refs, notes: async () => (named.source ? repositories.notes(named.source.path, access) : {}) };
    }
    const found = await repositories.resolve(repository, revision, access);
    await this.#waitFor(this.#deps.leases.noteRequested(fetchedModel(repository, found), access), leaseWaitMs / 3);
    return { commit: found.commit, refs, notes: () => repositories.notes(found.commit.directory, access) };
  }

  async #refs(repository: HubRepository, access: EngineAccess): Promise<Refs> {
    const { client, hubToken: token } = access;
    const versions = this.#repositories.versionsOf(repository);
    const branches = versions.flatMap(({ refs, commit }) =>
      refs.filter((name) => name !== "main").map((name) => ({ name, commit })),
    );
    const ofCluster = async () => {
      const { commit } = await this.#repositories.resolve(repository, "main", access);
      return commit.isOfHub ? client.hubRefs(commit.directory, { token, timeoutMs: firstBytesMs }) : [];
    };
    const ofHub = await (versions.length === 0
      ? ofCluster()
      : within(ofCluster(), this.#deps.clock, { timeoutMs: leaseWaitMs }, "refs").catch(() => []));
    return { tags: [], branches, ofHub };
  }

  async #download(route: Extract<HubRoute, { kind: "resolve" }>, exchange: Exchange): Promise<void> {
    const { access, request, response } = exchange;
    const { repository, revision, path } = route;
    const repositories = this.#repositories;
    const named = repositories.named(repository, revision);
    const parts = { client: access.client, clock: this.#deps.clock, refused: this.#refused, firstBytesMs };
    const loading = named && repositories.loading(named);
    const arriving = loading?.entry(path);
    if (loading !== undefined && arriving?.kind === "file") {
      const file = { route, entry: arriving, commit: loading.commit };
      if (await sendFromHead(file, this.#deps.heads?.get(path), request, response)) return;
      return sendClusterFile(parts, file, request, response);
    }
    const local = named && (await repositories.local(named));
    const here = local?.entry(path);
    if (local !== undefined && here?.kind === "file") return sendLocalFile(here, local.commit, request, response);
    let found: ClusterCommit | undefined;
    if (named === undefined) found = await repositories.resolve(repository, revision, access);
    else if ((local ?? loading) === undefined) found = await repositories.inCluster(named, "allowed", access);
    else found = await repositories.unselected(named, access);
    const commit = found?.commit.commit ?? named?.commit ?? revision;
    const entry = found?.commit.entry(path);
    if (found === undefined || entry?.kind !== "file") throw entryNotFound(repository.name, path, commit);
    // Workers export only models. The engine's copy of anything else needs no lease.
    if (repository.kind === "model") await this.#lease(repository, found, path, exchange);
    await sendClusterFile(parts, { route, entry, commit }, request, response);
  }

  /** Never fails: without the lease, the engine gets a copy. */
  async #lease(repository: HubRepository, found: ClusterCommit, file: string, { access, request }: Exchange) {
    const { files, commit } = found.commit;
    const isDownload = request.method === "GET" && request.headers["range"] === undefined;
    const wanted = weightsToLease(files, file, isDownload);
    if (wanted === undefined) return;
    const model = { ...fetchedModel(repository, found), ...wanted };
    const isNamed = this.#repositories.named(repository, commit) !== undefined;
    const leased = this.#deps.leases.lease(model, !isNamed && isReplaceable(model, files), access);
    // A client that sends GET has decided to make its own copy, and waits for the first bytes.
    await this.#waitFor(leased, request.method === "HEAD" ? leaseWaitMs : leaseWaitMs / 3);
  }

  #waitFor(leased: Promise<void>, timeoutMs: number): Promise<void> {
    return within(leased, this.#deps.clock, { timeoutMs }, "the lease").catch(() => {});
  }
}

function fetchedModel({ name }: HubRepository, { commit, resolved }: ClusterCommit): FetchedModel {
  return { ...resolved, name, commit: commit.commit };
}

/** Not during an outage: a repository of the Hub must not stand in for one of the cluster that has the same name. */
function isNotProvided(error: unknown): boolean {
  if (error instanceof ReservedNameError) return false;
  if (!(error instanceof HubError)) return isHeadpondError(error, "denied") && error.details?.["isReserved"] !== true;
  // Without a code, it is about an organisation.
  return error.code === "RepoNotFound" || error.status === 403 || (error.status === 404 && error.code === undefined);
}
