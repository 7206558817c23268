/**
 * The Hub mirror of one run, on loopback. It asks the cluster with the user's credentials, so its address has a secret
 * that only the engine's environment contains. `run` opens the port, and the helper process serves it: connections
 * wait in the kernel until then.
 */

import { randomBytes, timingSafeEqual } from "node:crypto";
import { once } from "node:events";
import { type AddressInfo, createServer, type Server } from "node:net";
import { HeadpondError, toHeadpondError } from "../../base/errors.ts";
import type { WorkerId } from "../../base/ids.ts";
import { isModelWeights } from "../../base/models/model-files.ts";
import type { AcquiredModel } from "../../client/connect.ts";
import { EngineMirror, type FetchedModel } from "../../gateway/hub/engine-mirror.ts";
import type { NamedRepository } from "../../gateway/hub/engine-repositories.ts";
import { HubProxy } from "../../gateway/hub/hub-proxy.ts";
import { type HttpHandler, HttpServer } from "../../io/http/server.ts";
import { parseAuthorization } from "../../io/http/shown-tokens.ts";
import { silentLogger } from "../../io/logger.ts";
import { readOutboundSettings } from "../../io/outbound/settings.ts";
import type { Context } from "../core/context.ts";
import { localHubSettings } from "../core/hub-path.ts";
import { holderHere } from "../core/model-directory.ts";
import { hubModeOf } from "./engine-environment.ts";
import { linkFiles, removeHubCache, touchHubCache } from "./hub-cache.ts";

export type MirrorPlan = {
  /** The secret start of every path. */
  readonly prefix: string;
  /** The engine's own cache of links. */
  readonly cache: string;
  readonly named: readonly NamedRepository[];
  readonly worker: WorkerId;
  readonly holder: string;
};

export type OpenedMirror = { readonly plan: MirrorPlan; readonly listener: Server; readonly endpoint: string };

const touchMs = 60_000;
const releaseTimeoutMs = 10_000;

export async function openRunMirror(plan: Omit<MirrorPlan, "prefix">): Promise<OpenedMirror> {
  const listener = createServer().listen(0, "127.0.0.1");
  await once(listener, "listening");
  const prefix = `/${randomBytes(16).toString("hex")}`;
  const endpoint = `http://127.0.0.1:${(listener.address() as AddressInfo).port}${prefix}`;
  return { plan: { ...plan, prefix }, listener, endpoint };
}

/** Serves the listening socket `descriptor` until `signal` fires. Then it ends its leases, and removes the cache. */
export async function serveRunMirror(context: Context, plan: MirrorPlan, descriptor: number, signal: AbortSignal) {
  const { clock, output } = context;
  const { prefix, cache, named, worker } = plan;
  const client = context.client();
  const acquisitions: Promise<AcquiredModel | undefined>[] = [];
  const lease = async (model: FetchedModel): Promise<void> => {
    const onLost = ({ message }: Error): void => output.note(`headpond: ${model.name} may now be evicted: ${message}`);
    const acquiring = client.acquireModel(model, { worker, holder: holderHere(plan.holder), signal, onLost });
    acquisitions.push(acquiring.catch(() => undefined));
    try {
      const { commit, directory } = await acquiring;
      // The client may be writing the other files at this moment.
      await linkFiles(cache, { kind: "model", name: model.name, commit, directory }, isModelWeights);
    } catch (error) {
      const why = toHeadpondError(error).message;
      if (!signal.aborted) output.note(`headpond: ${model.name} is not leased, so the engine downloads a copy: ${why}`);
      throw error;
    }
  };
  const { HF_ENDPOINT } = process.env;
  const proxy =
    hubModeOf(process.env) === "open"
      ? new HubProxy({
          endpoint: HF_ENDPOINT || "https://huggingface.co",
          outbound: readOutboundSettings(process.env),
          clock,
        })
      : undefined;
  const refusal = "headpond run serves only downloads; with HF_HUB_OFFLINE=0 it passes other requests to the Hub";
  const mirror = new EngineMirror({ named, lease, proxy, refusal, clock, hub: localHubSettings(context) });
  const handler: HttpHandler = async (request, response) => {
    if (!startsWithSecret(request.path, `${prefix}/`)) throw new HeadpondError("not-found", "there is nothing here");
    await mirror.handle(prefix, { client, hubToken: parseAuthorization(request.headers).hub }, request, response);
  };
  const server = new HttpServer({ clock, logger: silentLogger, handler });
  const listener = createServer({ noDelay: true }, (socket) => server.handleConnection(socket)).listen({
    fd: descriptor,
  });
  while (!signal.aborted) {
    await touchHubCache(cache).catch(() => {});
    await clock.sleep(touchMs, signal).catch(() => {});
  }
  listener.close();
  await Promise.all([server.close(0), proxy?.close(), removeHubCache(cache).catch(() => {})]);
  // An unreachable worker lets the leases expire.
  const release = async (each: Promise<AcquiredModel | undefined>) =>
    (await each)?.release({ timeoutMs: releaseTimeoutMs });
  await Promise.allSettled(acquisitions.map(release));
}

function startsWithSecret(path: string, secret: string): boolean {
  const [given, wanted] = [Buffer.from(path.slice(0, secret.length)), Buffer.from(secret)];
  return given.length === wanted.length && timingSafeEqual(given, wanted);
}
