/** A cluster in memory in which every worker has an S3 gateway of its own, as in production. */

import { GiB } from "../base/units.ts";
import { connect, type HeadpondClient } from "../client/connect.ts";
import { fixedS3Keys } from "../gateway/s3/auth/keys.ts";
import { S3Gateway } from "../gateway/s3/s3.ts";
import { UploadStore } from "../gateway/s3/uploads/store.ts";
import { HttpClient } from "../io/http/client.ts";
import { HttpServer } from "../io/http/server.ts";
import { silentLogger as logger } from "../io/logger.ts";
import type { Worker } from "../worker/worker.ts";
import { MemoryCluster } from "./memory/cluster.ts";
import { MemoryDisk } from "./memory/memory-disk.ts";
import { PausingClock } from "./memory/pausing-clock.ts";

export type S3Worker = {
  readonly worker: Worker;
  /** `http://host:port`. The key is `headpond` with the secret `headpond`. */
  readonly endpoint: string;
  readonly uploads: UploadStore;
  /** Stops the gateway; the worker keeps running. */
  readonly stop: () => Promise<void>;
};

export type S3Workers = AsyncDisposable & {
  readonly cluster: MemoryCluster;
  readonly client: HeadpondClient;
  readonly workers: readonly S3Worker[];
};

const clock = new PausingClock();

/** Starts one worker per cache capacity, and an under store at `/models`. */
export async function startS3Workers(capacities: readonly number[]): Promise<S3Workers> {
  const cluster = await MemoryCluster.start({ workers: [] });
  const client = connect({ masters: cluster.masters });
  const workers: S3Worker[] = [];
  for (const capacityBytes of capacities) workers.push(await startWorker(cluster, client, capacityBytes));
  const close = async (): Promise<void> => {
    await Promise.all(workers.map(({ stop }) => stop()));
    await client.close();
    await cluster.close();
  };
  return { cluster, client, workers, [Symbol.asyncDispose]: close };
}

async function startWorker(cluster: MemoryCluster, client: HeadpondClient, capacityBytes: number): Promise<S3Worker> {
  const started = Promise.withResolvers<S3Gateway>();
  const server = new HttpServer({
    handler: async (request, response) => (await started.promise).handle(request, response),
    clock,
    logger,
  });
  const { host, port } = await server.listen({ host: "127.0.0.1", port: 0 });
  const gateways: Record<string, string> = {};
  const { worker } = await cluster.addWorker({ capacityBytes, gateways });
  const space = worker.cache.uploads;
  const disk = new MemoryDisk();
  const uploads = await UploadStore.open({ disk, directory: "/uploads", capacityBytes: GiB, space, clock, logger });
  const http = new HttpClient({ clock });
  const keys = fixedS3Keys({ headpond: "headpond" });
  const isDraining = (): boolean => worker.isDraining;
  const gateway = new S3Gateway({ client, clock, logger, keys, worker: worker.id, uploads, http, isDraining });
  worker.reportUploads(() => uploads.count);
  started.resolve(gateway);
  gateways["s3"] = `${host}:${port}`;
  worker.announce();
  const isListed = async (): Promise<boolean> =>
    (await client.workers()).workers.some((each) => each.id === worker.id && "s3" in each.gateways);
  while (!(await isListed())) await clock.sleep(10);
  let stopped: Promise<unknown> | undefined;
  const stop = async (): Promise<void> => {
    uploads.close();
    await (stopped ??= Promise.all([server.close(10), gateway.close()]).then(() => http.close()));
  };
  return { worker, endpoint: `http://${host}:${port}`, uploads, stop };
}
