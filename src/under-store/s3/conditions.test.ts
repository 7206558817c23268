/** Requests to stores that honour, ignore or reject their conditions, or that lack a feature. */

import assert from "node:assert/strict";
import { type TestContext, test } from "node:test";
import { Random } from "../../base/random.ts";
import { HttpClient } from "../../io/http/client.ts";
import { silentLogger } from "../../io/logger.ts";
import { Metrics } from "../../io/metrics.ts";
import { NodeClock } from "../../io/node-clock.ts";
import { bodyOf, rejectsWith } from "../../testing/contracts/under-store.ts";
import { type ScriptedAnswer, startAnsweringServer } from "../../testing/processes/scripted-answers.ts";
import { underStoreMetrics } from "../metrics.ts";
import { RequestGate } from "../requests/gate.ts";
import { S3UnderStore } from "./s3.ts";

const ifEtag = '"old"';
const has = (etag: string): ScriptedAnswer => ({ status: 200, headers: { etag, "content-length": 3 } });
const refuses = (status: number, code: string): ScriptedAnswer => ({
  status,
  body: `<Error><Code>${code}</Code></Error>`,
});
const sends = (etag: string, body = "abc"): ScriptedAnswer => ({
  status: 206,
  headers: { etag, "content-range": "bytes 0-2/3", "content-length": 3 },
  body,
});
/** The comparison of a copy with its source. */
const compared = (etag: string, copy = "abc") => [has('"copy"'), sends(etag), sends('"copy"', copy)];
const handle = JSON.stringify({ UploadId: "1", mark: "m" });
const deleted: ScriptedAnswer = { status: 204 };

async function open(context: TestContext) {
  const server = await startAnsweringServer();
  const clock = new NodeClock();
  const metrics = underStoreMetrics(new Metrics());
  const limits = { backoffMinMs: 1, backoffMaxMs: 5 };
  const store = new S3UnderStore({
    settings: {
      bucket: "b",
      prefix: "",
      region: "us-east-1",
      endpoint: server.origin,
      pathStyle: true,
      credentials: { accessKeyId: "key", secretAccessKey: "hidden" },
      anonymous: false,
      checksums: true,
      requestTimeoutMs: 30_000,
      requestsMax: 1,
    },
    gate: new RequestGate({ clock, random: new Random(1), metrics, store: "s3://b", limits }),
    http: new HttpClient({ clock }),
    clock,
    logger: silentLogger,
    metrics,
  });
  context.after(() => Promise.all([store.close(), server.close()]));
  const deletes = () =>
    server.asked.filter(({ method }) => method === "DELETE").map(({ headers }) => headers["if-match"]);
  return { server, store, deletes };
}

test("a repeated delete names the same version, and leaves what was written meanwhile", async (context) => {
  const { server, store, deletes } = await open(context);
  server.answer(has(ifEtag), refuses(500, "InternalError"), refuses(412, "PreconditionFailed"), has('"new"'));
  await store.remove("file", { ifEtag });
  assert.deepEqual(deletes(), [ifEtag, ifEtag]);
});

test("a rename does not delete a source that was replaced during the copy", async (context) => {
  const { server, store, deletes } = await open(context);
  const copied = { status: 200, body: '<CopyObjectResult><ETag>"old"</ETag></CopyObjectResult>' };
  server.answer(has(ifEtag), copied, ...compared(ifEtag), has('"new"'));
  await store.rename("from", "to", { ifEtag });
  assert.equal(server.asked[1]?.headers["x-amz-copy-source-if-match"], ifEtag);
  assert.deepEqual(deletes(), []);
  server.answer(has(ifEtag), copied, ...compared(ifEtag), has(ifEtag), deleted);
  await store.rename("from", "to", { ifEtag });
  assert.deepEqual(deletes(), [ifEtag]);
});

test("a store that refuses its own multipart ETag for a copy still renames, unless the object has changed", async (context) => {
  const { server, store, deletes } = await open(context);
  const [etag, refusal] = ['"parts-2"', refuses(412, "PreconditionFailed")];
  server.answer(has(etag), refusal, has('"new-2"'));
  await rejectsWith("version-mismatch", store.rename("from", "to", { ifEtag: etag }));
  const copied = { status: 200, body: '<CopyObjectResult><ETag>"copy"</ETag></CopyObjectResult>' };
  server.answer(has(etag), refusal, has(etag), copied, ...compared(etag), has(etag), deleted);
  await store.rename("from", "to", { ifEtag: etag });
  assert.deepEqual(deletes(), [etag]);
});

test("a directory rename continues when an earlier attempt has moved a listed object", async (context) => {
  const { server, store } = await open(context);
  const listing = (...keys: readonly string[]): ScriptedAnswer => {
    const fields = `<Size>3</Size><ETag>${ifEtag}</ETag><LastModified>2026-01-01T00:00:00Z</LastModified>`;
    const objects = keys.map((key) => `<Contents><Key>${key}</Key>${fields}</Contents>`).join("");
    return { status: 200, body: `<ListBucketResult><IsTruncated>false</IsTruncated>${objects}</ListBucketResult>` };
  };
  const absent = { status: 404 };
  server.answer(absent, listing("from/gone"), refuses(404, "NoSuchKey"), absent);
  await store.rename("from", "to");
  assert.deepEqual(
    server.asked.map(({ method }) => method),
    ["HEAD", "GET", "PUT", "HEAD"],
  );
});

