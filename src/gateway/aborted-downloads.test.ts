import assert from "node:assert/strict";
import { test } from "node:test";
import { HeadpondError } from "../base/errors.ts";
import type { FileDescriptor } from "../base/file.ts";
import { ManualClock } from "../testing/memory/manual-clock.ts";
import { AbortedDownloads } from "./aborted-downloads.ts";

const file = { id: "1-1", path: "/m/x", digest: { algorithm: "sha256", value: "00" } } as FileDescriptor;
const other = { ...file, id: "2-1" } as FileDescriptor;
const refusal = (cause: unknown): HeadpondError =>
  new HeadpondError("unavailable", "the last block was not released", { cause, details: { heldBack: true } });
const died = refusal(new HeadpondError("unavailable", "cut"));

test("a client that resumes a refused download gets the whole file for an hour, and other clients get their ranges", async () => {
  const clock = new ManualClock();
  const refused = new AbortedDownloads(clock);
  const rest = { range: "bytes=10485760-", host: "x" };
  refused.note(file, new HeadpondError("cancelled", "the client left"));
  assert.deepEqual(refused.followed(file, rest), rest);
  refused.note(file, died);
  assert.deepEqual(refused.followed(file, rest), { host: "x", range: undefined });
  assert.deepEqual(refused.followed(other, rest), rest);
  assert.deepEqual(refused.followed(file, { range: "bytes=0-9" }), { range: "bytes=0-9" });
  await clock.advance(60 * 60_000);
  assert.deepEqual(refused.followed(file, rest), rest);
});
