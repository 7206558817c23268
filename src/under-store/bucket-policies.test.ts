/** The requests that buckets with customer-managed keys, soft delete or a narrow role receive. */

import assert from "node:assert/strict";
import { type TestContext, test } from "node:test";
import { silentLogger } from "../io/logger.ts";
import { Metrics } from "../io/metrics.ts";
import { NodeClock } from "../io/node-clock.ts";
import { bodyOf } from "../testing/contracts/under-store.ts";
import { MemoryDisk } from "../testing/memory/memory-disk.ts";
import { startAnsweringServer } from "../testing/processes/scripted-answers.ts";
import { markName } from "./google/resource.ts";
import { openUnderStore } from "./open.ts";
import { stagedName } from "./staging.ts";

async function open(context: TestContext, uri: string, options: Record<string, string>) {
  const server = await startAnsweringServer();
  context.after(() => server.close());
  const dependencies = {
    disk: new MemoryDisk(),
    clock: new NodeClock(),
    logger: silentLogger,
    metrics: new Metrics(),
    environment: {},
  };
  const store = await openUnderStore(uri, { endpoint: server.origin, ...options }, dependencies);
  context.after(() => store.close());
  return { server, store, staging: store.staging ?? assert.fail("no staging") };
}

const s3 = { region: "us-east-1", accessKeyId: "a", secretAccessKey: "b" };
const anonymous = "true";

test("S3 gets the signed key with each request that creates an object, and with no other", async (context) => {
  const { server, store, staging } = await open(context, "s3://bucket", { ...s3, kmsKey: "alias/models" });
  const object = { status: 200, headers: { etag: '"e"', "content-length": 0 } };
  const copied = { status: 200, body: '<R><ETag>"e"</ETag></R>' };
  server.answer(
    { status: 200, body: "<R><UploadId>1</UploadId></R>" },
    object,
    object,
    { status: 200, body: "<ListBucketResult><IsTruncated>false</IsTruncated></ListBucketResult>" },
    copied,
    object,
    { status: 204 },
    object,
    object,
  );
  await staging.stage("a", await staging.begin("a"), { body: bodyOf("x") });
  await store.rename("a", "b");
  await store.write("c", { body: bodyOf("") });
  const encrypted = server.asked.filter(({ headers }) => headers["x-amz-server-side-encryption"] === "aws:kms");
  assert.deepEqual(
    encrypted.map((each) => server.asked.indexOf(each)),
    [0, 4, 7],
  );
  for (const { headers } of encrypted) {
    assert.equal(headers["x-amz-server-side-encryption-aws-kms-key-id"], "alias/models");
    assert.match(String(headers["authorization"]), /aws-kms-key-id/);
  }
  await assert.rejects(
    open(context, "s3://bucket", { ...s3, kmsKey: "k", serverSideEncryption: "AES256" }),
    /must be aws:kms/,
  );
});

test("Google moves a staged object, and copies it with the key only if the server cannot", async (context) => {
  const kmsKey = "projects/p/locations/l/keyRings/r/cryptoKeys/k";
  const object = { status: 200, body: JSON.stringify({ name: "a", generation: "1", metadata: { [markName]: "m" } }) };
  for (const canMove of [true, false]) {
    const { server, staging } = await open(context, "gs://bucket", { anonymous, kmsKey, requestsMax: "1" });
    const absent = { status: 404, body: '{"error":{"errors":[{"reason":"notFound"}]}}' };
    const moving = canMove ? [object] : [{ status: 501 }, { status: 200, body: '{"done":true}' }];
    server.answer(object, object, absent, ...moving, object, absent);
    const handle = stagedName("12345678");
    await staging.publish("a", handle, {
      ...(await staging.stage("a", handle, { body: bodyOf("x") })),
      ifAbsent: true,
    });
    const [upload, move, copy] = server.asked
      .filter(({ method }) => method === "POST")
      .map(({ url }) => decodeURIComponent(url));
    assert.ok(upload?.endsWith(`&kmsKeyName=${kmsKey}`));
    assert.ok(move?.endsWith("/moveTo/o/a?ifSourceGenerationMatch=1&ifGenerationMatch=0"));
    assert.equal(copy?.endsWith(`&destinationKmsKeyName=${kmsKey}`), canMove ? undefined : true);
  }
});

test("a Google account that may not delete stages nothing", async (context) => {
  const { server, staging } = await open(context, "gs://bucket", { anonymous });
  server.answer({ status: 403 });
  await assert.rejects(staging.begin("a"), { code: "denied" });
});

test("Azure gets the encryption scope with the blocks and their commit", async (context) => {
  const { server, staging } = await open(context, "az://models", { anonymous, encryptionScope: "weights" });
  server.answer({ status: 201 }, { status: 404 }, { status: 201, headers: { etag: '"e"' } });
  const handle = await staging.begin("a");
  await staging.publish("a", handle, await staging.stage("a", handle, { body: bodyOf("x") }));
  assert.deepEqual(
    server.asked.map(({ headers }) => headers["x-ms-encryption-scope"]),
    ["weights", undefined, "weights"],
  );
});
