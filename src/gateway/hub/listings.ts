/** The responses of the Hub's API that describe a repository, for the mirrors of workers and of engines. */

import type { HttpRequest } from "../../io/http/request.ts";
import type { HttpHeaders, HttpResponse } from "../../io/http/response.ts";
import { publicAddress } from "../public-address.ts";
import { encodePath } from "../request-path.ts";
import type { HubCommit, ListedFile } from "./commit.ts";
import { commitsDocument, type Refs, refsDocument, repositoryDocument, treeEntry } from "./documents.ts";
import { entryNotFound, HubError } from "./error.ts";
import { ggufManifest, ggufNames } from "./gguf-manifest.ts";
import type { HubRoute } from "./routes.ts";
import type { HubNotes } from "./verdicts.ts";

export type ListingLimits = {
  /** Maximum tree entries or repositories per response. */
  readonly pageEntriesMax: number;
  /** Maximum paths per `paths-info` request. */
  readonly pathsMax: number;
};

export type ListingRoute = Extract<
  HubRoute,
  { kind: "info" | "refs" | "commits" | "manifest" | "tree" | "paths-info" }
>;

/** A revision that a mirror has resolved and authorized, and what else the mirror knows of its repository. */
export type ListedRevision = {
  readonly commit: HubCommit<ListedFile>;
  readonly notes: () => Promise<HubNotes>;
  readonly refs: () => Promise<Refs>;
};

type Listing<Route = ListingRoute> = ListedRevision & { readonly route: Route; readonly limits: ListingLimits };
type ListingOf<Kind> = Listing<Extract<HubRoute, { kind: Kind }>>;

export const listingLimitsDefault: ListingLimits = { pageEntriesMax: 1_000_000, pathsMax: 10_000 };
/** A `limit` this large is a page size, and the client would follow `Link`. Sending everything avoids the link. */
const limitOfPages = 500;
/** Entries per write. Other requests run between writes. */
const entriesPerWrite = 2000;
/** Maximum file names in a not-found message. */
const namesInErrorMax = 20;

/** A route without a revision is about `main`. */
export function revisionOf(route: HubRoute): string {
  return "revision" in route ? route.revision : "main";
}

export async function sendListing(listing: Listing, request: HttpRequest, response: HttpResponse): Promise<void> {
  const { route, commit, notes, refs } = listing;
  switch (route.kind) {
    case "info": {
      const blobs = isTrue(request.query.get("blobs"));
      return response.json(200, repositoryDocument(route.repository, commit, { blobs, notes: await notes() }));
    }
    case "refs":
      return response.json(200, refsDocument(commit, await refs()));
    case "commits":
      return response.json(200, commitsDocument(commit));
    case "manifest":
      return sendManifest({ ...listing, route }, request, response);
    case "tree":
      return sendTree({ ...listing, route }, request, response);
    case "paths-info":
      return sendPathsInfo({ ...listing, route }, request, response);
  }
}

async function sendTree(
  { route, commit, limits }: ListingOf<"tree">,
  request: HttpRequest,
  response: HttpResponse,
): Promise<void> {
  const { query } = request;
  const entries = commit.list(route.path, isTrue(query.get("recursive")));
  if (entries === undefined) throw entryNotFound(route.repository.name, route.path, commit.commit);
  const limit = pageLimit(request, limits);
  const start = Number(query.get("cursor") ?? 0);
  if (!Number.isSafeInteger(start) || start < 0) throw new HubError(400, `cursor ${query.get("cursor")} is not valid`);
  const page = entries.slice(start, start + limit);
  const expand = isTrue(query.get("expand"));
  // Link to the commit, not the branch, so that all pages of a listing belong to one commit.
  const api = `/api/${route.repository.kind}s/${route.repository.name}/tree/${commit.commit}`;
  const path = route.path === "" ? api : `${api}/${route.path}`;
  const more = start + limit < entries.length ? { link: nextLink(request, path, start + limit) } : {};
  const headers = { "x-repo-commit": commit.commit, ...more };
  await sendList(request, response, headers, page, (entry) => treeEntry(entry, commit, expand));
}

function sendManifest({ route, commit }: ListingOf<"manifest">, request: HttpRequest, response: HttpResponse): void {
  if ((request.headers["accept"] ?? "").includes("docker")) {
    throw new HubError(404, "this mirror is not an image registry: download the GGUF file and create a model from it");
  }
  const manifest = ggufManifest(commit, route.tag);
  if (manifest === undefined) {
    const names = ggufNames(commit).slice(0, namesInErrorMax).join(", ") || "none";
    const message = `${route.repository.name} has no GGUF file ${route.tag}; it has ${names}`;
    throw new HubError(404, message, "EntryNotFound", commit.commit);
  }
  response.json(200, manifest, { "x-repo-commit": commit.commit });
}

async function sendPathsInfo(
  { commit, limits }: ListingOf<"paths-info">,
  request: HttpRequest,
  response: HttpResponse,
): Promise<void> {
  const { paths, expand } = await requestedPaths(request, limits);
  const entries = paths.flatMap((path) => commit.entry(path.replace(/^\/+|\/+$/g, "")) ?? []);
  const documents = entries.map((entry) => treeEntry(entry, commit, expand));
  response.json(200, documents, { "x-repo-commit": commit.commit });
}

/** Parses a form (Python client) or JSON (JavaScript client). */
async function requestedPaths(
  request: HttpRequest,
  { pathsMax }: ListingLimits,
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
  if (paths.length > pathsMax) {
    throw new HubError(400, `${paths.length} paths at once are too many: ask for at most ${pathsMax}`);
  }
  return { paths: paths as string[], expand: isTrue(String(expand ?? "")) };
}

export function pageLimit(request: HttpRequest, { pageEntriesMax }: ListingLimits): number {
  const text = request.query.get("limit");
  const requested = Number(text ?? pageEntriesMax);
  if (!Number.isSafeInteger(requested) || requested < 1)
    throw new HubError(400, `limit ${text} is not a positive integer`);
  return requested >= limitOfPages ? pageEntriesMax : Math.min(requested, pageEntriesMax);
}

/** Sends a JSON array, in several writes if it is long. */
export async function sendList<T>(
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
export function nextLink(request: HttpRequest, path: string, cursor: string | number): string {
  const query = new URLSearchParams(request.query);
  query.set("cursor", String(cursor));
  return `<${publicAddress(request.headers)}${encodePath(path)}?${query.toString()}>; rel="next"`;
}

function isTrue(text: string | null): boolean {
  return text !== null && /^(true|1)$/i.test(text);
}
