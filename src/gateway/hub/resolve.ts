/**
 * File downloads of the Hub mirror. The ETag identifies the content and never changes for a version; every response
 * names the commit. HEAD is handled like GET. If a file's content is no longer available, a request by commit gets
 * `RevisionNotFound`, never other bytes, and a request for `main` gets the new file.
 */

import { HeadpondError, isHeadpondError, toHeadpondError } from "../../base/errors.ts";
import { commitPattern } from "../../base/models/name.ts";
import { percentEncode } from "../../base/uri-encoding.ts";
import type { HeadpondClient } from "../../client/connect.ts";
import { readCurrent } from "../../client/read-current.ts";
import type { Clock } from "../../io/clock.ts";
import { httpDate, judge } from "../../io/http/conditions.ts";
import type { HttpRequest } from "../../io/http/request.ts";
import type { HttpResponse } from "../../io/http/response.ts";
import type { FileSender } from "../../io/sendfile/file-sender.ts";
import type { AbortedDownloads } from "../aborted-downloads.ts";
import { contentType } from "../content-type.ts";
import { type FileBody, sendFile } from "../send-file.ts";
import { type HubFile, type ListedFile } from "./commit.ts";
import { entryNotFound, fileReplaced, HubError } from "./error.ts";
import type { HubRepositories, MirrorCaller } from "./repositories.ts";
import type { HubRoute } from "./routes.ts";

type ResolveRoute = Extract<HubRoute, { kind: "resolve" }>;

type Download = {
  readonly entry: HubFile<ListedFile>;
  readonly commit: string;
  /** The request's headers that choose a range or make it conditional. */
  readonly conditions: HttpRequest["headers"];
  readonly isResumable: boolean;
};

/** Clients refuse plain HTTP downloads above this size, if HEAD reports it. */
export const reportedSizeBytesMax = 50_000_000_000;

export type HubResolveParts = {
  readonly client: HeadpondClient;
  readonly repositories: HubRepositories;
  readonly caller: MirrorCaller;
  readonly clock: Clock;
  /** Clients time out after ten seconds without a byte. */
  readonly firstBytesMs: number;
  readonly refused: AbortedDownloads;
  readonly sender?: FileSender | undefined;
};

export async function resolveFile(
  parts: HubResolveParts,
  route: ResolveRoute,
  request: HttpRequest,
  response: HttpResponse,
): Promise<void> {
  if (commitPattern.test(route.revision)) return serveFile(parts, route, request, response);
  const isReplaced = (error: unknown): boolean => error instanceof HubError && error.isReplaced;
  const send = async (isRepeat: boolean): Promise<void> => {
    // The other files of the repository have probably changed too.
    if (isRepeat) await parts.repositories.resync(route.repository);
    await serveFile(parts, route, request, response);
  };
  try {
    await readCurrent(send, { clock: parts.clock, isReplaced, hasSent: () => response.headSent });
  } catch (error) {
    if (!isReplaced(error) || response.headSent) throw error;
    throw new HeadpondError("overloaded", `${route.repository.name} is being replaced: try again`);
  }
}

async function serveFile(
  parts: HubResolveParts,
  route: ResolveRoute,
  request: HttpRequest,
  response: HttpResponse,
): Promise<void> {
  const { repositories, caller } = parts;
  const { repository, path, revision } = route;
  const commit = await repositories.commit(repository, revision, { ...caller, to: "bytes" });
  const entry = commit.entry(path);
  if (entry?.kind !== "file") throw entryNotFound(repository.name, path, commit.commit);
  caller.identity.declare(request, "read", entry.file.path);
  const isGone = request.method === "HEAD" && !(await repositories.isServable(entry));
  if (isGone) throw fileReplaced(repository.name, path, revision);
  try {
    await sendClusterFile(parts, { route, entry, commit: commit.commit }, request, response);
  } catch (error) {
    if (commit.isOfHub && caller.token !== undefined && isHeadpondError(error, "unauthenticated", "denied")) {
      repositories.forgetVerdict(commit, caller);
      // The Hub has approved this caller, so its retry, which presents the token again, should succeed.
      if (error.details?.["hubStatus"] !== 402)
        throw new HeadpondError("overloaded", error.message, { cause: error, details: { retryAfterMs: 1000 } });
    }
    throw error;
  }
}

