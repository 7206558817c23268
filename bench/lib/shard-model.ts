/** The model that `load-unshaped` and `load-rates` load: its origin (`shard-origin.ts`), and the mount of that origin. */

import type { ContentDigest } from "../../src/base/file.ts";
import { MiB } from "../../src/base/units.ts";
import type { NodeTlsOptions } from "../../src/io/tls/options.ts";
import type { Cluster, Rig } from "./unshaped-rig.ts";

export type Model = {
  readonly shards: number;
  readonly shardBytes: number;
  readonly digest: ContentDigest["algorithm"] | undefined;
};

/** Returns its port. */
export async function startOrigin(
  rig: Rig,
  { shards, shardBytes, digest }: Model,
  tls?: NodeTlsOptions,
  bytesPerSecond = Number.POSITIVE_INFINITY,
): Promise<number> {
  const identity = tls === undefined ? [] : [tls.certificate, tls.key];
  const args = [shards, shardBytes, digest ?? "none", bytesPerSecond, ...identity];
  return (await rig.server("shard-origin.ts", args)).port;
}

export async function mountOrigin(
  { client }: Cluster,
  path: string,
  model: Model,
  port: number,
  tls?: NodeTlsOptions,
): Promise<void> {
  const { shardBytes, digest } = model;
  const store = { endpoint: `${tls ? "https" : "http"}://127.0.0.1:${port}`, region: "us-east-1", anonymous: "true" };
  await client.mount(path, "s3://bucket", { readOnly: true, options: store });
  const known = (await client.open(`${path}/model/shard-00`)).descriptor;
  // Headpond does not ask the store for the digest of a file of one block.
  if (known.digest?.algorithm !== digest && shardBytes > known.blockSizeBytes) {
    throw new Error(`the shards have the digest ${known.digest?.algorithm}, not ${digest}`);
  }
}

export function describeModel({ shards, shardBytes, digest }: Model): string {
  return `${shards} x ${shardBytes / MiB} MiB with ${digest ?? "no digest"}`;
}
