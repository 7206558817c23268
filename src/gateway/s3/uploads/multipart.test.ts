import assert from "node:assert/strict";
import { test } from "node:test";
import { BoundedMap } from "../../../base/bounded-map.ts";
import type { Path } from "../../../base/path.ts";
import type { HttpRequest } from "../../../io/http/request.ts";
import type { HttpResponse } from "../../../io/http/response.ts";
import { ManualClock } from "../../../testing/memory/manual-clock.ts";
import type { CopySource } from "../copy-source.ts";
import type { S3Exchange } from "../s3-exchange.ts";
import { xmlDocument, xmlElement, xmlText } from "../xml-writing.ts";
import { type MultipartParts, MultipartUploads } from "./multipart.ts";

test("a list of uploads continues if another worker has more of them than it returned", async () => {
  const upload = xmlElement("Upload", xmlText("Key", "k"), xmlText("UploadId", "u"), xmlText("Initiated", "then"));
  const answer = xmlDocument("ListMultipartUploadsResult", xmlText("IsTruncated", true), upload);
  const parts = { store: { list: () => [] }, relay: { ask: async () => [answer] }, clock: new ManualClock() };
  const uploads = new MultipartUploads(parts as unknown as MultipartParts);
  const request = { query: new URLSearchParams("uploads&max-uploads=1") } as HttpRequest;
  const listed = await uploads.list(request, "b");
  assert.match(listed, /<NextKeyMarker>k<\/NextKeyMarker><NextUploadIdMarker>u<.*<IsTruncated>true</);
});

test("an upload is assembled once, even if the caller's permissions are refreshed before the retry", async () => {
  const part = { number: 1, sizeBytes: 1, md5: "0".repeat(32), storedMs: 0 };
  let written = 0;
  const parts = {
    store: {
      has: () => true,
      use: (_id: string, request: () => Promise<void>) => request(),
      about: () => ({ bucket: "b", key: "k", notes: {}, startedMs: 0 }),
      parts: () => [part],
      read: async function* () {},
      remove: async () => {},
    },
    locator: { noteHolder: () => {} },
    handover: { moving: () => undefined },
    writer: { write: async () => `written-${++written}` },
    clock: new ManualClock(),
    completed: new BoundedMap({ entriesMax: 10 }),
  } as unknown as MultipartParts;
  const named = xmlElement("Part", xmlText("PartNumber", 1), xmlText("ETag", part.md5));
  const borrowedStream = async function* (): AsyncGenerator<Uint8Array> {
    yield Buffer.from(xmlDocument("CompleteMultipartUpload", named));
  };
  const complete = async (): Promise<string> => {
    let answer = "";
    const response = { headSent: false, bytes: (_status: number, bytes: Buffer) => (answer = String(bytes)) };
    const each: S3Exchange = {
      request: { method: "POST", headers: {}, borrowedStream } as unknown as HttpRequest,
      response: response as unknown as HttpResponse,
      checked: { caller: { name: "x", mayWrite: true }, payload: "UNSIGNED-PAYLOAD" },
      bucket: "b",
      bucketPath: "/b" as Path,
      key: "k",
    };
    const copy = (): Promise<CopySource> => Promise.reject(new Error("it is no copy"));
    // Each set of permissions has its own uploads.
    await new MultipartUploads(parts).serve(each, "u", "/b/k" as Path, copy);
    return answer;
  };
  const answers = await Promise.all([complete(), complete()]);
  assert.equal(written, 1);
  assert.equal(answers[0], answers[1]);
  assert.match(answers[0] ?? "", /written-1/);
});
