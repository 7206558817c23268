/**
 * The plain HTTP gateway: GET and HEAD with ranges and conditions, directory listings as JSON or HTML, and PUT through
 * to the under store. ETags are the under store's. Links and redirects are relative, so they work behind any proxy.
 * A GET of a symbolic link is redirected to its destination.
 *
 * Not supported: delete and rename (use the SDK or the CLI), multipart ranges (the whole file is sent) and directory
 * ETags.
 */

import { defined } from "../base/defined.ts";
import { HeadpondError, ignoring, isHeadpondError } from "../base/errors.ts";
import type { FileDescriptor, FileStatus } from "../base/file.ts";
import { mayHaveAlias } from "../base/models/aliases.ts";
import { baseName, type Path, pathNames } from "../base/path.ts";
import type { CallOptions, WrittenFile } from "../client/connect.ts";
import type { HeadpondFile } from "../client/file.ts";
import { followLinks, mayNeedFollowing } from "../client/links.ts";
import { readCurrent } from "../client/read-current.ts";
import type { Clock } from "../io/clock.ts";
import { BodyDigests } from "../io/hash/body-digests.ts";
import { httpDate, judge, quoteEtag } from "../io/http/conditions.ts";
import { refuseCrossSiteRequest } from "../io/http/foreign-pages.ts";
import type { HttpRequest } from "../io/http/request.ts";
import type { HttpHeaders, HttpResponse } from "../io/http/response.ts";
import { parseAuthorization, tokenChallenge } from "../io/http/shown-tokens.ts";
import type { FileSender } from "../io/sendfile/file-sender.ts";
import { AbortedDownloads } from "./aborted-downloads.ts";
import { contentType } from "./content-type.ts";
import { type GatewayCallers, needsToken } from "./gateway-callers.ts";
import type { GatewayClient } from "./gateway-client.ts";
import { decodePath } from "./request-path.ts";
import { sendFile } from "./send-file.ts";

export type FilesGatewayLimits = {
  /** Timeout of a request to the masters. */
  readonly metadataTimeoutMs: number;
  /** Timeout while no worker delivers a byte. */
  readonly idleTimeoutMs: number;
  readonly putBytesMax: number;
};

const defaultLimits: FilesGatewayLimits = {
  metadataTimeoutMs: 10_000,
  idleTimeoutMs: 30_000,
  putBytesMax: 5 * 1024 ** 4,
};

/** Listing rows per write. */
const rowsPerWrite = 500;

export class FilesGateway {
  readonly #callers: GatewayCallers;
  readonly #clock: Clock;
  readonly #limits: FilesGatewayLimits;
  readonly #refused: AbortedDownloads;
  readonly #sender: FileSender | undefined;

  constructor(parts: {
    readonly callers: GatewayCallers;
    readonly clock: Clock;
    /** Sends locally cached data with `sendfile`. */
    readonly sender?: FileSender | undefined;
    readonly limits?: Partial<FilesGatewayLimits>;
  }) {
    this.#callers = parts.callers;
    this.#clock = parts.clock;
    this.#sender = parts.sender;
    this.#limits = { ...defaultLimits, ...parts.limits };
    this.#refused = new AbortedDownloads(parts.clock);
  }

  readonly handle = async (request: HttpRequest, response: HttpResponse): Promise<void> => {
    try {
      await this.#serve(request, response);
    } catch (error) {
      if (response.headSent || !isHeadpondError(error, "unauthenticated")) throw error;
      response.error(error, 401, { "www-authenticate": tokenChallenge });
    }
  };

