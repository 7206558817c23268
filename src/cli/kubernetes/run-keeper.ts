/** Assembles the keeper of lazy volumes, with its health checks and metrics. */

import { realpathSync } from "node:fs";
import { resolve } from "node:path";
import { formatAddress, parseAddress } from "../../base/address.ts";
import { HeadpondError } from "../../base/errors.ts";
import { defaultOptions, type MountOptions, parseMountOptions } from "../../gateway/fuse/options.ts";
import { requireLinux } from "../../io/fuse/linux.ts";
import { type HttpHandler, HttpServer } from "../../io/http/server.ts";
import { Metrics } from "../../io/metrics.ts";
import { createLogger } from "../../io/pino-logger.ts";
import { addKeeperMetrics } from "../../kubernetes/csi/metrics.ts";
import type { Context } from "../core/context.ts";
import { Keepers } from "../fuse/keepers.ts";
import { NodeKeeper } from "./node-keeper.ts";
import { statusHandler } from "./status-handler.ts";

type KeeperFlags = {
  readonly socket: string;
  readonly runDirectory: string | undefined;
  readonly mountOptions: string;
  readonly http: string;
};

/** Resolves when the context's signal has fired and the mounts are in other hands. */
export async function runKeeper(context: Context, flags: KeeperFlags): Promise<void> {
  const { clock, signal } = context;
  const options = volumeOptions(flags.mountOptions);
  const address = parseAddress(flags.http);
  const linux = await requireLinux();
  const given = new Keepers(linux, flags.runDirectory);
  given.prepare();
  const keepers = new Keepers(linux, realpathSync(given.directory));
  const logger = createLogger({ level: context.flags.verbose === true ? "debug" : "info" });
  const keeper = new NodeKeeper({ linux, clock, logger, keepers, options, workerSocket: resolve(flags.socket) });
  const http = new HttpServer({ clock, logger, handler: keeperStatus(keeper) });
  try {
    const endpoints = { http: `http://${formatAddress(await http.listen(address))}` };
    const running = keeper.run(signal);
    context.output.message({ event: "ready", endpoints }, `ready: ${keepers.directory}; Ctrl-C stops`);
    await running;
  } finally {
    await http.close(0);
  }
}

/** The other options would change what a volume shows, or to whom. */
function volumeOptions(text: string): MountOptions {
  const given = parseMountOptions([text]);
  const { passthrough, prefetch, timeoutMs } = given;
  const options = { ...defaultOptions, passthrough, prefetch, timeoutMs };
  if (JSON.stringify(options) === JSON.stringify(given)) return options;
  throw new HeadpondError("invalid", `-o ${text}: volumes take only the options passthrough, prefetch and timeout`);
}

function keeperStatus(keeper: NodeKeeper): HttpHandler {
  const metrics = new Metrics();
  addKeeperMetrics(metrics, () => keeper.states);
  return statusHandler(metrics, "/readyz", () =>
    keeper.isReady ? undefined : "the keeper has not taken over all mounts yet: see its log",
  );
}
