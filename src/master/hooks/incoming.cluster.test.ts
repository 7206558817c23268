import assert from "node:assert/strict";
import { afterEach, beforeEach, describe, it } from "node:test";
import { isHeadpondError } from "../../base/errors.ts";
import { masterService } from "../../rpc/master-service.ts";
import {
  addHook,
  hookSecret,
  incomingHook,
  mountBucket,
  postToHook,
  s3Records,
  startHooked,
} from "../../testing/fixtures/hooks.ts";
import type { TestMaster } from "../../testing/fixtures/master.ts";

describe("a store that sends change notifications", () => {
  let test: TestMaster;
  beforeEach(async () => {
    ({ test } = await startHooked());
    await mountBucket(test);
    await addHook(test, "bucket", incomingHook());
  });
  afterEach(() => test.close());

  const sizeOf = (path: string): number | undefined => test.namespace.find(path as never)?.sizeBytes;

  it("makes an object known at once, and nothing else", async () => {
    for (const name of ["x.safetensors", "y.safetensors"]) test.memory.put(`acme/tiny/${name}`, new Uint8Array(7));
    const answer = await postToHook(test, "bucket", s3Records(["prod/acme/tiny/x.safetensors"]));
    assert.deepEqual([answer.status, await answer.json()], [200, { looks: 1 }]);
    assert.equal(sizeOf("/models/acme/tiny/x.safetensors"), 7);
    assert.equal(sizeOf("/models/acme/tiny/y.safetensors"), undefined);
    assert.deepEqual([test.store.requests("head"), test.store.requests("list")], [1, 1]);
  });

  it("reports new content and removals, and a directory disappears with its last file", async () => {
    test.memory.put("acme/old/a", new Uint8Array(1));
    await postToHook(test, "bucket", s3Records(["prod/acme/old/a"]));
    test.memory.put("acme/old/a", new Uint8Array(2));
    await postToHook(test, "bucket", s3Records(["prod/acme/old/a"]));
    assert.equal(sizeOf("/models/acme/old/a"), 2);
    await test.memory.remove("acme/old/a");
    await test.memory.removeDirectory("acme/old");
    await postToHook(test, "bucket", s3Records(["prod/acme/old/a"], "weights", "ObjectRemoved:Delete"));
    assert.equal(test.namespace.find("/models/acme/old" as never), undefined);
  });

  it("costs a few requests for a thousand objects of one directory", async () => {
    const keys = Array.from({ length: 1000 }, (_, n) => `acme/many/${n}`);
    for (const key of keys) test.memory.put(key, new Uint8Array(1));
    const before = test.store.requests("head") + test.store.requests("list");
    assert.equal((await postToHook(test, "bucket", s3Records(keys.map((key) => `prod/${key}`)))).status, 200);
    assert.equal(test.namespace.list("/models/acme/many" as never, { limit: 2000 }).length, 1000);
    const asked = test.store.requests("head") + test.store.requests("list") - before;
    assert.ok(asked <= 3, `${asked} requests`);
  });

  it("causes no work for other buckets, or for keys outside the mount or the webhook", async () => {
    const strange = [
      s3Records(["prod/a"], "other"),
      s3Records(["staging/a", "prodigy/a", "prod//a", "prod/../a"]),
      { Service: "Amazon S3", Event: "s3:TestEvent", Bucket: "weights" },
    ];
    const before = test.store.requests("head");
    for (const body of strange) {
      const answer = await postToHook(test, "bucket", body);
      assert.deepEqual([answer.status, await answer.json()], [200, { looks: 0 }]);
    }
    await addHook(test, "acme", incomingHook("s3", "/models/acme"));
    assert.deepEqual(await (await postToHook(test, "acme", s3Records(["prod/other/a"]))).json(), { looks: 0 });
    assert.equal(test.store.requests("head"), before);
  });

  it("names keys as S3 encodes them, or as they are", async () => {
    for (const key of ["a b+c.bin", "50%.bin", "ünï.bin"]) test.memory.put(key, new Uint8Array(3));
    const keys = ["prod/a+b%2Bc.bin", "prod/50%25.bin", "prod/%C3%BCn%C3%AF.bin"];
    assert.equal((await postToHook(test, "bucket", s3Records(keys))).status, 200);
    for (const name of ["a b+c.bin", "50%.bin", "ünï.bin"]) assert.equal(sizeOf(`/models/${name}`), 3, name);
    test.memory.put("c+d.bin", new Uint8Array(4));
    await postToHook(test, "bucket", s3Records(["prod/c+d.bin"]));
    assert.equal(sizeOf("/models/c+d.bin"), 4);
  });

  it("knows that MinIO encodes slashes, too", async () => {
    test.memory.put("acme/a b+c%é.bin", new Uint8Array(5));
    // Recorded from RELEASE.2025-01-20T14-49-07Z, without the fields that identify the user.
    const reported = {
      EventName: "s3:ObjectCreated:Put",
      Key: "weights/prod/acme/a b+c%é.bin",
      Records: [
        {
          eventVersion: "2.0",
          eventSource: "minio:s3",
          awsRegion: "",
          eventTime: "2026-12-22T20:50:02.356Z",
          eventName: "s3:ObjectCreated:Put",
          s3: {
            s3SchemaVersion: "1.0",
            configurationId: "Config",
            bucket: { name: "weights", arn: "arn:aws:s3:::weights" },
            object: { key: "prod%2Facme%2Fa+b%2Bc%25%C3%A9.bin", size: 5, sequencer: "18F3AE8E46D027CB" },
          },
        },
      ],
    };
    assert.deepEqual(await (await postToHook(test, "bucket", reported)).json(), { looks: 1 });
    assert.equal(sizeOf("/models/acme/a b+c%é.bin"), 5);
  });

  it("refreshes all mounts of the bucket", async () => {
    await mountBucket(test, "/copies", "s3://weights");
    await addHook(test, "all", incomingHook("s3", "/"));
    test.memory.put("a", new Uint8Array(1));
    test.memory.put("prod/a", new Uint8Array(1));
    assert.deepEqual(await (await postToHook(test, "all", s3Records(["prod/a"]))).json(), { looks: 2 });
    assert.deepEqual([sizeOf("/models/a"), sizeOf("/copies/prod/a")], [1, 1]);
  });

  it("shows its secret as its settings allow", async () => {
    const ways: readonly (readonly [Record<string, string>, string])[] = [
      [{ authorization: `Bearer ${hookSecret}` }, ""],
      [{ authorization: hookSecret }, ""],
      [{ authorization: `Basic ${Buffer.from(`sns:${hookSecret}`).toString("base64")}` }, ""],
      [{}, `?secret=${hookSecret}`],
    ];
    for (const [headers, query] of ways) {
      assert.equal(
        (await postToHook(test, "bucket", s3Records([]), headers, query)).status,
        200,
        JSON.stringify(headers),
      );
    }
  });

  it("learns nothing without the right secret, not even which webhooks there are", async () => {
    const answers = [];
    for (const name of ["bucket", "nobody", "", "bucket/x", "a%2fb"]) {
      const answer = await postToHook(test, name, s3Records(["prod/a"]), { "x-webhook-secret": `${hookSecret}x` });
      answers.push([answer.status, await answer.text()]);
    }
    assert.deepEqual(new Set(answers.map(String)).size, 1);
    assert.equal(answers[0]?.[0], 401);
    assert.equal((await postToHook(test, "bucket", s3Records(["prod/a"]), {})).status, 401);
    assert.equal(test.store.requests("head"), 0);
  });

  it("gets the reason when its message is invalid", async () => {
    const secret = { "x-webhook-secret": hookSecret };
    const cases: readonly (readonly [number, unknown, Record<string, string>])[] = [
      [400, '{"Records": [', {}],
      [400, "[1, 2]", {}],
      [400, "null", {}],
      [400, { hello: "world" }, {}],
      [400, new Uint8Array([0x22, 0xff, 0x22]), {}],
      [413, "x".repeat(1024 * 1024 + 1), {}],
      [415, "a=b", { "content-type": "application/x-www-form-urlencoded" }],
      [415, "{}", { "content-encoding": "gzip" }],
      [415, "{}", { "content-type": "application/json; charset=utf-16" }],
    ];
    for (const [status, body, headers] of cases) {
      const answer = await postToHook(test, "bucket", body, { ...secret, ...headers });
      assert.equal(answer.status, status, `${String(body).slice(0, 20)} ${JSON.stringify(headers)}`);
      assert.ok(((await answer.json()) as { message: string }).message.length > 10);
    }
    assert.equal((await fetch(`${test.http}/hooks/bucket`)).status, 405);
  });

  it("must send it again when the store cannot be reached", async () => {
    test.memory.put("a", new Uint8Array(1));
    test.store.inject({ operation: "head", times: 1, fault: { kind: "error", error: new Error("away") } });
    const answer = await postToHook(test, "bucket", s3Records(["prod/a"]));
    assert.deepEqual([answer.status, answer.headers.get("retry-after")], [503, "5"]);
    assert.equal((await postToHook(test, "bucket", s3Records(["prod/a"]))).status, 200);
    assert.equal(sizeOf("/models/a"), 1);
  });

  it("is refused when its webhook is removed", async () => {
    await test.client.call(masterService.methods.setHook, { name: "bucket" });
    assert.equal((await postToHook(test, "bucket", s3Records(["prod/a"]))).status, 401);
    await assert.rejects(test.client.call(masterService.methods.setHook, { name: "bucket" }), (error) =>
      isHeadpondError(error, "not-found"),
    );
  });
});