/** Answers HEAD or GET with a file that the cluster's workers deliver. */
export async function sendClusterFile(
  { client, clock, firstBytesMs, refused, sender }: Omit<HubResolveParts, "repositories" | "caller">,
  { route, entry, commit }: { readonly route: ResolveRoute; readonly entry: HubFile; readonly commit: string },
  request: HttpRequest,
  response: HttpResponse,
): Promise<void> {
  const conditions = refused.followed(entry.file, request.headers);
  const isResumable = !refused.isRefused(entry.file);
  const body = beginDownload({ entry, commit, conditions, isResumable }, request, response);
  if (body === undefined) return;
  try {
    const file = client.openVersion(entry.file);
    await sendFile(request, response, {
      ...body,
      file,
      clock,
      firstBytesMs,
      idleTimeoutMs: firstBytesMs,
      refused,
      sender,
    });
  } catch (error) {
    if (response.headSent || !isHeadpondError(toHeadpondError(error), "not-found", "compacted")) throw error;
    throw fileReplaced(route.repository.name, route.path, route.revision);
  }
}

/** Answers a request that needs no content, and returns undefined. Otherwise returns what remains to be sent. */
export function beginDownload(
  { entry, commit, conditions, isResumable }: Download,
  request: HttpRequest,
  response: HttpResponse,
): Pick<FileBody, "position" | "length" | "isPart" | "headers"> | undefined {
  const { path } = entry;
  const { sizeBytes, modifiedMs } = entry.file;
  const headers = fileHeaders(entry, commit);
  const verdict = judge(conditions, { etag: headers.etag, modifiedMs, sizeBytes });
  if (verdict.kind === "failed") {
    response.json(412, { error: `${path}: its ETag is ${headers.etag}` }, headers);
    return undefined;
  }
  if (verdict.kind === "not-modified") {
    response.empty(304, headers);
    return undefined;
  }
  if (verdict.kind === "unsatisfiable" && sizeBytes > 0) {
    const message = `${path} has ${sizeBytes} bytes: the range starts past its end`;
    response.json(416, { error: message }, { ...headers, "content-range": `bytes */${sizeBytes}` });
    return undefined;
  }
  // No range of an empty file is satisfiable, but some clients need `Content-Range` to learn the size.
  const emptyRange = verdict.kind === "unsatisfiable" ? { "content-range": "bytes */0" } : {};
  const isPart = verdict.kind === "part";
  const { position, length } = isPart ? verdict : { position: 0, length: sizeBytes };
  const range = isPart ? { "content-range": `bytes ${position}-${position + length - 1}/${sizeBytes}` } : emptyRange;
  const responseHeaders = { ...headers, "content-type": contentType(path), ...range };
  if (request.method !== "HEAD") {
    return { position, length, isPart, headers: { "x-linked-size": sizeBytes, ...responseHeaders } };
  }
  const reportsSize = sizeBytes <= reportedSizeBytesMax || isPart;
  const size = reportsSize ? { "content-length": length, "x-linked-size": sizeBytes } : {};
  response.head(isPart ? 206 : 200, {
    ...responseHeaders,
    ...size,
    ...(isResumable ? {} : { "accept-ranges": "none" }),
  });
  response.end();
  return undefined;
}

function fileHeaders(entry: HubFile<ListedFile>, commit: string): { readonly etag: string } & Record<string, string> {
  const name = entry.path.slice(entry.path.lastIndexOf("/") + 1);
  const plainName = name.replace(/[^\x20-\x7e]|["\\]/g, "_");
  return {
    etag: `"${entry.oid}"`,
    ...(entry.sha256 === undefined ? {} : { "x-linked-etag": `"${entry.sha256}"` }),
    "x-repo-commit": commit,
    "accept-ranges": "bytes",
    "last-modified": httpDate(entry.file.modifiedMs),
    "content-disposition": `inline; filename*=UTF-8''${percentEncode(name)}; filename="${plainName}";`,
  };
}
