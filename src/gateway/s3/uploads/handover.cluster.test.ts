import assert from "node:assert/strict";
import { createHash, randomBytes } from "node:crypto";
import { test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { MiB } from "../../../base/units.ts";
import { type S3Worker, type S3Workers, startS3Workers } from "../../../testing/s3-workers.ts";
import { codeOf, type S3Answer, sendRaw, sendSigned } from "../../../testing/signed-s3-requests.ts";

type Three = readonly [S3Worker, S3Worker, S3Worker];

async function begin({ endpoint }: S3Worker, key = "checkpoint") {
  const created = await sendSigned(endpoint, "POST", `/models/${key}?uploads`, {
    headers: { "x-amz-checksum-algorithm": "CRC32", "x-amz-meta-step": "7" },
  });
  const id = /<UploadId>(.*)<\/UploadId>/.exec(String(created.body))?.[1] ?? assert.fail(String(created.body));
  const target = `/models/${key}?uploadId=${id}`;
  const bodies: Buffer[] = [];
  const put = (through: S3Worker, sizeBytes: number): Promise<S3Answer> => {
    const body = randomBytes(sizeBytes);
    return sendSigned(through.endpoint, "PUT", `${target}&partNumber=${bodies.push(body)}`, { body });
  };
  const complete = async (through: S3Worker): Promise<void> => {
    const parts = bodies.map((body, index) => {
      const etag = createHash("md5").update(body).digest("hex");
      return `<Part><PartNumber>${index + 1}</PartNumber><ETag>${etag}</ETag></Part>`;
    });
    const body = `<CompleteMultipartUpload>${parts.join("")}</CompleteMultipartUpload>`;
    assert.match(String((await sendSigned(through.endpoint, "POST", target, { body })).body), /<ChecksumCRC32>/);
    const object = await sendSigned(through.endpoint, "GET", `/models/${key}`);
    assert.ok(object.body.equals(Buffer.concat(bodies)));
    assert.equal(object.headers["x-amz-meta-step"], "7");
  };
  return { id, target, put, complete };
}

async function drain({ client }: S3Workers, { worker }: S3Worker): Promise<void> {
  while ((await client.drain(worker.id)).state !== "drained") await sleep(50);
}

test("parts evict cached files, cannot be evicted, and return their space", async () => {
  await using world = await startS3Workers([8 * MiB]);
  const [only] = world.workers as Three;
  const { cache } = only.worker;
  world.cluster.put("/models/cached/weights", randomBytes(6 * MiB));
  await sendSigned(only.endpoint, "GET", "/models/cached/weights");
  await world.cluster.until("the file is idle", () => cache.keptBytes() === 0 && cache.usage().usedBytes === 6 * MiB);
  const upload = await begin(only);
  assert.equal((await upload.put(only, 5 * MiB)).status, 200);
  assert.deepEqual([cache.usage().files, cache.usage().reservedBytes], [0, 5 * MiB]);
  const refused = await upload.put(only, 5 * MiB);
  assert.equal(refused.status, 507);
  assert.match(String(refused.body), /no space for 5(\.0)? MiB.*abort multipart uploads.*add capacity/);
  await sendSigned(only.endpoint, "DELETE", upload.target);
  assert.equal(cache.usage().reservedBytes, 0);
});

test("an upload that outgrows its worker continues on one with space", async () => {
  await using world = await startS3Workers([3 * MiB, 4 * MiB, 64 * MiB]);
  const [small, , large] = world.workers as Three;
  const upload = await begin(small);
  const answers = await Promise.all(Array.from({ length: 8 }, () => upload.put(small, MiB)));
  assert.deepEqual(new Set(answers.map(({ status }) => status)), new Set([200]));
  assert.deepEqual(
    world.workers.map(({ uploads }) => uploads.usedBytes),
    [0, 0, 8 * MiB],
  );
  await upload.complete(small);
  assert.equal(large.uploads.usedBytes, 0);
});

test("if no worker has space, the part is refused and the upload stays intact", async () => {
  await using world = await startS3Workers([3 * MiB, 3 * MiB]);
  const [one, other] = world.workers as Three;
  const upload = await begin(one);
  await upload.put(one, 2 * MiB);
  const body = randomBytes(12 * MiB);
  const refused = await sendSigned(other.endpoint, "PUT", `${upload.target}&partNumber=9`, { body });
  assert.equal(codeOf(refused), "InsufficientCapacity");
  assert.deepEqual([one.uploads.usedBytes, other.uploads.count], [2 * MiB, 0]);
  await upload.complete(other);
});

test("an upload survives drains, also after its first worker is gone", async () => {
  await using world = await startS3Workers([64 * MiB, 64 * MiB, 64 * MiB]);
  const [first, ...others] = world.workers as Three;
  const upload = await begin(first);
  await upload.put(first, MiB);
  await drain(world, first);
  assert.equal(first.uploads.count, 0);
  const later = await begin(first, "later");
  assert.equal(first.uploads.count, 0, "a draining worker starts uploads elsewhere");
  await first.stop();
  const [second, third] = others[0].uploads.has(upload.id) ? others : [others[1], others[0]];
  assert.equal((await upload.put(third, MiB)).status, 200);
  await drain(world, second);
  await second.stop();
  await later.put(third, 10);
  await later.complete(third);
  await upload.complete(third);
  await upload.complete(third);
  assert.equal(codeOf(await sendSigned(third.endpoint, "GET", upload.target)), "NoSuchUpload");
});

test("a drain waits for an upload that has nowhere to go, and says so", async () => {
  await using world = await startS3Workers([64 * MiB, MiB]);
  const [one] = world.workers as Three;
  const upload = await begin(one);
  await upload.put(one, 2 * MiB);
  let status = await world.client.drain(one.worker.id);
  while (status.problems.length === 0 && status.state === "draining") {
    await sleep(50);
    status = await world.client.drain(one.worker.id);
  }
  assert.equal(status.state, "draining");
  assert.match(status.problems.join(), /1 multipart upload has yet to move/);
  await sendSigned(one.endpoint, "DELETE", upload.target);
  await drain(world, one);
});

test("requests between gateways give a client neither the parts nor a copy of an upload", async () => {
  await using world = await startS3Workers([64 * MiB, 64 * MiB]);
  const [one, other] = world.workers as Three;
  const upload = await begin(one);
  await upload.put(one, 10);
  const target = `/?id=${upload.id}&secret=&number=1&from=${one.worker.id}`;
  for (const [to, method, operation] of [
    [one, "GET", "manifest"],
    [one, "GET", "part"],
    [other, "POST", "offer"],
  ] as const) {
    assert.equal(
      codeOf(await sendRaw(to.endpoint, method, target, { "x-headpond-upload": operation })),
      "NoSuchUpload",
    );
  }
  assert.deepEqual([one.uploads.count, other.uploads.count], [1, 0]);
});
