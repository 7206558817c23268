/** Opens the socket at which a worker takes over FUSE mounts from their keepers. */

import { realpath } from "node:fs/promises";
import { join } from "node:path";
import type { Config } from "../base/config.ts";
import { errnoOf } from "../base/errors.ts";
import type { HeadpondClient } from "../client/connect.ts";
import { FuseServer } from "../gateway/fuse/server.ts";
import type { GatewayCallers } from "../gateway/gateway-callers.ts";
import { listenOn } from "../io/fuse/channel.ts";
import { loadLinux } from "../io/fuse/linux.ts";
import type { Metrics } from "../io/metrics.ts";
import { fuseReadWindowBytes } from "../worker/scaled-limits.ts";
import type { Worker } from "../worker/worker.ts";
import { workerSocketName } from "./fuse-socket.ts";
import type { Runtime } from "./serve.ts";
import { version } from "./version.ts";
import { memoryLimitBytes } from "./worker-threads.ts";

/** Undefined where mounts are not possible. A worker runs without them. */
export async function serveFuse(
  config: Config,
  { clock, logger, disk }: Runtime,
  parts: {
    readonly client: HeadpondClient;
    readonly callers: GatewayCallers;
    readonly worker: Worker;
    readonly metrics: Metrics;
  },
): Promise<{ readonly socket: string; close(): Promise<void> } | undefined> {
  const { client, callers, worker, metrics } = parts;
  const linux = await loadLinux();
  if (linux === undefined) return undefined;
  const directories = await Promise.all(config["worker.dirs"].map(({ path }) => realpath(path).catch(() => path)));
  const server = new FuseServer({
    linux,
    clock,
    logger: logger.child({ gateway: "fuse" }),
    metrics,
    directories,
    spools: { disk, path: join(directories[0] ?? "", "spool"), space: worker.cache.uploads },
    readWindowBytesMax: fuseReadWindowBytes(memoryLimitBytes()),
    cache: worker.heldFiles,
    waits: worker.waits,
    worker: worker.id,
    version,
    accessFor: (credentials) => ({
      client,
      caller: async () => {
        const { token, hubToken } = credentials();
        const caller = await callers.find(token === undefined ? {} : { token });
        return {
          client: caller.clientWith(hubToken),
          require: (right, path) => caller.require(right, path),
          requireWhole: (path) => caller.requireWhole(path),
          requireBytes: (path, { mountId }) => caller.requireBytes(path, mountId, hubToken),
        };
      },
    }),
  });
  const socket = join(directories[0] ?? "", workerSocketName);
  try {
    const listener = listenOn(linux, socket, (accepted) => server.accept(accepted));
    const close = (): Promise<void> => {
      listener.close();
      return server.close();
    };
    return { socket, close };
  } catch (error) {
    logger.warn("this worker cannot serve FUSE mounts: its socket could not be created", {
      socket,
      code: errnoOf(error),
    });
    await server.close();
    return undefined;
  }
}
