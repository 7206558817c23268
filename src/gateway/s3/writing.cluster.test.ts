import assert from "node:assert/strict";
import { createHash, randomBytes } from "node:crypto";
import { after, before, test } from "node:test";
import {
  CompleteMultipartUploadCommand,
  CopyObjectCommand,
  CreateMultipartUploadCommand,
  DeleteObjectCommand,
  DeleteObjectsCommand,
  GetObjectAttributesCommand,
  GetObjectCommand,
  GetObjectTaggingCommand,
  HeadObjectCommand,
  ListMultipartUploadsCommand,
  ListObjectsV2Command,
  ListObjectVersionsCommand,
  ListPartsCommand,
  type ObjectAttributes,
  PutObjectCommand,
  type PutObjectCommandInput,
  PutObjectTaggingCommand,
  paginateListObjectsV2,
  S3Client,
  S3ServiceException,
  UploadPartCommand,
  UploadPartCopyCommand,
} from "@aws-sdk/client-s3";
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
const Bucket = "models";
const uploadCapacityBytes = 24 * MiB;

before(async () => {
  world = await startMemoryGateways({ s3UploadCapacityBytes: uploadCapacityBytes });
  const credentials = { accessKeyId: "headpond", secretAccessKey: "headpond" };
  client = new S3Client({ endpoint: world.s3, region: "eu-west-1", credentials, forcePathStyle: true, maxAttempts: 1 });
});
after(async () => {
  client.destroy();
  await world.close();
});

const send = (method: string, target: string, sent?: SentRequest): Promise<S3Answer> =>
  sendSigned(world.s3, method, target, sent);

const put = (
  Key: string,
  Body: string | Uint8Array,
  more: Partial<PutObjectCommandInput> = {},
): ReturnType<typeof putOne> => putOne({ Bucket, Key, Body, ...more });
const putOne = (input: PutObjectCommandInput) => client.send(new PutObjectCommand(input));

async function get(Key: string): Promise<string> {
  const { Body } = await client.send(new GetObjectCommand({ Bucket, Key }));
  return (await Body?.transformToString("latin1")) ?? "";
}

/** The status or code that a request is refused with; undefined: it is not. */
async function refusal(request: Promise<unknown>): Promise<string | undefined> {
  return request.then(
    () => undefined,
    (error: unknown) => (error instanceof S3ServiceException ? error.name : String(error)),
  );
}

test("an object that the SDK puts is in the under store, with the same ETag for every client", async () => {
  const bytes = randomBytes(5 * MiB + 1);
  const { ETag } = await put("run/7/weights.bin", bytes);
  assert.equal(await get("run/7/weights.bin"), bytes.toString("latin1"));
  assert.equal((await client.send(new HeadObjectCommand({ Bucket, Key: "run/7/weights.bin" }))).ETag, ETag);
  assert.equal((await world.cluster.store("/models").head("run/7/weights.bin"))?.kind, "file");
});

test("headers and tags come back, with the content that they came with", async () => {
  await put("noted", "1", { Metadata: { mtime: "1700.5" }, ContentType: "text/x-special", Tagging: "a=1&b=2" });
  const head = await client.send(new HeadObjectCommand({ Bucket, Key: "noted" }));
  assert.deepEqual(head.Metadata, { mtime: "1700.5" });
  assert.equal(head.ContentType, "text/x-special");
  const tags = async (): Promise<unknown> =>
    (await client.send(new GetObjectTaggingCommand({ Bucket, Key: "noted" }))).TagSet;
  assert.deepEqual(await tags(), [
    { Key: "a", Value: "1" },
    { Key: "b", Value: "2" },
  ]);
  await client.send(
    new PutObjectTaggingCommand({ Bucket, Key: "noted", Tagging: { TagSet: [{ Key: "c", Value: "<&>" }] } }),
  );
  assert.deepEqual(await tags(), [{ Key: "c", Value: "<&>" }]);
  await put("noted", "2");
  assert.deepEqual((await client.send(new HeadObjectCommand({ Bucket, Key: "noted" }))).Metadata, {});
  assert.deepEqual(await tags(), []);
});

