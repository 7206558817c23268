/**
 * The Hub mirror of each pod that has volumes, at `/pods/POD_UID`: `main` of a volume's model is the mounted commit, and
 * the weights that the pod downloads are leased until its volumes are removed, or newer adapters replace them.
 *
 * The address is no secret. With access control on, each request needs a token that may read the volumes' models, and
 * the cluster is asked with that token.
 */

import { HeadpondError, toHeadpondError } from "../../base/errors.ts";
import type { WorkerId } from "../../base/ids.ts";
import type { ConnectOptions, HeadpondClient } from "../../client/connect.ts";
import { type GatewayCaller, GatewayCallers, needsToken } from "../../gateway/gateway-callers.ts";
import { EngineMirror } from "../../gateway/hub/engine-mirror.ts";
import type { EngineAccess, NamedRepository } from "../../gateway/hub/engine-repositories.ts";
import { sendHubError } from "../../gateway/hub/error.ts";
import { FetchedLeases, type FetchedModel, type LeaseHost } from "../../gateway/hub/fetched-leases.ts";
import { gatewayMetrics } from "../../gateway/measured.ts";
import type { Clock } from "../../io/clock.ts";
import { digestHex } from "../../io/hash/hash.ts";
import type { HttpHandler } from "../../io/http/server.ts";
import { type PresentedTokens, parseAuthorization } from "../../io/http/shown-tokens.ts";
import type { LocalRule } from "../../io/local-rule.ts";
import type { Logger } from "../../io/logger.ts";
import type { Metrics } from "../../io/metrics.ts";
import { podMirrorLeaseMetric } from "./metrics.ts";
import type { Volume } from "./volume.ts";
import type { VolumeRecord } from "./volume-store.ts";
import type { Volumes } from "./volumes.ts";

type Dependencies = {
  readonly local?: LocalRule | undefined;
  readonly volumes: Pick<Volumes, "ofPod">;
  /** Authenticates as this node. It acts for pods only while access control is off. */
  readonly node: HeadpondClient;
  /** Without a token it authenticates as this node. */
  readonly connectAs: (token: ConnectOptions["token"], pod?: Pick<ConnectOptions, "hubToken">) => HeadpondClient;
  readonly worker: () => Promise<WorkerId>;
  readonly clock: Clock;
  readonly logger: Logger;
  readonly metrics: Metrics;
};

type MountedModel = NamedRepository & { readonly source: NonNullable<NamedRepository["source"]> };

/** One caller of one pod's mirror. */
type Session = {
  readonly pod: string;
  readonly mirror: EngineMirror;
  readonly client: HeadpondClient;
  /** The kubelet rotates a pod's token. */
  readonly latest: { token: string };
};

const sessionsMax = 1024;
const authorizeMs = 8000;
const refusal = "a pod's mirror serves only downloads";

export class PodMirrors {
  readonly handle: HttpHandler;
  readonly #deps: Dependencies;
  readonly #countLease: (result: "ok" | "failed") => void;
  readonly #callers: GatewayCallers;
  /** By pod, caller, Hub token and mounted models, oldest first. */
  readonly #sessions = new Map<string, Session>();
  /** By the first volume of a pod, whose sessions share them. */
  readonly #leases = new WeakMap<Volume, FetchedLeases>();

