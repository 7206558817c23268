import assert from "node:assert/strict";
import fs from "node:fs";
import os from "node:os";
import path from "node:path";
import { after, test } from "node:test";
import { isHeadpondError } from "../../base/errors.ts";
import { NodeDisk } from "../../io/disk/node-disk.ts";
import { silentLogger } from "../../io/logger.ts";
import { Metrics } from "../../io/metrics.ts";
import { NodeClock } from "../../io/node-clock.ts";
import { rejectsWith, sharedStoreContract } from "../../testing/contracts/shared-store.ts";
import { type S3Server, type S3ServerName, startS3Servers } from "../../testing/processes/s3-server.ts";
import { testSeed } from "../../testing/seed.ts";
import { openSharedStore, type SharedStoreOptions } from "./open-shared-store.ts";
import type { SharedStore } from "./shared-store.ts";

const seed = testSeed();

// Servers first: a skipped test that ends while one still starts would be the end of the file.
for (const { name, missing, server } of await startS3Servers()) {
  if (server === undefined) test(`shared bucket on ${name} (${missing})`, { skip: missing }, () => {});
  else holdsOn(name, server);
}

function holdsOn(serverName: S3ServerName, server: S3Server): void {
  after(() => server.close());
  const disk = new NodeDisk();
  let buckets = 0;

  const newBucket = (): string => {
    server.makeBucket(`journal-${++buckets}`);
    return `journal-${buckets}`;
  };
  const open = (uri: string, options: SharedStoreOptions = {}): Promise<SharedStore> =>
    openSharedStore(
      uri,
      { endpoint: server.endpoint, accessKeyId: server.accessKeyId, secretAccessKey: "env:SECRET", ...options },
      {
        disk,
        clock: new NodeClock(),
        logger: silentLogger,
        metrics: new Metrics(),
        environment: { SECRET: server.secretAccessKey },
      },
    );

  for (const prefix of ["", "/deep/prefix"]) {
    const makeHarness = async () => {
      const uri = `s3://${newBucket()}${prefix}`;
      const localDirectory = fs.mkdtempSync(path.join(os.tmpdir(), "headpond-shared-"));
      return {
        open: () => open(uri, { requestTimeout: "60s" }),
        localDisk: disk,
        localDirectory,
        dispose: async () => fs.rmSync(localDirectory, { recursive: true, force: true }),
      };
    };
    const name = `shared bucket on ${serverName}${prefix === "" ? "" : ", below a prefix"}`;
    for (const { name: claim, run } of sharedStoreContract(name, makeHarness, seed)) test(claim, run);
  }

  test(`shared bucket on ${serverName}: a missing bucket is named in the error, and wrong keys are denied`, async () => {
    const nowhere = await open("s3://no-such-bucket");
    for (const call of [() => nowhere.read("epochs/1"), () => nowhere.create("epochs/1", new Uint8Array(1))]) {
      await assert.rejects(
        call,
        (error) => isHeadpondError(error, "unavailable") && /does not exist/.test(error.message),
      );
    }
    await nowhere.close();
    const wrong = await open(`s3://${newBucket()}`, { secretAccessKey: "wrong" });
    await rejectsWith("denied", () => wrong.read("epochs/1"), "a read with wrong keys");
    await rejectsWith("denied", () => wrong.create("epochs/1", new Uint8Array(1)), "a create with wrong keys");
    await wrong.close();
  });
}