const md5 = (text: string): string => createHash("md5").update(text).digest("base64");

test("a body that does not match its checksum is refused, and no object is created", async () => {
  const wrong: readonly (readonly [string, Record<string, string>, string?])[] = [
    ["BadDigest", { "content-md5": md5("other") }],
    ["InvalidDigest", { "content-md5": "abc" }],
    ["BadDigest", { "x-amz-checksum-crc32": "AAAAAA==" }],
    ["BadDigest", { "x-amz-checksum-crc32c": "AAAAAA==" }],
    ["BadDigest", { "x-amz-checksum-crc64nvme": "AAAAAAAAAAA=" }],
    ["BadDigest", { "x-amz-checksum-sha1": `${"A".repeat(27)}=` }],
    ["BadDigest", { "x-amz-checksum-sha256": `${"A".repeat(43)}=` }],
    ["InvalidRequest", { "x-amz-checksum-sha256": "AAAA" }],
    ["InvalidRequest", { "x-amz-checksum-crc32": "AAAAAA==", "x-amz-checksum-crc32c": "AAAAAA==" }],
    ["NotImplemented", { "x-amz-checksum-none": "AAAA" }],
    ["XAmzContentSHA256Mismatch", {}, "0".repeat(64)],
    ["XAmzContentSHA256Mismatch", {}, "A".repeat(64)],
    ["InvalidRequest", {}, "STREAMING-UNKNOWN"],
  ];
  for (const [code, headers, payload] of wrong) {
    const answer = await send("PUT", "/models/broken", {
      headers,
      body: "bytes",
      ...(payload === undefined ? {} : { payload }),
    });
    assert.equal(codeOf(answer), code, JSON.stringify(headers));
    assert.equal((await send("HEAD", "/models/broken")).status, 404);
  }
  const large = Buffer.alloc(3 * MiB);
  const answer = await send("PUT", "/models/broken", { headers: { "content-md5": md5("other") }, body: large });
  assert.equal(codeOf(answer), "BadDigest");
  assert.equal((await send("HEAD", "/models/broken")).status, 404, "the sum is compared before the last byte leaves");
  const right = await send("PUT", "/models/right", { headers: { "content-md5": md5("bytes") }, body: "bytes" });
  assert.equal(right.status, 200);
});

test("a body with its checksum in a trailer is stored without the chunks around it", async () => {
  const headers = {
    "content-encoding": "aws-chunked",
    "x-amz-decoded-content-length": "5",
    "x-amz-trailer": "x-amz-checksum-crc32",
  };
  const sent = (sum: string): SentRequest => ({
    headers,
    payload: "STREAMING-UNSIGNED-PAYLOAD-TRAILER",
    body: `5\r\nhello\r\n0\r\nx-amz-checksum-crc32:${sum}\r\n\r\n`,
  });
  const answer = await send("PUT", "/models/chunked.txt", sent("NhCmhg=="));
  assert.equal(answer.status, 200, String(answer.body));
  assert.equal(answer.headers["x-amz-checksum-crc32"], "NhCmhg==");
  assert.equal(await get("chunked.txt"), "hello");
  assert.equal(codeOf(await send("PUT", "/models/chunked2.txt", sent("AAAAAA=="))), "BadDigest");
  assert.equal((await send("HEAD", "/models/chunked2.txt")).status, 404);
});

test("a presigned URL's query parameters count as headers, except for checksums, which describe an empty body", async () => {
  const query =
    "x-amz-meta-of=query&X-Amz-Tagging=a%3D1&x-amz-checksum-crc32=AAAAAA%3D%3D&x-amz-sdk-checksum-algorithm=CRC32";
  assert.equal((await send("PUT", `/models/by-query?${query}`, { body: "bytes" })).status, 200);
  assert.equal((await send("HEAD", "/models/by-query")).headers["x-amz-meta-of"], "query");
  assert.match(String((await send("GET", "/models/by-query?tagging")).body), /<Key>a<.Key><Value>1</);
  assert.equal((await send("PUT", "/models/copied-by-query?x-amz-copy-source=models%2Fby-query")).status, 200);
  assert.equal(await get("copied-by-query"), "bytes");
});

