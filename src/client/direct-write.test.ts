import assert from "node:assert/strict";
import { test } from "node:test";
import { HeadpondError } from "../base/errors.ts";
import { masterService } from "../rpc/master-service.ts";
import { writeDirectly } from "./direct-write.ts";
import { type WriterParts, WriteSource } from "./write-request.ts";

test("a superseded write that has reached the store has an unknown outcome, also if its retry is refused", async () => {
  let createCount = 0;
  const change = async (method: unknown) => {
    if (method !== masterService.methods.create) throw new HeadpondError("version-mismatch", "superseded");
    if (++createCount > 1) throw new HeadpondError("unavailable", "no leader");
    return { inodeId: 1, contentVersion: 1, target: { mountId: 1, key: "f" } };
  };
  const parts = {
    session: { change },
    masters: { call: async () => {} },
    workers: async () => [{ id: "w1", data: "w1:7080" }],
    dataPort: { put: async () => ({ sizeBytes: 4, etag: "e", modifiedMs: 0 }) },
  } as unknown as WriterParts;
  const source = new WriteSource("/f", Buffer.from("mine"), undefined);
  await assert.rejects(writeDirectly(parts, "/f", source, {}), { outcome: "unknown" });
  assert.equal(createCount, 2);
});
