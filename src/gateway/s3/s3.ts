/**
 * The S3 gateway, through which stock S3 clients read and write the cluster's files. Buckets are directories and keys
 * are paths (object-names.ts). Client behaviour is described in docs/reference/s3-api.md.
 *
 * Signatures are checked before a request is served. There are no redirects and no negative caching, and an
 * acknowledged write is in the under store. Versions, ACLs and policies are answered as for a bucket that has none.
 */

import { BoundedMap } from "../../base/bounded-map.ts";
import { isHeadpondError } from "../../base/errors.ts";
import { baseName, type Path, parsePath } from "../../base/path.ts";
import type { HeadpondClient } from "../../client/connect.ts";
import type { Clock } from "../../io/clock.ts";
import type { HttpClient } from "../../io/http/client.ts";
import { refuseCrossSiteRequest } from "../../io/http/foreign-pages.ts";
import type { HttpRequest } from "../../io/http/request.ts";
import type { HttpResponse } from "../../io/http/response.ts";
import type { Logger } from "../../io/logger.ts";
import type { FileSender } from "../../io/sendfile/file-sender.ts";
import { AbortedDownloads } from "../aborted-downloads.ts";
import { clientForHub, type GatewayClient } from "../gateway-client.ts";
import { HubVerdicts } from "../hub/verdicts.ts";
import { requireAccess } from "./access.ts";
import { joinRepeated, queryHeaders } from "./amz-headers.ts";
import { Authentication } from "./auth/authentication.ts";
import type { S3Keys } from "./auth/keys.ts";
import { BucketRequests } from "./bucket-requests.ts";
import { Downloads } from "./downloads.ts";
import { sendError } from "./error-answer.ts";
import { ownerElement } from "./listing.ts";
import { xmlTime } from "./object-facts.ts";
import { bucketPath, readTarget, type S3Target } from "./object-names.ts";
import { ObjectOpener } from "./object-opener.ts";
import { ObjectRequests } from "./object-requests.ts";
import { ObjectWriter } from "./object-writer.ts";
import { readCount } from "./query-numbers.ts";
import { noSuchBucket, noSuchKey, S3Error, toS3Error } from "./s3-error.ts";
import { sendXml } from "./s3-exchange.ts";
import { UploadHandover } from "./uploads/handover.ts";
import { UploadLocator } from "./uploads/locator.ts";
import { type CompletedUploads, completedMax, MultipartUploads } from "./uploads/multipart.ts";
import { peerHeader, UploadPeers } from "./uploads/peers.ts";
import { UploadRelay } from "./uploads/relay.ts";
import type { UploadStore } from "./uploads/store.ts";
import { xmlDocument, xmlElement, xmlText } from "./xml-writing.ts";

/** Maximum buckets per response, as at AWS. */
const bucketsMax = 10_000;

export type S3Limits = {
  /** Timeout of a request to the masters. */
  readonly metadataTimeoutMs: number;
  /** Timeout while no worker delivers a byte. */
  readonly idleTimeoutMs: number;
};

const defaultLimits: S3Limits = { metadataTimeoutMs: 10_000, idleTimeoutMs: 30_000 };

export type S3GatewayParts = {
  readonly client: HeadpondClient;
  readonly clock: Clock;
  readonly logger: Logger;
  readonly keys: S3Keys;
  /** Id of the worker that this gateway runs in. */
  readonly worker: string;
  /** Staging store for multipart uploads. The caller closes it. */
  readonly uploads: UploadStore;
  /** Whether the worker is draining, so that its uploads must move to other workers. */
  readonly isDraining?: () => boolean;
  /** Relays requests to other workers. */
  readonly http: HttpClient;
  /** Sends locally cached data with `sendfile`. */
  readonly sender?: FileSender | undefined;
  /** The directory whose children are the buckets. Default `/`. */
  readonly root?: string;
  /** Base domain for virtual-hosted-style requests (`BUCKET.domain`). */
  readonly domain?: string;
  readonly limits?: Partial<S3Limits>;
};