test("a header that comes twice is signed, and kept, as one with a comma", async () => {
  const { headers } = signHead("PUT", world.s3, "/models/twice", { headers: { "x-amz-meta-k": "a,b" }, body: "1" });
  const answer = await sendRaw(world.s3, "PUT", "/models/twice", { ...headers, "x-amz-meta-k": ["a", "b"] }, "1");
  assert.equal(answer.status, 200, String(answer.body));
  assert.equal((await send("HEAD", "/models/twice")).headers["x-amz-meta-k"], "a,b");
});

test("metadata in any language is signed as text, and comes back byte for byte", async () => {
  for (const [text, encoding] of [
    ["日本語 é", "utf8"],
    ["é", "latin1"],
  ] as const) {
    const { headers } = signHead("PUT", world.s3, "/models/spoken", { headers: { "x-amz-meta-k": text }, body: "1" });
    const sent = Buffer.from(text, encoding).toString("latin1");
    const answer = await sendRaw(world.s3, "PUT", "/models/spoken", { ...headers, "x-amz-meta-k": sent }, "1");
    assert.equal(answer.status, 200, String(answer.body));
    assert.equal((await send("HEAD", "/models/spoken")).headers["x-amz-meta-k"], sent);
  }
});

test("of simultaneous writes, the object has the metadata that came with its bytes", async () => {
  for (let round = 0; round < 10; round++) {
    await Promise.all(
      Array.from({ length: 6 }, (_, i) => refusal(put("together", `writer ${i}`, { Metadata: { of: `writer ${i}` } }))),
    );
    const { Body, Metadata } = await client.send(new GetObjectCommand({ Bucket, Key: "together" }));
    assert.equal(Metadata?.["of"], await Body?.transformToString());
  }
});

test("a conditional delete never removes a content that was written meanwhile", async () => {
  for (let round = 0; round < 20; round++) {
    const { ETag = "" } = await put("contested", `old ${round}`);
    const removal = client.send(new DeleteObjectCommand({ Bucket, Key: "contested", IfMatch: ETag }));
    const [written] = await Promise.all([refusal(put("contested", `new ${round}`)), refusal(removal)]);
    if (written === undefined) assert.equal(await get("contested"), `new ${round}`);
  }
  const late = client.send(new DeleteObjectCommand({ Bucket, Key: "contested", IfMatch: '"other"' }));
  assert.equal(await refusal(late), "PreconditionFailed");
});

test("each object has one version, and returns its attributes", async () => {
  const { ETag = "" } = await put("versioned/é", "12345");
  const { Versions = [] } = await client.send(new ListObjectVersionsCommand({ Bucket, Prefix: "versioned/" }));
  assert.deepEqual(
    Versions.map(({ Key, VersionId, IsLatest, Size }) => [Key, VersionId, IsLatest, Size]),
    [["versioned/é", "null", true, 5]],
  );
  const ObjectAttributes: ObjectAttributes[] = ["ETag", "ObjectSize", "Checksum"];
  const attributes = new GetObjectAttributesCommand({ Bucket, Key: "versioned/é", ObjectAttributes });
  const reported = await client.send(attributes);
  assert.deepEqual([reported.ETag, reported.ObjectSize], [ETag.replaceAll('"', ""), 5]);
  assert.equal(reported.Checksum?.ChecksumSHA256, createHash("sha256").update("12345").digest("base64"));
});