  async #serve(request: HttpRequest, response: HttpResponse): Promise<void> {
    const { own, hub } = parseAuthorization(request.headers);
    const found = this.#callers.find(own === undefined ? {} : { token: own });
    // Most callers are cached, and an unneeded `await` costs a tick.
    const caller = found instanceof Promise ? await found : found;
    if (!caller.isLimited) this.#callers.local.require(request, own ?? hub);
    caller.enter(request);
    const client = hub === undefined ? caller.client : caller.clientWith(hub);
    switch (request.method) {
      case "GET":
      case "HEAD": {
        const path = decodePath(request.path);
        if (caller.isAnonymous && !mayHaveAlias(path) && !caller.maySee(path)) throw needsToken(path);
        caller.declare(request, "read", path);
        return this.#get(client, path, request, response);
      }
      case "PUT": {
        const path = decodePath(request.path);
        refuseCrossSiteRequest(request, { hasCredential: caller.isLimited && !caller.isAnonymous });
        caller.require("write", path);
        caller.declare(request, "write", path);
        return this.#put(client, path, request, response);
      }
      default: {
        const error = new HeadpondError("unsupported", `${request.method} is not supported: use GET, HEAD or PUT`);
        response.error(error, 405, { allow: "GET, HEAD, PUT" });
      }
    }
  }

  async #get(client: GatewayClient, path: Path, request: HttpRequest, response: HttpResponse): Promise<void> {
    if (path === "/") return this.#list(client, path, request, response);
    const call = { timeoutMs: this.#limits.metadataTimeoutMs, signal: request.connectionSignal };
    try {
      const send = async (): Promise<void> => this.#send(await client.open(path, call), path, request, response);
      await readCurrent(send, { clock: this.#clock, hasSent: () => response.headSent });
    } catch (error) {
      if (isHeadpondError(error, "is-a-directory")) return this.#list(client, path, request, response);
      if (response.headSent || !mayNeedFollowing(error)) throw error;
      const status = await followLinks(path, (each) => client.stat(each, call));
      response.empty(307, { location: locationOf(status, request), "cache-control": "no-store" });
    }
  }

  async #send(file: HeadpondFile, path: Path, request: HttpRequest, response: HttpResponse): Promise<void> {
    const { sizeBytes, modifiedMs } = file.descriptor;
    const known = validatorsOf(file.descriptor);
    const { etag } = known;
    const headers: HttpHeaders = { "content-type": contentType(baseName(path)), ...known };
    const asked = this.#refused.followed(file.descriptor, request.headers);
    const verdict = judge(asked, { etag, modifiedMs, sizeBytes });
    switch (verdict.kind) {
      case "not-modified":
        response.empty(304, known);
        return;
      case "failed":
        response.error(new HeadpondError("version-mismatch", `${path}: its etag is ${etag}`), 412, known);
        return;
      case "unsatisfiable": {
        const error = new HeadpondError("invalid", `${path} has ${sizeBytes} bytes: the range starts past its end`);
        response.error(error, 416, { ...known, "content-range": `bytes */${sizeBytes}` });
        return;
      }
      case "part":
      case "whole": {
        const isPart = verdict.kind === "part";
        const { position, length } = isPart ? verdict : { position: 0, length: sizeBytes };
        return sendFile(request, response, {
          file,
          position,
          length,
          isPart,
          headers,
          clock: this.#clock,
          idleTimeoutMs: this.#limits.idleTimeoutMs,
          refused: this.#refused,
          sender: this.#sender,
        });
      }
    }
  }

  async #put(client: GatewayClient, path: Path, request: HttpRequest, response: HttpResponse): Promise<void> {
    if (path === "/" || request.path.endsWith("/")) {
      throw new HeadpondError("invalid", `${path} names a directory: PUT takes the path of a file`);
    }
    const { headers } = request;
    for (const name of ["content-range", "if-unmodified-since"]) {
      if (headers[name] === undefined) continue;
      throw new HeadpondError(
        "unsupported",
        `PUT with ${name} is not supported: send the whole file, optionally with if-match or if-none-match: *`,
      );
    }
    const encoding = headers["content-encoding"];
    if (encoding !== undefined && encoding !== "identity") {
      throw new HeadpondError(
        "unsupported",
        `PUT with content-encoding ${encoding} is not supported: send the body unencoded`,
      );
    }
    const ifNoneMatch = headers["if-none-match"]?.trim();
    if (ifNoneMatch !== undefined && ifNoneMatch !== "*") {
      throw new HeadpondError(
        "unsupported",
        "PUT supports only * in if-none-match, which writes the file unless it exists",
      );
    }
    const exclusive = ifNoneMatch === "*";
    const sizeBytes = request.lengthBytes;
    const call = { timeoutMs: this.#limits.metadataTimeoutMs };
    const ifMatch = headers["if-match"]?.trim();
    const body = request.borrowedStream(this.#limits.putBytesMax);
    const md5 = headers["content-md5"];
    let written: WrittenFile;
    try {
      written = await client.write(path, md5 === undefined ? body : matchingMd5(body, md5), {
        exclusive,
        signal: request.signal,
        ...(ifMatch === undefined ? {} : { ifEtag: await etagToMatch(client, path, ifMatch, call) }),
        ...defined({ sizeBytes }),
      });
    } catch (error) {
      if (exclusive && isHeadpondError(error, "already-exists")) return response.error(error, 412);
      throw error;
    }
    // The write is committed, whatever this finds. Another client may have replaced or removed the file already.
    const status = await client.stat(path, call).catch(() => undefined);
    const isOurs = status?.inodeId === written.inodeId && status.contentVersion === written.contentVersion;
    response.json(201, isOurs ? status : { path, kind: "file", ...written }, { etag: quoteEtag(written.etag) });
  }

  async #list(client: GatewayClient, path: Path, request: HttpRequest, response: HttpResponse): Promise<void> {
    const isPage = request.path.endsWith("/");
    if (!isPage && crawlerAgents.test(request.headers["user-agent"] ?? "")) {
      response.empty(301, { location: `${encodeURIComponent(baseName(path))}/` });
      return;
    }
    const format = listingFormat(request, isPage);
    // Link prefix, relative to the request URL.
    const base = isPage ? "" : `${encodeURIComponent(baseName(path))}/`;
    const rows = client.list(path, { signal: request.signal });
    // Fetch the first row before sending the status, so that a failed listing is an error and not a broken page.
    let next = await rows.next();
    response.head(200, { "content-type": format.contentType, "cache-control": "no-cache", vary: "accept, user-agent" });
    if (request.method === "HEAD") {
      await rows.return();
      response.end();
      return;
    }
    let text = format.begin(path, base);
    for (let count = 0; next.done !== true; count++) {
      text += (count === 0 ? "" : format.separator) + format.row(next.value, base);
      if (count % rowsPerWrite === rowsPerWrite - 1) {
        await response.write(Buffer.from(text));
        text = "";
      }
      next = await rows.next();
    }
    await response.write(Buffer.from(text + format.end));
    response.end();
  }
}

