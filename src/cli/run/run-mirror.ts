/**
 * The Hub mirror of one run, on loopback. It asks the cluster with the user's credentials, so its address has a secret
 * that only the engine's environment contains.
 */

import { timingSafeEqual } from "node:crypto";
import { closeSync, writeFileSync } from "node:fs";
import { HeadpondError } from "../../base/errors.ts";
import type { WorkerId } from "../../base/ids.ts";
import { EngineMirror } from "../../gateway/hub/engine-mirror.ts";
import type { NamedRepository } from "../../gateway/hub/engine-repositories.ts";
import { HubError, sendHubError } from "../../gateway/hub/error.ts";
import { FetchedLeases } from "../../gateway/hub/fetched-leases.ts";
import { HubProxy, normalEndpoint } from "../../gateway/hub/hub-proxy.ts";
import { type HttpHandler, HttpServer } from "../../io/http/server.ts";
import { parseAuthorization } from "../../io/http/shown-tokens.ts";
import { silentLogger } from "../../io/logger.ts";
import { readOutboundSettings } from "../../io/outbound/settings.ts";
import type { Context } from "../core/context.ts";
import { localHubSettings } from "../core/hub-path.ts";
import { DownloadedModels } from "./downloaded-models.ts";
import { hubModeOf } from "./engine-environment.ts";
import { type OwnHubCache, releaseHubCache, removeAbandonedCaches, touchHubCache } from "./hub-cache.ts";

export type MirrorPlan = {
  /** The engine's own cache of links. */
  readonly cache: OwnHubCache;
  readonly named: readonly NamedRepository[];
  readonly worker: WorkerId;
  readonly holder: string;
};

export type MirrorListener = {
  /** A listening socket. If Node cannot pass one on, it is a pipe on which `run` waits for the mirror's port. */
  readonly descriptor: number;
  readonly isSocket: boolean;
  /** The secret with which all paths begin. */
  readonly prefix: string;
};

export type RunMirror = {
  /** For the first bytes of the weights that are loading. */
  readonly heads: Map<string, Uint8Array>;
  /** Serves the model that was loading from this directory. */
  provide(directory: string): void;
  /** Fails all further requests with this message, which clients show. */
  refuse(message: string): void;
  /** Ends the leases of what the engine has downloaded, and removes its copies. */
  close(): Promise<void>;
};

const publicHub = "https://huggingface.co";
const touchMs = 60_000;

export async function startRunMirror(
  context: Context,
  plan: MirrorPlan,
  { descriptor, isSocket, prefix }: MirrorListener,
): Promise<RunMirror> {
  const { clock, output } = context;
  const { cache, named, worker, holder } = plan;
  const closing = new AbortController();
  const { signal } = closing;
  const client = context.client();
  const downloads = new DownloadedModels({ context, cache, worker, holder, signal });
  const leases = new FetchedLeases({ host: downloads, clock });
  const adapters = { commits: new Map<string, string>(), onMoved: (note: string) => output.note(`headpond: ${note}`) };
  const { proxy, ownEndpoint } = hubProxyOf(context);
  const refusal = "headpond run serves only downloads; with HF_HUB_OFFLINE=0 it passes other requests to the Hub";
  const hub = localHubSettings(context);
  const parts = { leases, adapters, proxy, ownEndpoint, refusal, clock, hub };
  const heads = new Map<string, Uint8Array>();
  let mirror = new EngineMirror({ ...parts, named, heads });
  let failure: HubError | undefined;
  const handler: HttpHandler = async (request, response) => {
    if (!startsWithSecret(request.path, `${prefix}/`)) throw new HeadpondError("not-found", "there is nothing here");
    if (failure !== undefined) return sendHubError(response, failure, false);
    await mirror.handle(prefix, { client, hubToken: parseAuthorization(request.headers).hub }, request, response);
  };
  const server = new HttpServer({ clock, logger: silentLogger, handler });
  const { port } = await server.listen(isSocket ? { fd: descriptor } : { host: "127.0.0.1", port: 0 });
  if (!isSocket) {
    writeFileSync(descriptor, String(port));
    closeSync(descriptor);
  }
  const touching = (async () => {
    while (!signal.aborted) {
      await touchHubCache(cache).catch(() => {});
      await clock.sleep(touchMs, signal).catch(() => {});
    }
  })();
  const sweeping = removeAbandonedCaches(cache).catch(() => {});
  const close = async (): Promise<void> => {
    closing.abort();
    await Promise.all([touching, sweeping, server.close(0), proxy?.close()]);
    await downloads.settled();
    await releaseHubCache(cache, named).catch(() => {});
    await downloads.releaseAll();
  };
  const provide = (directory: string): void => {
    const loaded = named.map(({ loading, ...each }) => (loading === undefined ? each : { ...each, directory }));
    mirror = new EngineMirror({ ...parts, named: loaded });
    heads.clear();
  };
  // Clients do not retry after this status.
  return { heads, provide, refuse: (message) => void (failure = new HubError(424, message)), close };
}

/** The way to the Hub, if the user has allowed one. Throws for wrong proxy settings. */
export function hubProxyOf({ clock }: Context) {
  const isOpen = hubModeOf(process.env) === "open";
  const ownEndpoint = (isOpen && process.env["HF_ENDPOINT"]?.trim()) || undefined;
  const endpoint = normalEndpoint(ownEndpoint ?? publicHub);
  const proxy = isOpen
    ? new HubProxy({
        endpoint,
        mayBeMirror: endpoint !== publicHub,
        outbound: readOutboundSettings(process.env),
        clock,
      })
    : undefined;
  return { proxy, ownEndpoint };
}

function startsWithSecret(path: string, secret: string): boolean {
  const given = Buffer.from(path.slice(0, secret.length));
  const wanted = Buffer.from(secret);
  return given.length === wanted.length && timingSafeEqual(given, wanted);
}
