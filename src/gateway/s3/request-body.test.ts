import assert from "node:assert/strict";
import { test } from "node:test";
import type { HttpRequest } from "../../io/http/request.ts";
import { RequestBody } from "./request-body.ts";
import { S3Error } from "./s3-error.ts";

test("no more of a body is read than its announced length", async () => {
  const stream = async function* (): AsyncGenerator<Uint8Array> {
    for (let i = 0; i < 1000; i++) yield Buffer.from("4\r\nabcd\r\n");
    yield Buffer.from("0\r\n\r\n");
  };
  const headers = { "x-amz-decoded-content-length": "10" };
  const request = { headers, stream } as unknown as HttpRequest;
  const caller = { name: "x", mayWrite: true };
  const body = new RequestBody(request, { caller, payload: "STREAMING-UNSIGNED-PAYLOAD-TRAILER" });
  let taken = 0;
  const take = async (): Promise<void> => {
    for await (const bytes of body.stream(1_000_000)) taken += bytes.length;
  };
  await assert.rejects(take(), (error) => error instanceof S3Error && error.code === "IncompleteBody");
  assert.equal(taken, 8);
});