/** Request handlers bound to one caller's permissions. */
type Servers = { readonly buckets: BucketRequests; readonly objects: ObjectRequests };

export class S3Gateway {
  /** For callers without an identity. */
  readonly #client: GatewayClient;
  readonly #logger: Logger;
  readonly #authentication: Authentication;
  readonly #locator: UploadLocator;
  readonly #handover: UploadHandover;
  readonly #root: Path;
  readonly #domain: string;
  readonly #serversFor: (client: GatewayClient) => Servers;
  readonly #servers = new WeakMap<GatewayClient, Servers>();
  readonly #requestIds = new RequestIds();

  constructor(parts: S3GatewayParts) {
    const { client, clock, logger, keys, http, uploads: store, isDraining = () => false } = parts;
    const root = parsePath(parts.root ?? "/");
    const { metadataTimeoutMs, idleTimeoutMs } = { ...defaultLimits, ...parts.limits };
    const verdicts = new HubVerdicts({ client, clock });
    // For callers without access control. They cannot send a Hub token, and may use the cluster's as commands do.
    this.#client = clientForHub((path, to) => verdicts.require(path, { token: undefined, orMount: true, to }), client);
    this.#logger = logger;
    this.#authentication = new Authentication({ keys, clock });
    this.#root = root;
    this.#domain = (parts.domain ?? "localhost").toLowerCase();
    const peers = new UploadPeers({ client, http, self: parts.worker });
    const relay = new UploadRelay(peers);
    const locator = new UploadLocator({ peers, store, clock });
    const handover = new UploadHandover({ store, peers, locator, clock, logger, isDraining });
    this.#locator = locator;
    this.#handover = handover;
    const downloads = new Downloads(clock);
    const refused = new AbortedDownloads(clock);
    const completed: CompletedUploads = new BoundedMap({ entriesMax: completedMax });
    this.#serversFor = (of) => {
      const writer = new ObjectWriter({ client: of });
      const uploads = new MultipartUploads({ store, relay, locator, handover, isDraining, writer, clock, completed });
      const opener = new ObjectOpener({ client: of, timeoutMs: metadataTimeoutMs });
      const reading = { opener, downloads, clock, idleTimeoutMs, refused, sender: parts.sender };
      const storing = { client: of, clock, writer };
      return {
        buckets: new BucketRequests({ client: of, root, uploads }),
        objects: new ObjectRequests({ client: of, clock, root, reading, storing, uploads }),
      };
    };
  }

  readonly handle = async (request: HttpRequest, response: HttpResponse): Promise<void> => {
    const requestId = this.#requestIds.next();
    response.set({ "x-amz-request-id": requestId });
    let target: S3Target | undefined;
    try {
      const ofPeer = request.headers[peerHeader];
      if (ofPeer === "locate") return this.#locator.serve(request, response);
      if (ofPeer !== undefined) return await this.#handover.serve(request, response);
      target = readTarget(request.path, request.headers["host"], this.#domain);
      await this.#serve(target, request, response);
    } catch (thrown) {
      if (response.headSent) throw thrown;
      response.failure = thrown;
      const error = toS3Error(await this.#absence(thrown, target, request));
      if (error.code === "InternalError") {
        const { method, path } = request;
        this.#logger.error("a request failed", { method, path, requestId, error: thrown });
      }
      sendError(request, response, error, requestId);
    }
  };

  close(): Promise<void> {
    return this.#handover.close();
  }

  async #serve(target: S3Target, request: HttpRequest, response: HttpResponse): Promise<void> {
    if (request.method === "OPTIONS") throw preflightError(request);
    joinRepeated(request);
    const checked = await this.#authentication.check(request, target);
    checked.caller.rule?.require(request);
    checked.caller.identity?.enter(request);
    const moved = queryHeaders(request);
    if (moved !== undefined) request.headers = { ...moved, ...request.headers };
    const isRead = request.method === "GET" || request.method === "HEAD";
    const isUnproved = checked.caller.rule !== undefined || checked.caller.identity?.isAnonymous === true;
    if (!isRead && isUnproved) refuseCrossSiteRequest(request);
    if (!isRead && !checked.caller.mayWrite) throw new S3Error("AccessDenied", "This caller may only read.");
    const { bucket, key } = target;
    const client = checked.caller.identity?.client ?? this.#client;
    if (bucket === "") {
      if (isRead) return this.#listBuckets(client, request, response);
      throw new S3Error("MethodNotAllowed", "The specified method is not allowed against this resource.");
    }
    const path = bucketPath(this.#root, bucket);
    if (path === undefined) throw new S3Error("InvalidBucketName", "The bucket name is not a valid directory name.");
    requireAccess(checked.caller, request, path, key);
    let servers = this.#servers.get(client);
    if (servers === undefined) this.#servers.set(client, (servers = this.#serversFor(client)));
    const exchange = { request, response, checked, bucket, bucketPath: path, key };
    return await (key === "" ? servers.buckets : servers.objects).serve(exchange);
  }

  async #listBuckets(client: GatewayClient, request: HttpRequest, response: HttpResponse): Promise<void> {
    const { query, signal } = request;
    const prefix = query.get("prefix") ?? "";
    const max = readCount(query, "max-buckets", bucketsMax, bucketsMax);
    const afterName = query.get("continuation-token") ?? "";
    const buckets: string[] = [];
    let next: string | undefined;
    let last = "";
    for await (const status of client.list(this.#root, {
      signal,
      afterName: afterName === "" ? undefined : afterName,
    })) {
      const name = baseName(status.path as Path);
      if (status.kind !== "directory" || !name.startsWith(prefix)) continue;
      if (buckets.length === max) {
        next = last;
        break;
      }
      last = name;
      buckets.push(xmlElement("Bucket", xmlText("Name", name), xmlText("CreationDate", xmlTime(status.createdMs))));
    }
    const page = [prefix === "" ? "" : xmlText("Prefix", prefix), xmlText("ContinuationToken", next)];
    const elements = [ownerElement, xmlElement("Buckets", ...buckets), ...page];
    sendXml(response, xmlDocument("ListAllMyBucketsResult", ...elements));
  }

  /** Distinguishes a missing key from a missing bucket. HEAD skips the lookup, since its response has no error code. */
  async #absence(thrown: unknown, target: S3Target | undefined, { method }: HttpRequest): Promise<unknown> {
    if (target === undefined || !isHeadpondError(thrown, "not-found", "not-a-directory", "is-a-directory"))
      return thrown;
    const { bucket, key } = target;
    const path = bucketPath(this.#root, bucket);
    if (method === "HEAD" || path === undefined) return noSuchKey(key);
    const isThere = await this.#client.stat(path).then(
      ({ kind }) => kind === "directory",
      (error: unknown) => !isHeadpondError(error, "not-found", "not-a-directory"),
    );
    return isThere && key !== "" ? noSuchKey(key) : noSuchBucket(bucket);
  }
}

/** Browsers never sign a CORS preflight. The errors are those of S3 for a bucket without CORS rules. */
function preflightError({ headers }: HttpRequest): S3Error {
  return headers["origin"] === undefined
    ? new S3Error("BadRequest", "Insufficient information. Origin request header needed.")
    : new S3Error("AccessForbidden", "CORS is not enabled for this bucket.");
}

/** Request ids for log searches: a random per-process prefix and a counter. */
class RequestIds {
  readonly #begin = Buffer.from(crypto.getRandomValues(new Uint8Array(5)))
    .toString("hex")
    .toUpperCase();
  #count = 0;

  next(): string {
    this.#count = (this.#count + 1) % 0x1000000;
    return this.#begin + this.#count.toString(16).toUpperCase().padStart(6, "0");
  }
}
