import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { after, before, test } from "node:test";
import {
  GetBucketLocationCommand,
  GetObjectCommand,
  HeadBucketCommand,
  HeadObjectCommand,
  ListBucketsCommand,
  ListObjectsCommand,
  type ListObjectsCommandOutput,
  ListObjectsV2Command,
  type ListObjectsV2CommandInput,
  S3Client,
} from "@aws-sdk/client-s3";
import { compareCodePoints } from "../../base/compare.ts";
import { MiB } from "../../base/units.ts";
import { type MemoryGateways, startMemoryGateways } from "../../testing/memory/gateways.ts";
import {
  codeOf,
  type S3Answer,
  type SentRequest,
  sendRaw,
  sendSigned,
  signHead,
} from "../../testing/signed-s3-requests.ts";

let world: MemoryGateways;
let client: S3Client;
const big = randomBytes(9 * MiB + 3);
const md5 = "0123456789abcdef0123456789abcdef";
// In the order of a tree by names, "a" comes before "a-b"; as keys, "a-b/c" comes before "a/b".
const keys = ["a/b", "a-b/c", "a.txt", "a", "b/c/d/e", "b/c/f", "b-", "naïve 😀 <b>&.txt", "\uffee", "z+ %41"];
const sorted = keys.filter((key) => key !== "a").sort((a, b) => Buffer.compare(Buffer.from(a), Buffer.from(b)));

before(async () => {
  world = await startMemoryGateways();
  world.cluster.put("/models/org/m/config.json", '{"a":1}', { etag: `"${md5}"`, modifiedMs: 1_700_000_001_000 });
  world.cluster.put("/models/org/m/model.bin", big, { etag: "E1", sha256: true });
  world.cluster.put("/models/org/m/empty", "");
  for (const key of sorted) world.cluster.put(`/datasets/${key}`, key);
  const credentials = { accessKeyId: "headpond", secretAccessKey: "headpond" };
  client = new S3Client({ endpoint: world.s3, region: "eu-west-1", credentials, forcePathStyle: true });
});
after(async () => {
  client.destroy();
  await world.close();
});

const send = (method: string, target: string, sent?: SentRequest): Promise<S3Answer> =>
  sendSigned(world.s3, method, target, sent);

test("the SDK finds buckets, objects and bytes", async () => {
  const { Buckets = [] } = await client.send(new ListBucketsCommand());
  assert.deepEqual(
    Buckets.map(({ Name }) => Name),
    ["datasets", "models"],
  );
  await client.send(new HeadBucketCommand({ Bucket: "models" }));
  await client.send(new GetBucketLocationCommand({ Bucket: "models" }));
  const of = { Bucket: "models", Key: "org/m/model.bin" };
  const head = await client.send(new HeadObjectCommand(of));
  assert.equal(head.ContentLength, big.length);
  const got = await client.send(new GetObjectCommand(of));
  // The SDK compares the checksum that comes with the whole object.
  assert.deepEqual(Buffer.from((await got.Body?.transformToByteArray()) ?? []), big);
  assert.equal(got.ETag, head.ETag);
  assert.equal(got.ChecksumSHA256 !== undefined, true);
  const part = await client.send(new GetObjectCommand({ ...of, Range: "bytes=5-9", IfMatch: head.ETag }));
  assert.deepEqual(Buffer.from((await part.Body?.transformToByteArray()) ?? []), big.subarray(5, 10));
  assert.equal(part.ContentRange, `bytes 5-9/${big.length}`);
  assert.equal(part.ChecksumSHA256, undefined, "a checksum of the whole does not go with a part");
  await assert.rejects(client.send(new GetObjectCommand({ ...of, Key: "none" })), { name: "NoSuchKey" });
  await assert.rejects(client.send(new GetObjectCommand({ ...of, Bucket: "none" })), { name: "NoSuchBucket" });
  await assert.rejects(client.send(new HeadBucketCommand({ Bucket: "none" })), { name: "NotFound" });
});

test("HEAD with a range is answered as GET is: 206, with the length of the range", async () => {
  for (const method of ["HEAD", "GET"]) {
    const { status, headers, body } = await send(method, "/models/org/m/model.bin", {
      headers: { range: "bytes=0-7" },
    });
    assert.equal(status, 206);
    assert.equal(headers["content-length"], "8");
    assert.equal(headers["content-range"], `bytes 0-7/${big.length}`);
    assert.equal(headers["accept-ranges"], "bytes");
    assert.equal(body.length, method === "GET" ? 8 : 0);
  }
  const beyond = await send("GET", "/models/org/m/config.json", { headers: { range: "bytes=0-52428799" } });
  assert.equal(beyond.headers["content-range"], "bytes 0-6/7", "a range beyond the end is cut");
  const behind = await send("GET", "/models/org/m/config.json", { headers: { range: "bytes=7-" } });
  assert.equal(behind.status, 416);
  assert.equal(codeOf(behind), "InvalidRange");
});