/** The URL of a link's destination, relative to the request. */
function locationOf({ path, kind }: FileStatus, request: HttpRequest): string {
  const up = "../".repeat(request.path.split("/").length - 2) || "./";
  const slash = kind === "directory" && path !== "/" && request.path.endsWith("/") ? "/" : "";
  const query = request.query.size === 0 ? "" : `?${request.query.toString()}`;
  return `${up}${pathNames(path).map(encodeURIComponent).join("/")}${slash}${query}`;
}

/** The file's etag, if the `If-Match` header lists it. Otherwise the header itself, which fails unless it is `*`. */
async function etagToMatch(client: GatewayClient, path: Path, ifMatch: string, call: CallOptions): Promise<string> {
  const status = await client.stat(path, call).catch(ignoring("not-found"));
  const listed = ifMatch.split(",").map((each) => each.trim());
  return status?.etag !== undefined && listed.includes(quoteEtag(status.etag)) ? status.etag : ifMatch;
}

type ListingFormat = {
  readonly contentType: string;
  readonly begin: (path: Path, base: string) => string;
  readonly row: (status: FileStatus, base: string) => string;
  readonly separator: string;
  readonly end: string;
};

const json: ListingFormat = {
  contentType: "application/json",
  begin: (path) => `{"path":${JSON.stringify(path)},"entries":[`,
  row: (status) => JSON.stringify(status),
  separator: ",\n",
  end: "]}\n",
};

/** The index format that wget, rclone and the HTTP under store parse: a directory's link ends with a slash. */
const html: ListingFormat = {
  contentType: "text/html; charset=utf-8",
  begin: (path, base) => {
    const title = escapeHtml(path);
    const up = path === "/" ? "" : `<tr><td><a href="${base === "" ? "../" : "./"}">..</a></td></tr>\n`;
    return `<!doctype html>\n<meta charset="utf-8">\n<title>${title}</title>\n<h1>${title}</h1>\n<table>\n${up}`;
  },
  row: ({ path, kind, sizeBytes, modifiedMs }, base) => {
    const name = baseName(path);
    const slash = kind === "directory" ? "/" : "";
    const href = escapeHtml(`${base}${encodeURIComponent(name)}${slash}`);
    const size = kind === "directory" ? "" : String(sizeBytes);
    return `<tr><td><a href="${href}">${escapeHtml(name)}${slash}</a></td><td align="right">${size}</td><td>${new Date(modifiedMs).toISOString()}</td></tr>\n`;
  },
  separator: "",
  end: "</table>\n",
};

/** Crawlers that follow links, and recognise a directory by a redirect that appends a slash. */
const crawlerAgents = /^(?:wget|rclone|lftp|headpond)\b/i;

/** `isPage`: the URL ends with a slash, like a web server's index page. */
function listingFormat(request: HttpRequest, isPage: boolean): ListingFormat {
  const format = request.query.get("format");
  if (format === "json") return json;
  if (format === "html") return html;
  if (format !== null)
    throw new HeadpondError("invalid", `format ${JSON.stringify(format)} is not supported: use json or html`);
  const accept = request.headers["accept"] ?? "";
  if (accept.includes("text/html")) return html;
  return isPage && !accept.includes("json") ? html : json;
}

function escapeHtml(text: string): string {
  return text.replace(/[&<>"']/g, (character) => `&#${character.codePointAt(0)};`);
}

type Validators = { readonly etag: string; readonly "last-modified": string; readonly "accept-ranges": "bytes" };

/** By the descriptor in a master's reply, which all opens under one read lease share. */
const validators = new WeakMap<FileDescriptor, Validators>();

function validatorsOf(file: FileDescriptor): Validators {
  let found = validators.get(file);
  if (found === undefined) {
    found = { etag: quoteEtag(file.etag), "last-modified": httpDate(file.modifiedMs), "accept-ranges": "bytes" };
    validators.set(file, found);
  }
  return found;
}

/** Fails at its end, and so before the commit, unless the body has this MD5 in base 64. */
async function* matchingMd5(body: AsyncIterable<Uint8Array>, expected: string): AsyncGenerator<Uint8Array> {
  const digests = new BodyDigests(["md5"]);
  yield* digests.through(body);
  if (digests.hex("md5") !== Buffer.from(expected, "base64").toString("hex"))
    throw new HeadpondError("invalid", "the body does not match its Content-MD5: send it again");
}