test("of many concurrent writes with If-None-Match or If-Match, exactly one succeeds", async () => {
  // Each round has its own bodies: the same bytes would have the same ETag.
  const race = async (round: string, more: Partial<PutObjectCommandInput>): Promise<readonly (string | undefined)[]> =>
    Promise.all(Array.from({ length: 12 }, (_, i) => refusal(put("raced", `${round} ${i}`, more))));
  const first = await race("first", { IfNoneMatch: "*" });
  assert.deepEqual(first.filter((each) => each === undefined).length, 1, String(first));
  const content = await get("raced");
  assert.equal(content, `first ${first.indexOf(undefined)}`);
  const { ETag = "" } = await client.send(new HeadObjectCommand({ Bucket, Key: "raced" }));
  const second = await race("second", { IfMatch: ETag });
  assert.deepEqual(second.filter((each) => each === undefined).length, 1, String(second));
  assert.equal(await get("raced"), `second ${second.indexOf(undefined)}`);
  assert.equal(await refusal(put("raced", "late", { IfMatch: ETag })), "PreconditionFailed");
  assert.equal(await refusal(put("none", "late", { IfMatch: ETag })), "NoSuchKey");
});

test("a copy has the source's bytes, and the source's metadata or the metadata given", async () => {
  await put("from é+ &", "copied", { Metadata: { a: "1" } });
  const CopySource = encodeURIComponent(`${Bucket}/from é+ &`);
  await client.send(new CopyObjectCommand({ Bucket, Key: "to", CopySource }));
  assert.equal(await get("to"), "copied");
  assert.deepEqual((await client.send(new HeadObjectCommand({ Bucket, Key: "to" }))).Metadata, { a: "1" });
  const touch = { Bucket, Key: "to", CopySource: `${Bucket}/to` };
  assert.equal(await refusal(client.send(new CopyObjectCommand(touch))), "InvalidRequest");
  await client.send(new CopyObjectCommand({ ...touch, MetadataDirective: "REPLACE", Metadata: { b: "2" } }));
  assert.deepEqual((await client.send(new HeadObjectCommand({ Bucket, Key: "to" }))).Metadata, { b: "2" });
  const missing = client.send(new CopyObjectCommand({ ...touch, CopySource: `${Bucket}/nothing` }));
  assert.equal(await refusal(missing), "NoSuchKey");
  const unmatched = client.send(new CopyObjectCommand({ ...touch, Key: "x", CopySourceIfMatch: '"other"' }));
  assert.equal(await refusal(unmatched), "PreconditionFailed");
});

test("a copy to a key that ends with a slash makes a folder marker, and never writes the key without it", async () => {
  const copy = async (from: string, to: string, headers = {}): Promise<string | undefined> =>
    codeOf(await send("PUT", `/models/folders/${to}`, { headers: { ...headers, "x-amz-copy-source": from } }));
  await Promise.all([put("folders/old/", ""), put("folders/kept", "kept"), put("folders/empty", "")]);
  assert.equal(await copy("models/folders/old/", "new/"), undefined);
  assert.equal(await copy("models/folders/empty", "other/"), undefined);
  assert.equal(await copy("models/folders/kept", "full/"), "InvalidRequest");
  assert.equal(await copy("models/folders/empty", "kept/"), "InvalidRequest");
  assert.equal(await copy("models/folders/kept/", "no/"), "NoSuchKey");
  assert.equal(await copy("models/folders/old/", "no/", { "x-amz-copy-source-if-match": '"x"' }), "PreconditionFailed");
  const { Contents = [] } = await client.send(new ListObjectsV2Command({ Bucket, Prefix: "folders/" }));
  const keys = Contents.map(({ Key }) => Key?.slice("folders/".length));
  assert.deepEqual(keys, ["empty", "kept", "new/", "old/", "other/"]);
  assert.equal(await get("folders/kept"), "kept");
});

