/** The data port: HTTP for bulk transfers and framed RPC for small reads. The contract is in rpc/worker-service.ts. */

import type { Address } from "../../base/address.ts";
import type { PriceLocation } from "../../base/egress/prices.ts";
import { HeadpondError } from "../../base/errors.ts";
import { type FileVersionId, type MountId, parseFileVersionId, type WorkerId } from "../../base/ids.ts";
import type { Clock } from "../../io/clock.ts";
import type { HttpRequest } from "../../io/http/request.ts";
import type { HttpResponse } from "../../io/http/response.ts";
import { type HttpLimits, HttpServer } from "../../io/http/server.ts";
import { listenShared } from "../../io/http/shared-port.ts";
import type { IoThreads } from "../../io/io-threads.ts";
import type { Logger } from "../../io/logger.ts";
import type { Listener, PeerCertificate } from "../../io/network.ts";
import type { MutualTls } from "../../io/tls/mutual-tls.ts";
import { whyNotTaken } from "../../io/tls/reasons.ts";
import type { Tracer } from "../../io/tracing/tracer.ts";
import { nodeHeader, ticketHeader } from "../../rpc/access-updates.ts";
import { blobsRoute } from "../../rpc/blob-owners.ts";
import { masterService } from "../../rpc/master-service.ts";
import {
  ownerDigestRoute,
  ownerFramesRoute,
  ownerReceiverRoute,
  relayDigestsRoute,
  relayedSiteRoute,
  relayRoute,
} from "../../rpc/relay.ts";
import { type Handlers, RpcServer } from "../../rpc/server.ts";
import type { TicketSubject } from "../../rpc/tickets.ts";
import { awaitsHeader, type WorkerMethods, workerService } from "../../rpc/worker-service.ts";
import type { WorkerBench } from "../bench/worker-bench.ts";
import { type OwnedBlobs } from "../blobs/owned-blobs.ts";
import type { Claims } from "../loads/claims.ts";
import { type PlainBlocks, plainBlocksPath } from "../peers/plain-blocks.ts";
import type { ContentHashes } from "../verify/content-hashes.ts";
import type { FileDigests } from "../verify/file-digest.ts";
import { readMismatchNotice } from "../verify/mismatch-notices.ts";
import type { ReadGuard } from "../verify/read-guard.ts";
import { expectedChecksumIn, type WrongBlock, type WrongBlocks } from "../verify/wrong-blocks.ts";
import type { ReadCauses } from "../waits/causes.ts";
import type { Admission, Redact } from "./admission.ts";
import { parseBlockIndex } from "./block-request.ts";
import type { CopyRoutes } from "./copy-routes.ts";
import type { DataSpans } from "./data-spans.ts";
import type { FileRoutes } from "./file-routes.ts";
import { type MasterRelay, relayLimits } from "./master-relay.ts";
import type { ObjectRoutes } from "./object-routes.ts";
import type { PeerRoutes } from "./peer-routes.ts";
import type { SiteRoutes } from "./site-routes.ts";
import { ticketOnlyHandlers } from "./ticket-only-handlers.ts";

export type DataServerOptions = {
  readonly workerId: WorkerId;
  readonly software: string;
  readonly clock: Clock;
  readonly logger: Logger;
  readonly tracer?: Tracer | undefined;
  readonly spans?: DataSpans | undefined;
  readonly files: FileRoutes;
  readonly peers: PeerRoutes;
  readonly sites: SiteRoutes;
  readonly objects: ObjectRoutes;
  readonly copies: CopyRoutes;
  readonly claims: Pick<Claims, "serve" | "serveRelay">;
  readonly guard: Pick<ReadGuard, "serveNotice">;
  readonly wrongBlocks: Pick<WrongBlocks, "report" | "drop">;
  readonly hashes: Pick<ContentHashes, "serve">;
  readonly digests: Pick<FileDigests, "serve">;
  readonly causes: Pick<ReadCauses, "serve">;
  readonly bench: Pick<WorkerBench, "serve">;
  readonly blobs: Pick<OwnedBlobs, "serve">;
  readonly admission: Admission;
  readonly rpc: Handlers<WorkerMethods>;
  /** Absent: the master's service is not offered here. */
  readonly relay: MasterRelay | undefined;
  readonly isAccessOn: () => boolean;
  readonly connectionsMax: number;
  readonly tls?: MutualTls | undefined;
  /** Absent unless blocks may be sent in plain text although TLS is on. */
  readonly plainBlocks?: PlainBlocks | undefined;
  /** Threads that terminate TLS. */
  readonly threads?: IoThreads | undefined;
  readonly httpLimits?: Partial<HttpLimits>;
};

export class DataServer {
  readonly #options: DataServerOptions;
  readonly #http: HttpServer;
  /** For plain connections, which have no other route than blocks. */
  readonly #plainHttp: HttpServer;
  readonly #rpc: RpcServer<WorkerMethods>;
  #listener: Listener | undefined;