test("conditions work with quoted and unquoted ETags, and failures name the condition", async () => {
  const path = "/models/org/m/config.json";
  const get = (headers: Record<string, string>): Promise<S3Answer> => send("GET", path, { headers });
  assert.equal((await get({ "if-match": `"${md5}"` })).status, 200);
  assert.equal((await get({ "if-match": md5 })).status, 200);
  assert.equal((await get({ "if-none-match": md5 })).status, 304);
  const failed = await get({ "if-match": '"other"' });
  assert.equal(failed.status, 412);
  assert.equal(codeOf(failed), "PreconditionFailed");
  assert.equal((await get({ "if-modified-since": new Date(1_700_000_001_000).toUTCString() })).status, 304);
});

test("an ETag that is not an MD5 cannot be mistaken for one", async () => {
  assert.equal((await send("HEAD", "/models/org/m/config.json")).headers.etag, `"${md5}"`);
  assert.equal((await send("HEAD", "/models/org/m/model.bin")).headers.etag, '"E1-0"');
});

test("an object has a single part", async () => {
  const first = await send("GET", "/models/org/m/config.json?partNumber=1");
  assert.equal(first.status, 206);
  assert.equal(String(first.body), '{"a":1}');
  assert.equal(codeOf(await send("GET", "/models/org/m/config.json?partNumber=2")), "InvalidPartNumber");
});

test("an absence is cached only briefly, and a replacement is visible at once", async () => {
  const path = "/models/runs/7/done";
  assert.equal((await send("GET", path)).status, 404);
  assert.equal((await send("HEAD", path)).status, 404);
  world.cluster.put(path, "yes");
  await world.cluster.until("the new object is seen", async () => (await send("GET", path)).status === 200);
  world.cluster.put(path, "again");
  assert.equal(String((await send("GET", path)).body), "again");
});

async function listAll(input: Partial<ListObjectsV2CommandInput>): Promise<{ keys: string[]; prefixes: string[] }> {
  const found = { keys: [] as string[], prefixes: [] as string[] };
  let ContinuationToken: string | undefined;
  do {
    const token = ContinuationToken === undefined ? {} : { ContinuationToken };
    const page = await client.send(new ListObjectsV2Command({ Bucket: "datasets", ...input, ...token }));
    found.keys.push(...(page.Contents ?? []).map(({ Key = "" }) => Key));
    found.prefixes.push(...(page.CommonPrefixes ?? []).map(({ Prefix = "" }) => Prefix));
    assert.equal(page.KeyCount, (page.Contents ?? []).length + (page.CommonPrefixes ?? []).length);
    ContinuationToken = page.NextContinuationToken;
  } while (ContinuationToken !== undefined);
  return found;
}

/** S3's response for the same keys. */
function expected(prefix: string, delimiter: string, startAfter: string): { keys: string[]; prefixes: string[] } {
  const found = { keys: [] as string[], prefixes: new Set<string>() };
  for (const key of sorted) {
    if (!key.startsWith(prefix) || compareCodePoints(key, startAfter) <= 0) continue;
    const at = delimiter === "" ? -1 : key.indexOf(delimiter, prefix.length);
    const common = key.slice(0, at + delimiter.length);
    if (at === -1) found.keys.push(key);
    else if (!startAfter.startsWith(common)) found.prefixes.add(common);
  }
  return { keys: found.keys, prefixes: [...found.prefixes] };
}

test("listings are those of S3 for every prefix, delimiter, start and size of page", async () => {
  const prefixes = ["", "a", "a-", "a/", "b/c/", "b/c", "none/", "\uffee", "a//"];
  const starts = ["", "a", "a-b", "a-b/c", "a/", "b-", "b/c/d", "n"];
  for (const Prefix of prefixes) {
    for (const Delimiter of ["", "/", "c"]) {
      for (const StartAfter of starts) {
        const MaxKeys = 1 + ((Prefix.length + StartAfter.length) % 3);
        const got = await listAll({ Prefix, Delimiter, StartAfter, MaxKeys });
        assert.deepEqual(
          got,
          expected(Prefix, Delimiter, StartAfter),
          JSON.stringify({ Prefix, Delimiter, StartAfter }),
        );
      }
    }
  }
});