  constructor(dependencies: Dependencies) {
    this.#deps = dependencies;
    this.#callers = new GatewayCallers({
      client: dependencies.node,
      clock: dependencies.clock,
      local: dependencies.local,
    });
    this.#countLease = podMirrorLeaseMetric(dependencies.metrics);
    this.handle = gatewayMetrics(dependencies.metrics, dependencies.clock)("pod-mirror", this.#respond);
  }

  readonly #respond: HttpHandler = async (request, response) => {
    const [prefix = "", pod = ""] = /^\/pods\/([\w-]+)/.exec(request.path) ?? [];
    const tokens = parseAuthorization(request.headers);
    try {
      const caller = await this.#callers.find(tokens.own === undefined ? {} : { token: tokens.own });
      if (!caller.isLimited) this.#callers.local.require(request);
      if (caller.isAnonymous) throw needsToken("a pod's mirror");
      const { mirror, client } = await this.#sessionOf(pod, caller, tokens);
      await mirror.handle(prefix, { client, hubToken: tokens.hub }, request, response);
    } catch (error) {
      if (response.headSent) throw error;
      sendHubError(response, toHeadpondError(error), false);
    }
  };

  async close(): Promise<void> {
    await Promise.all(Array.from(this.#sessions.values(), async ({ client }) => client.close()));
  }

  async #sessionOf(pod: string, caller: GatewayCaller, { own = "", hub }: PresentedTokens): Promise<Session> {
    const { volumes, connectAs, clock } = this.#deps;
    const all = volumes.ofPod(pod);
    const [first] = all;
    if (first === undefined) {
      throw new HeadpondError(
        "not-found",
        "that pod has no model volume on this node: use /pods/POD_UID with its own UID",
      );
    }
    const named = all.map(({ record }) => mountedModel(record));
    for (const { source } of named) caller.require("read", source.path);
    const key = digestHex("sha256", JSON.stringify([first.record.id, caller.isLimited, caller.name, hub, named]));
    if (!this.#sessions.has(key) && caller.isLimited) await this.#requireHubAccess(named, own, hub);
    let session = this.#sessions.get(key);
    if (session === undefined) {
      this.#dropOldSessions();
      const latest = { token: own };
      const mirror = new EngineMirror({
        named,
        leases: this.#leasesOf(first),
        adapters: first.adapters,
        refusal,
        clock,
      });
      session = {
        pod,
        latest,
        mirror,
        client: connectAs(caller.isLimited ? () => latest.token : undefined, { hubToken: hub }),
      };
      this.#sessions.set(key, session);
    }
    session.latest.token = own;
    return session;
  }

  /** The Hub decides who may read a gated model, as it did for the volume. */
  async #requireHubAccess(named: readonly MountedModel[], own: string, token: string | undefined): Promise<void> {
    await using client = this.#deps.connectAs(own);
    const access = { to: "bytes", timeoutMs: authorizeMs, token } as const;
    for (const { source } of named) await client.authorize(source.path, access);
  }

  #dropOldSessions(): void {
    for (const [key, { pod, client }] of this.#sessions) {
      if (this.#sessions.size < sessionsMax && this.#deps.volumes.ofPod(pod).length > 0) continue;
      this.#sessions.delete(key);
      client.close().catch(() => {});
    }
  }

  #leasesOf(volume: Volume): FetchedLeases {
    const { worker, clock } = this.#deps;
    const host: LeaseHost = {
      acquire: (id, model, access) => this.#lease(volume, id, model, access),
      makeEvictable: async (id) => volume.retireFetched(id, await worker(), "makeEvictable"),
      release: async (id) => volume.retireFetched(id, await worker(), "release"),
    };
    return this.#leases.getOrInsertComputed(
      volume,
      () => new FetchedLeases({ host, clock, earlier: volume.record.fetched }),
    );
  }

  async #lease(volume: Volume, id: string, model: FetchedModel, { client }: EngineAccess): Promise<void> {
    const { worker, logger } = this.#deps;
    const { pod, target } = volume.record;
    try {
      const terms = {
        worker: await worker(),
        holder: `pod ${pod?.namespace}/${pod?.name}`,
        kind: "permanent",
        endsWithBoot: true,
      } as const;
      await volume.leaseFetched(id, (key, signal) => client.acquireModel(model, { ...terms, key, signal }));
      this.#countLease("ok");
    } catch (error) {
      this.#countLease("failed");
      logger.warn("could not lease a model that a pod downloads", { target, model: model.name, error });
      throw error;
    }
  }
}

/** A lazy volume's files come from the cluster until its load has ended. Throws `unavailable` before the mount. */
function mountedModel({ spec, model, exported, pinned, commit = pinned?.commit }: VolumeRecord): MountedModel {
  const path = pinned?.path ?? exported?.path;
  if (model === undefined || commit === undefined || path === undefined) {
    throw new HeadpondError("unavailable", `${spec.model} is not mounted yet, or was mounted by an earlier release`);
  }
  return {
    kind: "model",
    name: model.name,
    commit,
    refs: model.revision === undefined ? [] : [model.revision],
    directory: exported?.directory,
    source: { path, version: pinned?.version ?? commit },
    selection: spec.selection,
  };
}
