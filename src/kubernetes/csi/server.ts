/**
 * The driver's gRPC services on two unix sockets: CSI identity and node, and the registration that the kubelet looks
 * for, so that no registrar sidecar is needed. Requests are never logged, because they contain tokens.
 */

import { type handleUnaryCall, Server, ServerCredentials, type ServiceDefinition, status } from "@grpc/grpc-js";
import { type ErrorCode, HeadpondError, toHeadpondError } from "../../base/errors.ts";
import type { Clock } from "../../io/clock.ts";
import { type Disk, unlinkIfThere } from "../../io/disk/disk.ts";
import type { Logger } from "../../io/logger.ts";
import type { CsiMetrics } from "./metrics.ts";
import type { PodCommits } from "./pod-commits.ts";
import {
  driverName,
  identityService,
  nodeService,
  type PublishRequest,
  type RegistrationStatus,
  registrationService,
  type UnpublishRequest,
} from "./protocol.ts";
import {
  type CompileCacheRequest,
  parseCompileCacheRequest,
  parsePublishRequest,
  parseTarget,
} from "./volume-request.ts";
import type { Volumes } from "./volumes.ts";

/** The kubelet allows two minutes for a call, and doubles its pause after each error, so calls are held that long. */
const callMaxMs = 115_000;
/** The part of a call's time that is used, so that the reply arrives before the deadline. */
const deadlineShare = 0.95;
/** How long `close` lets replies leave. */
const closeGraceMs = 1000;

/** All other errors are `UNAVAILABLE` if they are retryable, else `INTERNAL`. */
const statuses: Partial<Record<ErrorCode, status>> = {
  invalid: status.INVALID_ARGUMENT,
  "not-found": status.NOT_FOUND,
  "not-a-directory": status.NOT_FOUND,
  "already-exists": status.ALREADY_EXISTS,
  denied: status.PERMISSION_DENIED,
  unauthenticated: status.UNAUTHENTICATED,
  "no-space": status.RESOURCE_EXHAUSTED,
  unsupported: status.FAILED_PRECONDITION,
  timeout: status.DEADLINE_EXCEEDED,
  cancelled: status.ABORTED,
};

export type CsiServerOptions = {
  /** The kubelet's root directory, which has the same path here as on the node. */
  readonly kubeletDirectory: string;
  readonly nodeName: string;
  readonly version: string;
  readonly volumes: Pick<Volumes, "publish" | "unpublish" | "requireVisible">;
  readonly commits: PodCommits;
  readonly compileCaches: {
    publish(request: CompileCacheRequest): Promise<void>;
    release(target: string): Promise<void>;
  };
  readonly metrics: CsiMetrics;
  readonly disk: Disk;
  readonly clock: Clock;
  readonly logger: Logger;
};

type Handler = (request: never, signal: AbortSignal) => object | Promise<object>;

export class CsiServer {
  readonly socket: string;
  readonly #options: CsiServerOptions;
  readonly #server = new Server();

  constructor(options: CsiServerOptions) {
    const { kubeletDirectory, nodeName, version, volumes, commits, compileCaches, metrics, logger } = options;
    this.#options = options;
    this.socket = `${kubeletDirectory}/plugins/${driverName}/csi.sock`;
    this.#add(identityService, {
      GetPluginInfo: () => ({ name: driverName, vendorVersion: version }),
      GetPluginCapabilities: () => ({}),
      Probe: () => ({}),
    });
    this.#add(nodeService, {
      NodeGetInfo: () => ({ nodeId: nodeName }),
      NodeGetCapabilities: () => ({}),
      NodePublishVolume: async (request: PublishRequest, signal) => {
        const cache = parseCompileCacheRequest(request);
        if (cache === undefined)
          await volumes.publish(await commits.apply(parsePublishRequest(request), signal), signal);
        else await volumes.requireVisible(cache.target).then(() => compileCaches.publish(cache));
        return {};
      },
      NodeUnpublishVolume: async (request: UnpublishRequest) => {
        const target = parseTarget(request);
        await compileCaches.release(target);
        await volumes.unpublish(target);
        return {};
      },
    });
    this.#add(registrationService, {
      GetInfo: () => ({ type: "CSIPlugin", name: driverName, endpoint: this.socket, supportedVersions: ["1.0.0"] }),
      NotifyRegistrationStatus: ({ pluginRegistered = false, error }: RegistrationStatus) => {
        metrics.isRegistered = pluginRegistered;
        if (pluginRegistered) logger.info("the kubelet has registered the driver");
        else logger.error("the kubelet has refused the driver", { error });
        return {};
      },
    });
  }

  /** Replaces the sockets of an earlier run. */
  async listen(): Promise<void> {
    const { kubeletDirectory, disk } = this.#options;
    const registry = `${kubeletDirectory}/plugins_registry`;
    await disk.stat(registry).catch((cause: unknown) => {
      throw new HeadpondError("invalid", `${registry} does not exist: set --kubelet-dir to the kubelet's root`, {
        cause,
      });
    });
    await disk.makeDirectory(`${kubeletDirectory}/plugins/${driverName}`);
    for (const socket of [this.socket, `${registry}/${driverName}-reg.sock`]) {
      await unlinkIfThere(disk, socket);
      await new Promise((resolve, reject) => {
        this.#server.bindAsync(`unix://${socket}`, ServerCredentials.createInsecure(), (error, port) =>
          error === null ? resolve(port) : reject(new HeadpondError("unavailable", `${socket}: ${error.message}`)),
        );
      });
    }
  }

  async close(): Promise<void> {
    const { promise, resolve } = Promise.withResolvers<unknown>();
    const timer = this.#options.clock.timer(closeGraceMs, () => resolve(undefined));
    this.#server.tryShutdown(resolve);
    await promise;
    timer.clear();
    this.#server.forceShutdown();
  }

  #add(service: ServiceDefinition, handlers: Readonly<Record<string, Handler>>): void {
    const entries = Object.entries(handlers).map(([name, handler]) => [name, this.#unary(name, handler)] as const);
    this.#server.addService(service, Object.fromEntries(entries));
  }

  #unary(method: string, handler: Handler): handleUnaryCall<unknown, object> {
    const { clock, metrics } = this.#options;
    return (call, reply) => {
      const ended = new AbortController();
      const leftMs = (Number(call.getDeadline()) - clock.wallMs()) * deadlineShare;
      const timer = clock.timer(Math.max(0, Math.min(callMaxMs, leftMs)), () => ended.abort());
      call.once("cancelled", () => ended.abort());
      const serve = async (): Promise<void> => {
        let code = status.OK;
        try {
          reply(null, await handler(call.request as never, ended.signal));
        } catch (thrown) {
          const error = toHeadpondError(thrown);
          code = statuses[error.code] ?? (error.retryable ? status.UNAVAILABLE : status.INTERNAL);
          reply({ code, details: error.message });
        }
        timer.clear();
        metrics.request(method, status[code]);
      };
      void serve();
    };
  }
}
