import assert from "node:assert/strict";
import http from "node:http";
import { test } from "node:test";
import { MiB } from "../../base/units.ts";
import { startMemoryGateways } from "../../testing/memory/gateways.ts";
import { codeOf, sendSigned, signHead } from "../../testing/signed-s3-requests.ts";

for (const s3Root of ["/models", "/runs"]) {
  test(`${s3Root}: a write in progress does not bring a deleted bucket back`, async (context) => {
    const { s3, client, cluster, close } = await startMemoryGateways({ s3Root });
    context.after(close);
    await client.mount("/runs", "workers://");
    assert.equal((await sendSigned(s3, "PUT", "/brief")).status, 200);
    const body = Buffer.alloc(2 * MiB);
    const { headers } = signHead("PUT", s3, "/brief/a/key", { body, headers: { "content-length": `${body.length}` } });
    const answered = Promise.withResolvers<http.IncomingMessage>();
    const request = http.request(`${s3}/brief/a/key`, { method: "PUT", headers }, answered.resolve);
    request.on("error", answered.reject).write(body.subarray(0, MiB));
    await cluster.until("the write has begun", () => cluster.master.namespace.stagedWrites().length === 1);
    assert.equal((await sendSigned(s3, "DELETE", "/brief")).status, 204);
    request.end(body.subarray(MiB));
    assert.match((await (await answered.promise).toArray()).join(""), /<Code>NoSuchBucket</);
    assert.equal((await sendSigned(s3, "HEAD", "/brief")).status, 404);
  });
}

test("completing an upload does not bring a deleted bucket back", async (context) => {
  const { s3, client, close } = await startMemoryGateways({ s3Root: "/models" });
  context.after(close);
  await sendSigned(s3, "PUT", "/brief");
  const created = await sendSigned(s3, "POST", "/brief/key?uploads=");
  const target = `/brief/key?uploadId=${/<UploadId>([^<]+)</.exec(String(created.body))?.[1]}`;
  const { etag } = (await sendSigned(s3, "PUT", `${target}&partNumber=1`, { body: "part" })).headers;
  // As when another gateway deletes the bucket: this one keeps the parts.
  await client.remove("/models/brief");
  const body = `<CompleteMultipartUpload><Part><PartNumber>1</PartNumber><ETag>${etag}</ETag></Part></CompleteMultipartUpload>`;
  assert.equal(codeOf(await sendSigned(s3, "POST", target, { body })), "NoSuchBucket");
  assert.equal((await sendSigned(s3, "HEAD", "/brief")).status, 404);
});