  constructor(options: DataServerOptions) {
    const { clock, logger } = options;
    this.#options = options;
    const common = {
      clock,
      logger,
      threads: options.threads,
      tracing: options.spans,
      limits: options.httpLimits ?? {},
    };
    this.#http = new HttpServer({ ...common, handler: (request, response) => this.#serve(request, response) });
    this.#plainHttp = new HttpServer({
      ...common,
      handler: (request, response) => this.#servePlain(request, response),
    });
    const self = { software: options.software, role: "worker", name: options.workerId };
    const { relay } = options;
    const limits = {
      requestsMax: relayLimits.callsMax,
      streamsMax: relayLimits.callsMax,
      requestFrameBytesMax: relayLimits.requestBytesMax,
    };
    const relaying =
      relay && new RpcServer({ service: masterService, handlers: relay.handlers, self, clock, logger, limits });
    const handlers = ticketOnlyHandlers(options.rpc, options.admission);
    const ticketOnly =
      options.tls?.mode === "require"
        ? new RpcServer({ service: workerService, handlers, self, clock, logger, limits, tracer: options.tracer })
        : undefined;
    this.#rpc = new RpcServer({
      alongside: relaying as RpcServer | undefined,
      withoutCertificate: ticketOnly as RpcServer | undefined,
      service: workerService,
      handlers: options.rpc,
      self,
      clock,
      logger,
      tracer: options.tracer,
    });
  }

  /** Port 0: any free one. */
  async listen(address: Address): Promise<Address> {
    this.#listener = await listenShared(address, {
      http: this.#http,
      onConnection: (connection) => this.#rpc.accept(connection),
      clock: this.#options.clock,
      connectionsMax: this.#options.connectionsMax,
      tls: this.#options.tls,
      knowsCallers: this.#options.isAccessOn,
      threads: this.#options.threads,
      plainException: this.#options.plainBlocks && {
        prefix: `GET ${plainBlocksPath}`,
        onSocket: (socket) => this.#plainHttp.handleConnection(socket),
      },
    });
    return this.#listener.address;
  }

  /** Response bodies being sent to readers and peers. */
  get openStreams(): number {
    return this.#options.files.openStreams + this.#options.peers.openStreams + this.#options.sites.openStreams;
  }

  get connectionCount(): number {
    return this.#http.connectionCount + this.#plainHttp.connectionCount + this.#rpc.connectionCount;
  }

  async close(graceMs: number): Promise<void> {
    await this.#listener?.close();
    await Promise.all([this.#http.close(graceMs), this.#plainHttp.close(graceMs), this.#rpc.close()]);
    await this.#options.relay?.close();
    this.#options.spans?.close();
  }

  /** Clients without a certificate may connect while access control is on, but only for the relay and with a ticket. */
  #requireCertificate(certificate: PeerCertificate | undefined): void {
    if (certificate === undefined && this.#options.tls?.mode === "require") throw whyNotTaken("", false);
  }

  async #serve(request: HttpRequest, response: HttpResponse): Promise<void> {
    const { peers, objects, admission } = this.#options;
    const { method } = request;
    const [empty, version, kind, first, second, ...rest] = request.path.split("/");
    const isRead = method === "GET" || method === "HEAD";
    if (empty !== "" || version !== "v1" || rest.length > 0) throw noRoute(request);
    if (kind === relayedSiteRoute && method === "GET" && first !== undefined && second !== undefined) {
      // Home admits these callers, whatever this cluster's own access control says.
      return this.#options.sites.serveWithPass({ request, response, id: first, block: second });
    }
    const { headers, certificate } = request;
    const subject = subjectOf(request, kind, first);
    if (kind === "alive" && isRead && first === undefined) {
      const id = (request.query.get("awaits") ?? "") as FileVersionId;
      if (!admission.mayProbe(id, headers[ticketHeader])) this.#requireCertificate(certificate);
      return objects.isWriting(id) ? response.empty(204, { [awaitsHeader]: "1" }) : peers.serveAlive(request, response);
    }
    if (subject === undefined || !this.#options.isAccessOn()) this.#requireCertificate(certificate);
    return admission.admit({
      shown: { certificate, outsider: request.outsider, token: headers[nodeHeader], ticket: headers[ticketHeader] },
      subject,
      serve: (redact, ticketHolder, site) => {
        // A starting worker may have learned meanwhile that access control is off, and then no ticket was checked.
        if (ticketHolder === undefined) this.#requireCertificate(certificate);
        return this.#route(request, response, [kind, first, second], redact, site);
      },
      cut: () => response.destroy(),
    });
  }

  async #servePlain(request: HttpRequest, response: HttpResponse): Promise<void> {
    const { peers, plainBlocks } = this.#options;
    const [id = "", block, ...rest] = request.path.slice(plainBlocksPath.length).split("/");
    const isBlock = request.method === "GET" && request.path.startsWith(plainBlocksPath) && rest.length === 0;
    if (plainBlocks === undefined || !isBlock || block === undefined) throw noRoute(request);
    plainBlocks.check(request);
    return peers.serveBlock(request, response, id, block);
  }

  async #route(
    request: HttpRequest,
    response: HttpResponse,
    [kind, first, second]: readonly (string | undefined)[],
    redact: Redact,
    site: PriceLocation | undefined,
  ): Promise<void> {
    const { files, peers, sites, objects, copies, claims } = this.#options;
    const { method } = request;
    const isRead = method === "GET" || method === "HEAD";
    if (kind === "files" && isRead && first !== undefined && second === undefined) {
      return files.serve(request, response, first, redact, site);
    }
    if ((kind === "blocks" || kind === relayRoute) && method === "GET" && first !== undefined && second !== undefined) {
      const wrong = wrongBlockIn(request, first, second);
      if (wrong !== undefined) await this.#options.wrongBlocks.report(wrong);
    }
    if (kind === "blocks" && method === "GET" && first !== undefined && second !== undefined) {
      return peers.serveBlock(request, response, first, second);
    }
    if (method === "GET" && first !== undefined && second !== undefined) {
      const call = { request, response, id: first, block: second };
      if (kind === relayRoute) return sites.serveBlocks(call, redact, site);
      if (kind === relayDigestsRoute) return sites.serveDigests(call, redact);
      if (kind === ownerFramesRoute) return sites.serveOwnFrames(call);
      if (kind === ownerDigestRoute) return sites.serveOwnDigest(call);
      if (kind === ownerReceiverRoute) return sites.serveReceiver(call);
    }
    if (kind === ownerReceiverRoute && method === "POST" && first !== undefined && second !== undefined) {
      return sites.noteReceiver({ request, response, id: first, block: second });
    }
    if (kind === "damaged" && method === "POST" && first !== undefined && second !== undefined) {
      return peers.serveDamaged(response, first, second);
    }
    if (kind === "promoted" && method === "POST" && first !== undefined && second !== undefined) {
      return peers.servePromoted(request, response, first, second);
    }
    const { plainBlocks } = this.#options;
    if (kind === "plain-token" && method === "GET" && first === undefined && plainBlocks !== undefined) {
      return plainBlocks.serveToken(request, response);
    }
    if (kind === "holdings" && method === "GET" && first !== undefined && second === undefined) {
      return peers.serveHoldings(response, first);
    }
    if (kind === "sha256" && method === "GET" && first !== undefined && second === undefined) {
      return this.#options.hashes.serve(response, first);
    }
    if (kind === "digests" && method === "GET" && first !== undefined && second === undefined) {
      return this.#options.digests.serve(request, response, first);
    }
    if (kind === "digests" && method === "POST" && first !== undefined && second === undefined) {
      const wrong = wrongBlockIn(request, first, request.query.get("block") ?? "");
      if (wrong === undefined) return this.#options.guard.serveNotice(request, response, first);
      await readMismatchNotice(request);
      this.#options.wrongBlocks.drop(wrong);
      return response.empty(204);
    }
    if (kind === "waits" && method === "GET" && first !== undefined && second === undefined) {
      return this.#options.causes.serve(request, response, first);
    }
    if (kind === "bench" && method === "GET" && first === undefined)
      return this.#options.bench.serve(request, response);
    if (kind === blobsRoute && method === "GET" && first === undefined)
      return this.#options.blobs.serve(request, response);
    if (kind === "groups" && method === "POST" && first === undefined) return peers.serveGroup(request, response);
    if (kind === "claims" && method === "POST" && first !== undefined && second === undefined) {
      return claims.serve(request, response, first);
    }
    if (kind === "claims" && method === "GET" && first !== undefined && second === undefined) {
      return claims.serveRelay(request, response, first);
    }
    if (kind === "copies" && first !== undefined && second === undefined) {
      if (method === "GET") return copies.give(request, response, first);
      if (method === "POST") return copies.take(request, response, first);
    }
    if (kind === "objects" && method === "PUT" && first !== undefined && (second ?? "staged") === "staged") {
      return objects.serve(request, response, first, second !== undefined);
    }
    throw noRoute(request);
  }
}

/** Readers and writers need a ticket; all other routes are for masters and workers only. */
function subjectOf(request: HttpRequest, kind: string | undefined, name = ""): TicketSubject | undefined {
  if (kind === "files" || kind === relayRoute || kind === relayDigestsRoute) return { read: name as FileVersionId };
  if (kind !== "objects") return undefined;
  const file = request.query.get("file") ?? "";
  const key = request.query.get("key") ?? "";
  return { write: file as FileVersionId, mountId: Number(name) as MountId, key };
}

function noRoute({ method, path }: HttpRequest): HeadpondError {
  return new HeadpondError("not-found", `${method} ${path.slice(0, 200)}: there is nothing here`);
}

function wrongBlockIn({ query }: HttpRequest, id: string, block: string): WrongBlock | undefined {
  const expected = expectedChecksumIn(query);
  return expected === undefined
    ? undefined
    : { id: parseFileVersionId(id).id, block: parseBlockIndex(block), expected };
}