test("old listings page by markers, and names survive with and without URL encoding", async () => {
  const found: string[] = [];
  let Marker: string | undefined = "";
  while (Marker !== undefined) {
    const page: ListObjectsCommandOutput = await client.send(
      new ListObjectsCommand({ Bucket: "datasets", MaxKeys: 2, Marker }),
    );
    found.push(...(page.Contents ?? []).map(({ Key = "" }) => Key));
    Marker = page.NextMarker;
  }
  assert.deepEqual(found, sorted);
  assert.deepEqual((await listAll({ EncodingType: "url" })).keys.map(decodeURIComponent), sorted);
  const { body } = await send("GET", "/datasets?list-type=2&encoding-type=url&prefix=na%C3%AFve%20");
  assert.match(String(body), /<Key>na%C3%AFve%20%F0%9F%98%80%20%3Cb%3E%26\.txt<\/Key>/);
});

test("an empty directory is listed as a key with a slash, and a non-empty one is not", async () => {
  await world.client.mkdir("/models/kept/here", { recursive: true });
  const { keys: found } = await listAll({ Bucket: "models", Prefix: "kept/" });
  assert.deepEqual(found, ["kept/here/"]);
  assert.equal((await send("HEAD", "/models/kept/here/")).headers["content-length"], "0");
  assert.equal((await send("HEAD", "/models/kept/here")).status, 404);
  assert.equal((await send("HEAD", "/models/org/m/empty/")).status, 404);
});

test("invalid requests are refused, and a limit of zero gives an empty page", async () => {
  const code = async (query: string): Promise<string | undefined> => codeOf(await send("GET", `/datasets?${query}`));
  assert.equal(await code("max-keys=-1"), "InvalidArgument");
  assert.equal(await code("list-type=2&continuation-token=%21"), "InvalidArgument");
  assert.equal(await code("encoding-type=xml"), "InvalidArgument");
  assert.equal(await code("policy"), "NoSuchBucketPolicy");
  assert.match(String((await send("GET", "/datasets?max-keys=0")).body), /<IsTruncated>false</);
  assert.equal(codeOf(await send("GET", "/none?list-type=2&prefix=a/")), "NoSuchBucket");
});

test("the bucket may be in the name of the host", async () => {
  const { port } = new URL(world.s3);
  const headers = { host: `models.localhost:${port}` };
  const target = "/org/m/config.json";
  const answer = await sendSigned(world.s3, "GET", target, { headers });
  assert.equal(String(answer.body), '{"a":1}');
});

test("keys that are not valid paths are absent, and cannot escape the bucket in any spelling", async () => {
  for (const key of [
    "a//b",
    "/a",
    "../datasets/b-",
    "%2e%2e/datasets/b-",
    "..%2fdatasets/b-",
    "./a.txt",
    "a%00",
    "a/./b",
  ]) {
    const answer = await send("GET", `/datasets/${key}`);
    assert.equal(answer.status, 404, key);
    assert.equal(codeOf(answer), "NoSuchKey", key);
  }
  assert.equal(codeOf(await sendRaw(world.s3, "GET", "/datasets/%ff")), "InvalidURI");
  assert.equal(codeOf(await sendRaw(world.s3, "GET", "/datasets/%zz")), "InvalidURI");
  assert.equal(codeOf(await send("GET", "/%2e%2e/x")), "InvalidBucketName");
});

test("an unsigned request reveals nothing, not even what exists", async () => {
  for (const target of ["/", "/models", "/none", "/models/org/m/config.json", "/models/none"]) {
    const answer = await sendRaw(world.s3, "GET", target);
    assert.equal(answer.status, 403, target);
    assert.equal(codeOf(answer), "AccessDenied", target);
  }
});

test("a thousand connections read one object at once, each its own range", async () => {
  const bytes = big.subarray(0, 100_000);
  world.cluster.put("/models/shared.bin", bytes);
  const read = async (_: unknown, i: number): Promise<void> => {
    const headers = { range: `bytes=${i * 100}-${i * 100 + 99}` };
    const { status, body } = await send("GET", "/models/shared.bin", { headers });
    assert.equal(status, 206);
    assert.equal(body.equals(bytes.subarray(i * 100, i * 100 + 100)), true);
  };
  await Promise.all(Array.from({ length: 1000 }, read));
});

test("a client gets the response headers at once, however long the store takes for the first block", async () => {
  world.cluster.put("/models/slow.bin", big);
  const clear = world.cluster.store("/models").inject({ operation: "read", key: "slow.bin", fault: { kind: "hang" } });
  const target = "/models/slow.bin";
  const leave = new AbortController();
  const { headers } = signHead("GET", world.s3, target);
  const { status } = await fetch(world.s3 + target, { headers, signal: leave.signal });
  assert.equal(status, 200);
  leave.abort();
  clear();
});