test("one of many exclusive writes of a folder marker succeeds, and other conditions are refused", async () => {
  await put("claims/used/file", "1");
  for (const key of ["claims/new/", "claims/used/"]) {
    const results = await Promise.all([1, 2, 3, 4].map(() => refusal(put(key, "", { IfNoneMatch: "*" }))));
    assert.equal(results.filter((each) => each === undefined).length, 1, results.join());
    assert.equal(await refusal(put(key, "", { IfNoneMatch: "*" })), "PreconditionFailed");
  }
  assert.equal(await refusal(put("claims/new/", "", { IfMatch: '"other"' })), "NotImplemented");
});

test("deleting a missing key succeeds, and deleting the last object removes its directories", async () => {
  await put("deep/er/one", "1");
  await client.send(new DeleteObjectCommand({ Bucket, Key: "deep" }));
  await client.send(new DeleteObjectCommand({ Bucket, Key: "deep/" }));
  assert.equal(await get("deep/er/one"), "1", "a directory is no key of that name");
  await client.send(new DeleteObjectCommand({ Bucket, Key: "deep/er/none" }));
  await client.send(new DeleteObjectCommand({ Bucket, Key: "deep/er/one" }));
  const { KeyCount } = await client.send(new ListObjectsV2Command({ Bucket, Prefix: "deep" }));
  assert.equal(KeyCount, 0);
});

test("a thousand keys are deleted in one request, each with its own result", async () => {
  const names = Array.from({ length: 40 }, (_, i) => `many/${i % 4}/é &<${i}>\u0007`);
  await Promise.all(names.map((name) => put(name, "x")));
  const Objects = [...names.map((Key) => ({ Key })), ...Array.from({ length: 960 }, (_, i) => ({ Key: `gone/${i}` }))];
  const { Deleted, Errors } = await client.send(new DeleteObjectsCommand({ Bucket, Delete: { Objects } }));
  assert.equal(Deleted?.length, 1000);
  assert.equal(Errors, undefined);
  assert.equal((await client.send(new ListObjectsV2Command({ Bucket, Prefix: "many" }))).KeyCount, 0);
  const tooMany = { Objects: [...Objects, { Key: "one more" }] };
  assert.equal(await refusal(client.send(new DeleteObjectsCommand({ Bucket, Delete: tooMany }))), "MalformedXML");
});

test("ten thousand keys are listed, and gone after ten requests at once", async () => {
  const count = 10_000;
  for (let i = 0; i < count; i++) world.cluster.put(`/datasets/shard-${i % 10}/${i}`, "x");
  const pages: string[][] = [];
  for await (const { Contents = [] } of paginateListObjectsV2({ client }, { Bucket: "datasets" })) {
    pages.push(Contents.map(({ Key = "" }) => Key));
  }
  assert.equal(new Set(pages.flat()).size, count);
  const removePage = async (page: readonly string[]): Promise<void> => {
    const Delete = { Quiet: true, Objects: page.map((Key) => ({ Key })) };
    const { Errors, Deleted } = await client.send(new DeleteObjectsCommand({ Bucket: "datasets", Delete }));
    assert.deepEqual([Errors, Deleted], [undefined, undefined]);
  };
  await Promise.all(pages.map(removePage));
  assert.equal((await client.send(new ListObjectsV2Command({ Bucket: "datasets" }))).KeyCount, 0);
});

test("malformed or misleading XML deletes nothing", async () => {
  await put("precious", "1");
  for (const body of [
    "",
    "<Delete>",
    "<Delete><Object><Key>precious</Key></Object>",
    "<Delete><Object><Key>precious</Key></Delete></Object>",
    "<Delete><Object><Key>pre&nothing;cious</Key></Object></Delete>",
    '<!DOCTYPE d [<!ENTITY e "precious">]><Delete><Object><Key>&e;</Key></Object></Delete>',
    "<Other><Object><Key>precious</Key></Object></Other>",
    "<Delete><Object><Version>precious</Version></Object></Delete>",
    "<a>".repeat(100_000),
    "\u0000\u0001",
  ]) {
    const answer = await send("POST", "/models?delete", { body });
    assert.equal(answer.status, 400, body.slice(0, 80));
    assert.equal(codeOf(answer), "MalformedXML", body.slice(0, 80));
  }
  assert.equal(await get("precious"), "1");
});

