import assert from "node:assert/strict";
import { createHash, randomBytes } from "node:crypto";
import { after, before, test } from "node:test";
import { crc32 } from "node:zlib";
import { type CompletedPart, type CreateMultipartUploadCommandInput, S3 } from "@aws-sdk/client-s3";
import type { Path } from "../../base/path.ts";
import { MiB } from "../../base/units.ts";
import type { HeadpondFile } from "../../client/file.ts";
import { type S3Workers, startS3Workers } from "../../testing/s3-workers.ts";
import { codeOf, sendRaw, sendSigned } from "../../testing/signed-s3-requests.ts";
import type { GatewayClient } from "../gateway-client.ts";
import { openObject } from "./object-lookup.ts";
import { encodeParts } from "./object-parts.ts";

let world: S3Workers;
/** The gateways of two workers. */
let one: S3;
let other: S3;
let endpoint: string;

before(async () => {
  world = await startS3Workers([256 * MiB, 256 * MiB]);
  await world.client.mount("/runs", "workers://");
  const credentials = { accessKeyId: "headpond", secretAccessKey: "headpond" };
  const options = { region: "us-east-1", credentials, forcePathStyle: true, maxAttempts: 1 };
  [one, other] = world.workers.map((each) => new S3({ ...options, endpoint: each.endpoint })) as [S3, S3];
  endpoint = world.workers[0]?.endpoint ?? "";
});
after(async () => {
  one.destroy();
  other.destroy();
  await world[Symbol.asyncDispose]();
});

type Named = { readonly Bucket: string; readonly Key: string };

const hash = (algorithm: string, bytes: Uint8Array | string): Buffer => createHash(algorithm).update(bytes).digest();
const md5Etag = (bytes: Uint8Array | string): string => `"${hash("md5", bytes).toString("hex")}"`;
const crc32Of = (bytes: Uint8Array): string =>
  Buffer.from(crc32(bytes).toString(16).padStart(8, "0"), "hex").toString("base64");
const exists = (path: string): Promise<boolean> =>
  world.client.stat(path).then(
    () => true,
    () => false,
  );

/** The ETag of every operation that reports one, through the second gateway. */
async function etagsOf(named: Named): Promise<readonly (string | undefined)[]> {
  const listing = { Bucket: named.Bucket, Prefix: named.Key };
  const got = await other.getObject({ ...named, Range: "bytes=0-0" });
  await got.Body?.transformToByteArray();
  const etags = [
    got.ETag,
    (await other.headObject(named)).ETag,
    (await other.listObjectsV2(listing)).Contents?.[0]?.ETag,
    (await other.listObjectVersions(listing)).Versions?.[0]?.ETag,
    `"${(await other.getObjectAttributes({ ...named, ObjectAttributes: ["ETag"] })).ETag}"`,
  ];
  return [...new Set(etags)];
}

async function uploadParts(input: Named & CreateMultipartUploadCommandInput, bodies: readonly Buffer[]) {
  const { Bucket, Key, ChecksumAlgorithm } = input;
  const { UploadId } = await one.createMultipartUpload(input);
  const Parts: CompletedPart[] = [];
  for (const [index, Body] of bodies.entries()) {
    const part = { Bucket, Key, UploadId, PartNumber: index + 1, Body, ChecksumAlgorithm };
    const { ETag, ChecksumSHA256 } = await other.uploadPart(part);
    Parts.push({ PartNumber: index + 1, ETag, ChecksumSHA256 });
  }
  return { Bucket, Key, UploadId, MultipartUpload: { Parts } };
}

