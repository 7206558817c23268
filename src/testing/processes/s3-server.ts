/**
 * Real S3 servers for tests, each on its own directory: versitygw (Apache-2.0), which is built if necessary, and
 * conda-forge's MinIO for a second opinion. `findS3Server` reports an unavailable server, and its tests are skipped by
 * name.
 */

import fs from "node:fs";
import path from "node:path";
import { findCondaProgram } from "./conda-program.ts";
import { findGoProgram, type GoProgram } from "./go-program.ts";
import { type Launch, type ServerPlace, startServerProgram } from "./server-program.ts";

/** Package of conda-forge. */
const minio = "minio-server=2025.01.20.14.49.07";
const versitygw = { module: "github.com/versity/versitygw", version: "v1.8.0" };

export type S3Server = {
  readonly endpoint: string;
  readonly region: string;
  readonly accessKeyId: string;
  readonly secretAccessKey: string;
  /** The directory in which objects are stored as files, for tests to inspect and damage. */
  readonly directory: string;
  readonly makeBucket: (name: string) => void;
  readonly close: () => Promise<void>;
  /** Pauses the server. Connections stay open. */
  readonly freeze: () => void;
  readonly thaw: () => void;
};

export type S3ServerName = "versitygw" | "minio";
export type FoundS3Server =
  { readonly name: S3ServerName; readonly binary: string } | { readonly name: S3ServerName; readonly missing: string };

const accessKeyId = "headpond-test";
const secretAccessKey = "headpond-test-secret";
const region = "us-east-1";

export async function findS3Server(name: S3ServerName = "versitygw"): Promise<FoundS3Server> {
  return { name, ...(await (name === "minio" ? findCondaProgram(name, minio) : findGoProgram(name, versitygw))) };
}

/** The tests that versitygw has for S3 servers. */
export function findS3Suite(): Promise<GoProgram> {
  return findGoProgram("versitygw-suite", versitygw);
}

/** Each of the servers, or why it cannot be had. */
export async function startS3Servers(): Promise<
  readonly { readonly name: S3ServerName; readonly missing?: string; readonly server?: S3Server }[]
> {
  const servers = [];
  for (const name of ["versitygw", "minio"] as const) {
    const found = await findS3Server(name);
    servers.push("missing" in found ? { name, missing: found.missing } : { name, server: await startS3Server(found) });
  }
  return servers;
}

const launches: Readonly<Record<S3ServerName, (address: string, directory: string) => Launch>> = {
  versitygw: (address, directory) => ({
    args: ["-q", "--keep-alive", "--port", address, "--region", region, "posix", directory],
    env: { ROOT_ACCESS_KEY: accessKeyId, ROOT_SECRET_KEY: secretAccessKey },
  }),
  minio: (address, directory) => ({
    args: ["server", "--quiet", "--address", address, "--console-address", "127.0.0.1:0", directory],
    env: { MINIO_ROOT_USER: accessKeyId, MINIO_ROOT_PASSWORD: secretAccessKey, MINIO_BROWSER: "off" },
  }),
};

export async function startS3Server(
  found: { readonly name: S3ServerName; readonly binary: string },
  place?: ServerPlace,
): Promise<S3Server> {
  const host = place?.host ?? "127.0.0.1";
  const launch = (port: number, directory: string): Launch => launches[found.name](`${host}:${port}`, directory);
  const { port, directory, close, freeze, thaw } = await startServerProgram(found.binary, launch, place);
  return {
    endpoint: `http://${host}:${port}`,
    region,
    accessKeyId,
    secretAccessKey,
    directory,
    // A directory is a bucket to both.
    makeBucket: (name) => fs.mkdirSync(path.join(directory, name)),
    close,
    freeze,
    thaw,
  };
}