for (const [status, code] of [
  [501, "NotImplemented"],
  [400, "InvalidArgument"],
] as const) {
  test(`a store that rejects the condition with ${status} still deletes, and is not sent it again`, async (context) => {
    const { server, store, deletes } = await open(context);
    server.answer(has(ifEtag), refuses(status, code), has(ifEtag), deleted, has(ifEtag), deleted, has('"new"'));
    await store.remove("file", { ifEtag });
    await store.remove("other", { ifEtag });
    await rejectsWith("version-mismatch", store.remove("third", { ifEtag }));
    assert.deepEqual(deletes(), [ifEtag, undefined, undefined]);
  });
}

test("credentials that may delete but not read still delete, and a refusal is reported", async (context) => {
  const { server, store, deletes } = await open(context);
  const denied = refuses(403, "AccessDenied");
  server.answer({ status: 403 }, denied, deleted, has(ifEtag), denied, denied);
  await store.remove("file", { ifEtag });
  await rejectsWith("denied", store.remove("file", { ifEtag }));
  assert.deepEqual(deletes(), [ifEtag, undefined, ifEtag, undefined]);
});

const missing = refuses(501, "NotImplemented");
const xml = (fields: string): ScriptedAnswer => ({ status: 200, body: `<Result>${fields}</Result>` });

test("without conditional writes an exclusive write looks first, and still leaves an object alone", async (context) => {
  const { server, store } = await open(context);
  server.answer(missing, { status: 404 }, { status: 200, headers: { etag: ifEtag } }, has(ifEtag), has(ifEtag));
  await store.write("file", { body: bodyOf("one"), ifAbsent: true });
  await rejectsWith("already-exists", store.write("file", { body: bodyOf("two"), ifAbsent: true }));
  const puts = server.asked.filter(({ method }) => method === "PUT").map(({ headers }) => headers["if-none-match"]);
  assert.deepEqual([puts, store.missingFeatures()], [["*", undefined], ["exclusive-write"]]);
});

test("a refusal that the plain request gets too is not taken for a missing feature", async (context) => {
  const { server, store } = await open(context);
  server.answer(missing, { status: 404 }, missing);
  await rejectsWith("unsupported", store.write("file", { body: bodyOf("one"), ifAbsent: true }));
  assert.deepEqual(store.missingFeatures(), []);
});

const own = { status: 200, headers: { etag: '"own-1"', "content-length": 3, "x-amz-meta-headpond-write": "m" } };
const copy = xml('<ETag>"copy"</ETag>');
for (const [feature, responses] of [
  ["part-copy", [missing, deleted, copy]],
  ["conditional-copy", [copy, own, copy]],
] as const) {
  test(`a store without ${feature} renames a file that was written in parts`, async (context) => {
    const { server, store, deletes } = await open(context);
    server.answer(
      own,
      own,
      xml("<UploadId>1</UploadId>"),
      missing,
      own,
      ...responses,
      ...compared('"own-1"'),
      own,
      deleted,
    );
    await store.rename("from", "to");
    assert.deepEqual([deletes().at(-1), store.missingFeatures()], ['"own-1"', [feature]]);
  });
}

test("a damaged part is sent again, and an upload that the store has dropped can be repeated", async (context) => {
  const { server, store } = await open(context);
  const stage = () => (store.staging ?? assert.fail()).stage("file", handle, { body: bodyOf("one") });
  server.answer(refuses(400, "BadDigest"), refuses(400, "IncompleteBody"), { status: 200, headers: { etag: ifEtag } });
  assert.equal((await stage()).sizeBytes, 3);
  server.answer(refuses(404, "NoSuchUpload"));
  assert.equal((await rejectsWith("under-store", stage())).retryable, true);
});

test("a handle without an upload id is refused, because its requests would act on the object", async (context) => {
  const { server, store } = await open(context);
  for (const UploadId of [undefined, "", null, []]) {
    const bad = JSON.stringify({ UploadId, mark: "m", etags: [] });
    server.answer(deleted);
    await rejectsWith("invalid", store.staging.discard("file", bad));
    await rejectsWith("invalid", store.staging.stage("file", bad, { body: bodyOf("abc") }));
  }
  assert.equal(server.asked.length, 0);
  await store.staging.discard("file", handle);
  assert.equal(server.asked.length, 1);
});

test("a part that the store misses once does not turn conditional writes off", async (context) => {
  const { server, store } = await open(context);
  const receipt = JSON.stringify({ sizeBytes: 3, etags: [ifEtag] });
  server.answer(refuses(400, "InvalidPart"), { status: 404 }, copy, own);
  await rejectsWith(
    "under-store",
    (store.staging ?? assert.fail()).publish("file", handle, { receipt, ifAbsent: true }),
  );
  assert.deepEqual(store.missingFeatures(), []);
});

test("a rename uploads an object that the store has copied wrongly, before it deletes the source", async (context) => {
  const { server, store } = await open(context);
  const copied = { status: 200, body: '<CopyObjectResult><ETag>"copy"</ETag></CopyObjectResult>' };
  const written = [sends(ifEtag), { status: 200, headers: { etag: '"put"' } }, has('"put"')];
  server.answer(has(ifEtag), copied, ...compared(ifEtag, "xyz"), ...written, has(ifEtag), deleted);
  await store.rename("from", "to");
  assert.equal(server.asked.map(({ method }) => method).join(" "), "HEAD PUT HEAD GET GET GET PUT HEAD HEAD DELETE");
});

test("a full store refuses a write at once, and for every worker", async (context) => {
  const { server, store } = await open(context);
  server.answer(refuses(507, "XMinioStorageFull"));
  const error = await rejectsWith("no-space", store.staging.stage("file", handle, { body: bodyOf("abc") }));
  assert.deepEqual([error.details?.["isEverywhere"], server.asked.length], [true, 1]);
});