async function begin(Key: string, more: object = {}): Promise<{ Bucket: string; Key: string; UploadId: string }> {
  const { UploadId = "" } = await client.send(new CreateMultipartUploadCommand({ Bucket, Key, ...more }));
  return { Bucket, Key, UploadId };
}

test("an upload in parts becomes one object, in the order of their numbers", async () => {
  const upload = await begin("parts.bin", { Metadata: { of: "parts" } });
  const bodies = [randomBytes(5 * MiB), randomBytes(100)] as const;
  const second = await client.send(new UploadPartCommand({ ...upload, PartNumber: 7, Body: bodies[1] }));
  await client.send(new UploadPartCommand({ ...upload, PartNumber: 2, Body: "replaced" }));
  const first = await client.send(new UploadPartCommand({ ...upload, PartNumber: 2, Body: bodies[0] }));
  await put("source", "0123456789");
  const copy = { ...upload, PartNumber: 9, CopySource: `${Bucket}/source`, CopySourceRange: "bytes=3-5" };
  const third = await client.send(new UploadPartCopyCommand(copy));
  const listed = await client.send(new ListPartsCommand(upload));
  assert.deepEqual(
    listed.Parts?.map(({ PartNumber, Size }) => [PartNumber, Size]),
    [
      [2, 5 * MiB],
      [7, 100],
      [9, 3],
    ],
  );
  const { Uploads } = await client.send(new ListMultipartUploadsCommand({ Bucket, Prefix: "parts" }));
  assert.deepEqual(
    Uploads?.map(({ UploadId }) => UploadId),
    [upload.UploadId],
  );
  assert.equal((await send("HEAD", "/models/parts.bin")).status, 404, "it is not there before it is whole");
  const Parts = [
    { PartNumber: 2, ETag: first.ETag },
    { PartNumber: 7, ETag: second.ETag },
    { PartNumber: 9, ETag: third.CopyPartResult?.ETag },
  ];
  const complete = (parts: typeof Parts): Promise<unknown> =>
    client.send(new CompleteMultipartUploadCommand({ ...upload, MultipartUpload: { Parts: parts } }));
  assert.equal(await refusal(complete(Parts.toReversed())), "InvalidPartOrder");
  assert.equal(await refusal(complete([{ PartNumber: 3, ETag: first.ETag }])), "InvalidPart");
  assert.equal(await refusal(complete([{ PartNumber: 2, ETag: '"0"' }])), "InvalidPart");
  await complete(Parts);
  await complete(Parts);
  assert.equal(await get("parts.bin"), Buffer.concat([...bodies, Buffer.from("345")]).toString("latin1"));
  assert.deepEqual((await client.send(new HeadObjectCommand({ Bucket, Key: "parts.bin" }))).Metadata, { of: "parts" });
  assert.equal(world.uploads.usedBytes, 0, "its parts are gone");
});

test("parts have a space limit, and an aborted upload frees its share", async () => {
  const upload = await begin("large.bin");
  const target = (part: number): string => `/models/large.bin?partNumber=${part}&uploadId=${upload.UploadId}`;
  const body = Buffer.alloc(10 * MiB);
  assert.equal((await send("PUT", target(1), { body })).status, 200);
  assert.equal((await send("PUT", target(2), { body })).status, 200);
  assert.equal((await send("PUT", target(3), { body })).status, 507);
  assert.equal(world.uploads.usedBytes, 20 * MiB);
  assert.equal((await send("DELETE", target(1))).status, 204);
  assert.equal(world.uploads.usedBytes, 0);
  assert.equal(codeOf(await send("PUT", target(1), { body: "x" })), "NoSuchUpload");
});