for (const Bucket of ["models", "runs"]) {
  test(`${Bucket}: the ETag of a put or a copy is the MD5, in every operation and on every gateway`, async () => {
    for (const Body of [randomBytes(10), randomBytes(2 * MiB)]) {
      const named = { Bucket, Key: "put" };
      const etag = md5Etag(Body);
      assert.equal((await one.putObject({ ...named, Body })).ETag, etag);
      assert.deepEqual(await etagsOf(named), [etag]);
      const headers = { "if-none-match": etag };
      assert.equal((await sendSigned(endpoint, "HEAD", `/${Bucket}/put`, { headers })).status, 304);
      const copy = { Bucket, Key: "copy", CopySource: `${Bucket}/put`, CopySourceIfMatch: etag };
      assert.equal((await other.copyObject(copy)).CopyObjectResult?.ETag, etag);
      const touch = { ...copy, CopySource: `${Bucket}/copy`, MetadataDirective: "REPLACE" } as const;
      assert.equal((await one.copyObject({ ...touch, Metadata: { a: "1" } })).CopyObjectResult?.ETag, etag);
      assert.deepEqual(await etagsOf({ Bucket, Key: "copy" }), [etag]);
      await other.putObject({ ...named, Body: "next", IfMatch: etag });
      await assert.rejects(one.putObject({ ...named, Body: "late", IfMatch: etag }), { name: "PreconditionFailed" });
    }
  });

  test(`${Bucket}: a multipart upload has S3's ETag, and its parts can be read by number`, async () => {
    const named = { Bucket, Key: "parts" };
    const bodies = [randomBytes(700), randomBytes(700), randomBytes(5)];
    const etag = md5Etag(Buffer.concat(bodies.map((body) => hash("md5", body)))).replace(/"$/, '-3"');
    assert.equal((await one.completeMultipartUpload(await uploadParts(named, bodies))).ETag, etag);
    assert.deepEqual(await etagsOf(named), [etag]);
    const second = await other.getObject({ ...named, PartNumber: 2 });
    assert.deepEqual([second.PartsCount, second.ContentRange], [3, "bytes 700-1399/1405"]);
    assert.deepEqual(Buffer.from((await second.Body?.transformToByteArray()) ?? []), bodies[1]);
    await assert.rejects(other.getObject({ ...named, PartNumber: 4 }), { name: "InvalidPartNumber" });
    const page = { ...named, ObjectAttributes: ["ObjectParts" as const], MaxParts: 1, PartNumberMarker: "1" };
    const { ObjectParts } = await other.getObjectAttributes(page);
    assert.deepEqual(ObjectParts?.Parts, [{ PartNumber: 2, Size: 700 }]);
    assert.deepEqual([ObjectParts?.TotalPartsCount, ObjectParts?.IsTruncated], [3, true]);
  });

  test(`${Bucket}: content that another writer stores does not inherit the ETag or the checksum`, async () => {
    const named = { Bucket, Key: "replaced" };
    const path = `/${Bucket}/replaced`;
    const writers = [
      () => world.client.write(path, Buffer.from("new")),
      () => world.client.write(`${path}.new`, Buffer.from("new")).then(() => world.client.rename(`${path}.new`, path)),
      ...(Bucket === "models" ? [async () => world.cluster.put(path, "new")] : []),
    ];
    for (const write of writers) {
      const { ETag } = await one.putObject({ ...named, Body: "old" });
      await write();
      const etags = await etagsOf(named);
      assert.equal(etags.length, 1);
      assert.notEqual(etags[0], ETag);
      assert.equal((await one.headObject({ ...named, ChecksumMode: "ENABLED" })).ChecksumCRC32, undefined);
      await assert.rejects(one.getObject({ ...named, IfMatch: ETag }), { name: "PreconditionFailed" });
      await assert.rejects(one.deleteObject({ ...named, IfMatch: ETag }), { name: "PreconditionFailed" });
    }
  });

  test(`${Bucket}: deleting the last object keeps a directory that was created or has settings`, async () => {
    const { client } = world;
    const settings: Readonly<Record<string, (path: string) => Promise<unknown>>> = {
      replicas: (path) => client.replicas(path, { min: 2, max: 2 }),
      pin: (path) => client.pin(path),
      ttl: (path) => client.ttl(path, 3_600_000, { action: "free" }),
      attribute: (path) => client.setAttributes(path, { set: { team: "a" } }),
      marker: (path) => one.putObject({ Bucket, Key: `${path.slice(Bucket.length + 2)}/`, Body: new Uint8Array() }),
      created: async () => {},
    };
    await client.mkdir(`/${Bucket}/created`);
    assert.deepEqual((await client.stat(`/${Bucket}/created`)).attributes, {});
    for (const [name, set] of Object.entries(settings)) {
      const named = { Bucket, Key: `${name}/step-1/shard` };
      await one.putObject({ ...named, Body: "1" });
      await set(`/${Bucket}/${name}`);
      const { inodeId } = await client.stat(`/${Bucket}/${name}`);
      await one.deleteObject(named);
      await one.listObjectsV2({ Bucket });
      assert.equal((await client.stat(`/${Bucket}/${name}`)).inodeId, inodeId, name);
      assert.equal(await exists(`/${Bucket}/${name}/step-1`), false, "an inherited setting does not count");
      await one.deleteObject({ Bucket, Key: `${name}/` });
      assert.equal(await exists(`/${Bucket}/${name}`), false, name);
    }
  });
}

test("a directory with settings is created in the under store before its objects are deleted", async (context) => {
  const keys = ["configured/step/a", "configured/step/b", "plain/a"];
  for (const Key of keys) await one.putObject({ Bucket: "models", Key, Body: "1" });
  await world.client.replicas("/models/configured", { min: 1, max: 1 });
  // In an object store, the prefix would otherwise disappear with its last object.
  const { mock } = context.mock.method(world.cluster.store("/models"), "makeDirectory");
  for (const Key of keys) await one.deleteObject({ Bucket: "models", Key });
  assert.deepEqual(
    mock.calls.map((call) => call.arguments[0]),
    ["configured"],
  );
});

const Bucket = "runs";

test("a folder marker is listed beside its objects, and can be deleted before or with them", async () => {
  const keys = async (): Promise<unknown> =>
    (await one.listObjectsV2({ Bucket, Prefix: "folder" })).Contents?.map(({ Key }) => Key);
  for (const isBatch of [false, true]) {
    const Objects = [{ Key: "folder/" }, { Key: "folder/a" }];
    for (const { Key } of Objects) await one.putObject({ Bucket, Key, Body: new Uint8Array() });
    assert.deepEqual(await keys(), ["folder/", "folder/a"]);
    if (isBatch) await one.deleteObjects({ Bucket, Delete: { Objects } });
    else for (const { Key } of Objects) await one.deleteObject({ Bucket, Key });
    assert.equal(await keys(), undefined);
  }
});

test("the client's checksum is returned with the object and its copies, but not with a range", async () => {
  const Body = randomBytes(100);
  const sha1 = hash("sha1", Body).toString("base64");
  await one.putObject({ Bucket, Key: "checked", Body, ChecksumAlgorithm: "SHA1" });
  const copy = { Bucket, Key: "checked-copy", CopySource: `${Bucket}/checked` };
  assert.equal((await one.copyObject(copy)).CopyObjectResult?.ChecksumSHA1, sha1);
  for (const Key of ["checked", copy.Key]) {
    const head = await other.headObject({ Bucket, Key, ChecksumMode: "ENABLED" });
    assert.deepEqual([head.ChecksumSHA1, head.ChecksumType], [sha1, "FULL_OBJECT"]);
    const { Checksum } = await other.getObjectAttributes({ Bucket, Key, ObjectAttributes: ["Checksum"] });
    assert.equal(Checksum?.ChecksumSHA1, sha1);
    const range = await other.headObject({ Bucket, Key, ChecksumMode: "ENABLED", Range: "bytes=0-1" });
    assert.equal(range.ChecksumSHA1, undefined);
  }
  const converted = await one.copyObject({ ...copy, ChecksumAlgorithm: "CRC32" });
  assert.equal(converted.CopyObjectResult?.ChecksumCRC32, crc32Of(Body));
});

test("composite and full-object checksums of a multipart upload are verified and returned", async () => {
  const named = { Bucket, Key: "checked-parts" };
  const bodies = [randomBytes(300), randomBytes(20)];
  const ofParts = bodies.map((body) => hash("sha256", body));
  const composite = `${hash("sha256", Buffer.concat(ofParts)).toString("base64")}-2`;
  const upload = await uploadParts({ ...named, ChecksumAlgorithm: "SHA256" }, bodies);
  const wrong = hash("sha256", "other").toString("base64");
  await assert.rejects(one.completeMultipartUpload({ ...upload, ChecksumSHA256: `${wrong}-2` }), { name: "BadDigest" });
  const Parts = upload.MultipartUpload.Parts.map((part) => ({ ...part, ChecksumSHA256: wrong }));
  await assert.rejects(one.completeMultipartUpload({ ...upload, MultipartUpload: { Parts } }), { name: "InvalidPart" });
  assert.equal((await one.completeMultipartUpload({ ...upload, ChecksumSHA256: composite })).ChecksumSHA256, composite);
  const head = await other.headObject({ ...named, ChecksumMode: "ENABLED" });
  assert.deepEqual([head.ChecksumSHA256, head.ChecksumType], [composite, "COMPOSITE"]);
  const part = await other.headObject({ ...named, ChecksumMode: "ENABLED", PartNumber: 2 });
  assert.equal(part.ChecksumSHA256, ofParts[1]?.toString("base64"));

  const whole = await uploadParts({ ...named, ChecksumAlgorithm: "CRC32", ChecksumType: "FULL_OBJECT" }, bodies);
  await assert.rejects(one.completeMultipartUpload({ ...whole, ChecksumCRC32: "AAAAAA==" }), { name: "BadDigest" });
  await one.completeMultipartUpload(whole);
  const { ChecksumCRC32 } = await other.headObject({ ...named, ChecksumMode: "ENABLED" });
  assert.equal(ChecksumCRC32, crc32Of(Buffer.concat(bodies)));
});

test("the record of 10,000 parts fits into an attribute", () => {
  const parts = (size: (index: number) => number) =>
    Array.from({ length: 10_000 }, (_, index) => ({ sizeBytes: size(index), checksum: "AAAAAA==" }));
  assert.deepEqual(encodeParts(parts(() => 8)), { sizes: "8*10000" });
  assert.deepEqual(encodeParts(parts((index) => index)), {});
});

test("every condition of a delete is checked or refused", async () => {
  const named = { Bucket, Key: "guarded" };
  const { ETag = "" } = await one.putObject({ ...named, Body: "12345" });
  const { LastModified } = await one.headObject(named);
  const past = new Date(2015, 0);
  for (const [name, value, code] of [
    ["if-match", '"a", "b"', "PreconditionFailed"],
    ["if-none-match", ETag, "PreconditionFailed"],
    ["if-none-match", "*", "PreconditionFailed"],
    ["if-unmodified-since", past.toUTCString(), "PreconditionFailed"],
    ["x-amz-if-match-size", "4", "PreconditionFailed"],
    ["x-amz-if-match-last-modified-time", past.toUTCString(), "PreconditionFailed"],
    ["x-amz-if-match-size", "five", "InvalidArgument"],
    ["x-amz-if-match-last-modified-time", "never", "InvalidArgument"],
  ] as const) {
    assert.equal(codeOf(await sendSigned(endpoint, "DELETE", "/runs/guarded", { headers: { [name]: value } })), code);
  }
  const body = "<Delete><Object><Key>guarded</Key></Object></Delete>";
  const batch = await sendSigned(endpoint, "POST", "/runs?delete", { headers: { "if-match": '"a"' }, body });
  assert.equal(codeOf(batch), "NotImplemented");
  const conditions = [{ ETag: '"a"' }, { Size: 4 }, { LastModifiedTime: past }, { VersionId: "7" }];
  const Objects = conditions.map((condition) => ({ Key: named.Key, ...condition }));
  const { Errors } = await one.deleteObjects({ Bucket, Delete: { Objects } });
  assert.deepEqual(
    Errors?.map(({ Code }) => Code),
    ["PreconditionFailed", "PreconditionFailed", "PreconditionFailed", "NoSuchVersion"],
  );
  assert.equal(await exists("/runs/guarded"), true);
  await one.deleteObject({ ...named, IfMatch: ETag, IfMatchSize: 5, IfMatchLastModifiedTime: LastModified });
  assert.equal(await exists("/runs/guarded"), false);
});

test("If-None-Match with an ETag writes unless the object has that ETag", async () => {
  const named = { Bucket, Key: "unless", IfNoneMatch: md5Etag("same") };
  await one.putObject({ ...named, Body: "other" });
  await one.putObject({ ...named, Body: "same" });
  await assert.rejects(one.putObject({ ...named, Body: "third" }), { name: "PreconditionFailed" });
});

test("a download in parts continues after the object is replaced and read by others", async () => {
  const named = { Bucket, Key: "latest" };
  const { ETag } = await one.putObject({ ...named, Body: "0123" });
  const range = async (Range: string): Promise<string | undefined> =>
    (await one.getObject({ ...named, Range, IfMatch: ETag })).Body?.transformToString();
  assert.equal(await range("bytes=0-1"), "01");
  await other.putObject({ ...named, Body: "abcd" });
  assert.equal((await one.headObject(named)).ETag, md5Etag("abcd"));
  assert.equal(await range("bytes=2-3"), "23");
  await assert.rejects(one.getObject({ ...named, IfMatch: ETag }), { name: "PreconditionFailed" });
});

test("the ETag is the MD5 also if the masters do not send metadata with an open", async () => {
  await one.putObject({ Bucket, Key: "old-masters", Body: "1" });
  const { client } = world;
  const open = async (path: string) => ({ descriptor: (await client.open(path)).descriptor }) as HeadpondFile;
  const old = { open, stat: (path: string) => client.stat(path) } as GatewayClient;
  assert.equal((await openObject(old, "/runs/old-masters" as Path)).etag, md5Etag("1"));
});

test("buckets have tags, and objects report the number of theirs", async () => {
  await assert.rejects(one.getBucketTagging({ Bucket }), { name: "NoSuchTagSet" });
  const TagSet = [{ Key: "team", Value: "a" }];
  await one.putBucketTagging({ Bucket, Tagging: { TagSet } });
  assert.deepEqual((await other.getBucketTagging({ Bucket })).TagSet, TagSet);
  await one.deleteBucketTagging({ Bucket });
  await assert.rejects(one.getBucketTagging({ Bucket }), { name: "NoSuchTagSet" });
  await one.putObject({ Bucket, Key: "tagged", Body: new Uint8Array(), Tagging: "b=1&a=2" });
  assert.equal((await other.headObject({ Bucket, Key: "tagged" })).TagCount, 2);
});

test("a CORS preflight is refused as by a bucket without CORS rules", async () => {
  assert.equal(codeOf(await sendRaw(endpoint, "OPTIONS", "/runs/a")), "BadRequest");
  assert.equal(codeOf(await sendRaw(endpoint, "OPTIONS", "/runs/a", { origin: "http://a.test" })), "AccessForbidden");
});
