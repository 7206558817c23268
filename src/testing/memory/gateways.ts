/** All gateways over a cluster in memory, on ports of their own. */

import { GiB } from "../../base/units.ts";
import { connect, type HeadpondClient } from "../../client/connect.ts";
import { FilesGateway } from "../../gateway/files.ts";
import { GatewayCallers } from "../../gateway/gateway-callers.ts";
import { HuggingFaceGateway, type HuggingFaceLimits } from "../../gateway/hub/hugging-face.ts";
import type { HubOriginSettings } from "../../gateway/hub/origin.ts";
import { clusterS3Keys, fixedS3Keys, type S3AnonymousAccess } from "../../gateway/s3/auth/keys.ts";
import { S3Gateway } from "../../gateway/s3/s3.ts";
import { type UploadSpace, UploadStore } from "../../gateway/s3/uploads/store.ts";
import type { Clock } from "../../io/clock.ts";
import { HttpClient } from "../../io/http/client.ts";
import { type HttpHandler, HttpServer } from "../../io/http/server.ts";
import { LocalRule } from "../../io/local-rule.ts";
import { silentLogger } from "../../io/logger.ts";
import { MemoryCluster, type MemoryClusterOptions } from "./cluster.ts";
import { MemoryDisk } from "./memory-disk.ts";
import { PausingClock } from "./pausing-clock.ts";
import type { MemoryPolicy } from "./policy.ts";

const unlimitedSpace: UploadSpace = {
  reserve: async () => {},
  noteWritten: () => {},
  release: () => {},
  recover: async () => {},
};

export type MemoryGateways = {
  readonly cluster: MemoryCluster;
  /** The client through which the gateways reach the cluster. */
  readonly client: HeadpondClient;
  /** `http://host:port` of each. */
  readonly files: string;
  readonly hub: string;
  /** Its key is `headpond` with the secret `headpond`. */
  readonly s3: string;
  /** Parts of uploads that the S3 gateway has. */
  readonly uploads: UploadStore;
  /** Every request to the Hub mirror since it was last emptied: `GET /path` or `GET /path bytes=0-9`. */
  readonly hubRequests: string[];
  readonly close: () => Promise<void>;
};

type GatewayOptions = {
  readonly hubLimits?: Partial<HuggingFaceLimits>;
  readonly s3Anonymous?: S3AnonymousAccess;
  readonly s3UploadCapacityBytes?: number;
  /** Its directories are the buckets. */
  readonly s3Root?: string;
  readonly hubOrigin?: HubOriginSettings;
};

/** With two workers and stores at `/models` and `/datasets`, unless told otherwise. */
export async function startMemoryGateways(
  options: MemoryClusterOptions &
    GatewayOptions & {
      /** Replaces the masters' authentication and access policy. */
      readonly policy?: MemoryPolicy;
      /** `cluster.open`, for the gateways. */
      readonly isOpen?: boolean;
      /** The node secret. With it, the gateways follow the first worker's access state, as they do in a real worker. */
      readonly token?: string;
    } = {},
): Promise<MemoryGateways> {
  const clock = new PausingClock();
  const cluster = await MemoryCluster.start({ workers: [{}, {}], mounts: ["/models", "/datasets"], ...options });
  const { token } = options;
  const client = connect({
    masters: cluster.masters,
    immutableOnUnavailable: true,
    clientName: "gateway of tests",
    clock,
    ...(token === undefined ? {} : { token }),
  });
  if (options.policy !== undefined) client.identify = options.policy.identify;
  const access = token === undefined ? undefined : cluster.workers[0]?.worker.access;
  const callers = new GatewayCallers({
    client,
    clock,
    local: new LocalRule(options),
    ...(access === undefined ? {} : { access }),
  });
  const gateways = await serveGateways({ client, callers, clock }, options);
  const close = async (): Promise<void> => {
    await gateways.close();
    await cluster.close();
  };
  return { ...gateways, cluster, close };
}

/** Closing them also closes the client. */
export async function serveGateways(
  {
    client,
    callers,
    clock,
  }: { readonly client: HeadpondClient; readonly callers: GatewayCallers; readonly clock: Clock },
  options: GatewayOptions = {},
): Promise<Omit<MemoryGateways, "cluster">> {
  const servers: HttpServer[] = [];
  const serve = async (handler: HttpHandler): Promise<string> => {
    const server = new HttpServer({ handler: callers.revocable(handler), clock, logger: silentLogger });
    servers.push(server);
    const { host, port } = await server.listen({ host: "127.0.0.1", port: 0 });
    return `http://${host}:${port}`;
  };
  const files = await serve(new FilesGateway({ callers, clock }).handle);
  const { hubLimits = {}, hubOrigin } = options;
  const hubGateway = new HuggingFaceGateway({
    client,
    callers,
    clock,
    logger: silentLogger,
    limits: hubLimits,
    origin: hubOrigin,
  });
  const hubRequests: string[] = [];
  const hub = await serve((request, response) => {
    const range = request.headers["range"];
    hubRequests.push(`${request.method} ${request.target}${range === undefined ? "" : ` ${range}`}`);
    return hubGateway.handle(request, response);
  });
  const keys = clusterS3Keys(callers, fixedS3Keys({ headpond: "headpond" }, options.s3Anonymous));
  const logger = silentLogger;
  const capacityBytes = options.s3UploadCapacityBytes ?? GiB;
  // The gateway is not part of a worker, so no cache limits its uploads.
  const space = unlimitedSpace;
  const uploads = await UploadStore.open({
    disk: new MemoryDisk(),
    directory: "/uploads",
    capacityBytes,
    space,
    clock,
    logger,
  });
  const http = new HttpClient({ clock });
  const root = options.s3Root ?? "/";
  const s3Gateway = new S3Gateway({ client, clock, logger, keys, worker: "w1", uploads, http, root });
  const s3 = await serve(s3Gateway.handle);
  const close = async (): Promise<void> => {
    await Promise.all(servers.map((server) => server.close(10)));
    await s3Gateway.close();
    uploads.close();
    await http.close();
    await client.close();
  };
  return { client, files, hub, s3, uploads, hubRequests, close };
}
