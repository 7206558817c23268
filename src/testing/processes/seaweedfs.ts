/** SeaweedFS from conda-forge. Its buckets are real directories, and with versioning it answers HEAD for each of them. */

import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { CreateBucketCommand, PutBucketVersioningCommand, S3Client } from "@aws-sdk/client-s3";
import { polling } from "../until.ts";
import { findCondaProgram } from "./conda-program.ts";
import { freePorts } from "./role-process.ts";
import { startServerProgram } from "./server-program.ts";

const credentials = { accessKeyId: "headpond-test", secretAccessKey: "headpond-test-secret" };
const region = "us-east-1";
const portOptions = ["master", "volume", "filer"].flatMap((part) => [`${part}.port`, `${part}.port.grpc`]);

export const findSeaweedFs = () => findCondaProgram("weed", "seaweedfs=4.18");

/** Starts a server with one versioned bucket. `options` are those of a mount. */
export async function startSeaweedFs(binary: string, bucket: string) {
  const names = [...portOptions, "s3.port.grpc"];
  const ports = await freePorts(names.length);
  const { port, close } = await startServerProgram(binary, (s3Port, directory) => {
    const keys = [{ accessKey: credentials.accessKeyId, secretKey: credentials.secretAccessKey }];
    const config = join(directory, "keys.json");
    writeFileSync(config, JSON.stringify({ identities: [{ name: "test", credentials: keys, actions: ["Admin"] }] }));
    const args = [
      ...["server", `-dir=${directory}`, "-ip=127.0.0.1", "-master.telemetry=false", "-master.volumeSizeLimitMB=256"],
      ...["-volume.max=30", "-s3", `-s3.config=${config}`, `-s3.port=${s3Port}`, "-s3.port.iceberg=0"],
      ...names.map((name, i) => `-${name}=${ports[i]}`),
    ];
    return { args };
  });
  const endpoint = `http://127.0.0.1:${port}`;
  const client = new S3Client({ endpoint, region, credentials: { ...credentials }, forcePathStyle: true });
  // It listens before its filer is ready.
  const create = () => client.send(new CreateBucketCommand({ Bucket: bucket })).catch(() => undefined);
  await polling({ timeoutMs: 60_000, intervalMs: 200 })("the bucket exists", create);
  await client.send(new PutBucketVersioningCommand({ Bucket: bucket, VersioningConfiguration: { Status: "Enabled" } }));
  client.destroy();
  return { options: { endpoint, region, ...credentials }, close };
}
