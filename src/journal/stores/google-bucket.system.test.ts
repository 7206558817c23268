/** The contract of shared stores on a server that speaks as Google Cloud Storage does; and tokens as a machine in that cloud gets them. */

import assert from "node:assert/strict";
import fs from "node:fs";
import http from "node:http";
import type { AddressInfo } from "node:net";
import os from "node:os";
import path from "node:path";
import { after, test } from "node:test";
import { NodeDisk } from "../../io/disk/node-disk.ts";
import { silentLogger } from "../../io/logger.ts";
import { Metrics } from "../../io/metrics.ts";
import { NodeClock } from "../../io/node-clock.ts";
import { sharedStoreContract } from "../../testing/contracts/shared-store.ts";
import { type GoogleServer, startGoogleServer } from "../../testing/processes/google-server.ts";
import { testSeed } from "../../testing/seed.ts";
import { openSharedStore, type SharedStoreOptions } from "./open-shared-store.ts";
import type { SharedStore } from "./shared-store.ts";

const seed = testSeed();
const disk = new NodeDisk();

const found = await startGoogleServer();
if ("missing" in found) test(`shared google bucket (${found.missing})`, { skip: found.missing }, () => {});
else holdsOn(found);

function holdsOn(server: GoogleServer): void {
  after(() => server.close());
  const { endpoint } = server;
  let buckets = 0;
  for (const prefix of ["", "/deep/prefix"]) {
    const makeHarness = async () => {
      const name = `journal-${++buckets}`;
      await server.makeBucket(name);
      const localDirectory = fs.mkdtempSync(path.join(os.tmpdir(), "headpond-shared-"));
      return {
        open: () => open(`gs://${name}${prefix}`, { endpoint, anonymous: "true", requestTimeout: "60s" }),
        localDisk: disk,
        localDirectory,
        dispose: async () => fs.rmSync(localDirectory, { recursive: true, force: true }),
      };
    };
    const title = `shared google bucket${prefix === "" ? "" : ", below a prefix"}`;
    for (const { name: claim, run } of sharedStoreContract(title, makeHarness, seed)) test(claim, run);
  }
}

test("shared google bucket: a machine in that cloud authenticates with its own account, with one token for many requests", async () => {
  const asked: string[] = [];
  const server = http.createServer((request, response) => {
    asked.push(`${request.url} ${request.headers.authorization ?? ""}`.trim());
    request.resume();
    response.setHeader("metadata-flavor", "Google");
    if (request.url?.includes("/token") === true) {
      response.setHeader("content-type", "application/json");
      response.end(JSON.stringify({ access_token: "of-the-machine", expires_in: 3600, token_type: "Bearer" }));
      return;
    }
    response.statusCode = request.url?.startsWith("/storage/") === true ? 404 : 200;
    response.end(response.statusCode === 404 ? "No such object: b/epochs/1" : "");
  });
  await new Promise<void>((resolve) => server.listen(0, "127.0.0.1", resolve));
  const host = `127.0.0.1:${(server.address() as AddressInfo).port}`;
  const before = { ...process.env };
  Object.assign(process.env, {
    // Otherwise Google's library runs gcloud, which searches for a project.
    GOOGLE_CLOUD_PROJECT: "test",
    GCE_METADATA_HOST: host,
    METADATA_SERVER_DETECTION: "assume-present",
    HOME: "/nowhere",
  });
  try {
    const store = await open("gs://b", { endpoint: `http://${host}` });
    assert.equal(await store.read("epochs/1"), undefined);
    assert.equal(await store.read("epochs/1"), undefined);
    await store.close();
    const reads = asked.filter((line) => line.startsWith("/storage/"));
    assert.deepEqual(reads, Array(2).fill("/storage/v1/b/b/o/epochs%2F1?alt=media Bearer of-the-machine"));
    assert.equal(asked.filter((line) => line.includes("/token")).length, 1, asked.join("\n"));
  } finally {
    process.env = before;
    server.close();
  }
});

function open(uri: string, options: SharedStoreOptions): Promise<SharedStore> {
  const dependencies = { disk, clock: new NodeClock(), logger: silentLogger, metrics: new Metrics(), environment: {} };
  return openSharedStore(uri, options, dependencies);
}