test("an upload belongs to its own key only, and upload ids are opaque", async () => {
  const { UploadId } = await begin("mine");
  for (const target of [
    `/models/other?partNumber=1&uploadId=${UploadId}`,
    `/datasets/mine?partNumber=1&uploadId=${UploadId}`,
    "/models/mine?partNumber=1&uploadId=..%2F..%2Fetc",
    "/models/mine?partNumber=1&uploadId=",
  ]) {
    assert.equal(codeOf(await send("PUT", target, { body: "x" })), "NoSuchUpload", target);
  }
  const number = (text: string): Promise<S3Answer> =>
    send("PUT", `/models/mine?partNumber=${text}&uploadId=${UploadId}`, { body: "x" });
  for (const text of ["0", "10001", "-1", "x", ""]) assert.equal(codeOf(await number(text)), "InvalidArgument", text);
});

test("while the worker that has an upload is away, clients get a retryable error, for a day", async () => {
  const code = async (begunMs: number): Promise<string | undefined> => {
    const id = `${Buffer.from("away").toString("base64url")}.${begunMs.toString(36)}.${"0".repeat(32)}`;
    return codeOf(await send("PUT", `/models/parts?partNumber=1&uploadId=${id}`, { body: "x" }));
  };
  assert.equal(await code(Date.now()), "ServiceUnavailable");
  assert.equal(await code(Date.now() - 25 * 3600_000), "NoSuchUpload");
});

test("a key that is not a valid path, or has no store, cannot be written, and the response says why", async () => {
  const code = async (target: string, body = "x"): Promise<string | undefined> =>
    codeOf(await send("PUT", target, { body }));
  await put("file", "1");
  assert.equal(await code("/models/a//b"), "InvalidArgument");
  assert.equal(await code("/models/%2e%2e/datasets/x"), "InvalidArgument");
  assert.equal(await code(`/models/${"k".repeat(256)}`), "KeyTooLongError");
  assert.equal(await code("/models/file/below"), "InvalidRequest");
  assert.equal(await code("/models/run/8/", "bytes"), "InvalidRequest");
  assert.equal(await code("/models/run/8/", ""), undefined);
  assert.equal(await code("/models/run/8"), "InvalidRequest");
  assert.equal(await code("/nowhere/x"), "NoSuchBucket");
  assert.equal(await code("/newbucket", ""), "AccessDenied");
  assert.equal(await code("/models", ""), "BucketAlreadyOwnedByYou");
  assert.equal(codeOf(await send("DELETE", "/models")), "BucketNotEmpty");
});

test("names survive whatever bytes they have", async () => {
  const names = [
    "a b",
    "+",
    "%41",
    "\u00e9",
    "e\u0301",
    "😀",
    "a\\b",
    "'\"",
    "#?&=",
    "\u0001",
    "\u007f",
    "~",
    "*",
    "..a",
    "a..",
    "\u2028",
  ];
  for (const name of names) await put(`odd/${name}`, name);
  for (const name of names) assert.equal(Buffer.from(await get(`odd/${name}`), "latin1").toString(), name);
  const { Contents = [] } = await client.send(
    new ListObjectsV2Command({ Bucket, Prefix: "odd/", EncodingType: "url" }),
  );
  assert.deepEqual(Contents.map(({ Key = "" }) => decodeURIComponent(Key).slice(4)).sort(), [...names].sort());
});

test("a read-only caller cannot write", async () => {
  const open = await startMemoryGateways({ s3Anonymous: "read" });
  try {
    open.cluster.put("/models/free", "1");
    assert.equal(String((await sendRaw(open.s3, "GET", "/models/free")).body), "1");
    assert.equal(codeOf(await sendRaw(open.s3, "PUT", "/models/free", {}, "2")), "AccessDenied");
    assert.equal(codeOf(await sendRaw(open.s3, "POST", "/models?delete", {}, "")), "AccessDenied");
    assert.equal((await sendRaw(open.s3, "DELETE", "/models/free")).status, 403);
  } finally {
    await open.close();
  }
});
