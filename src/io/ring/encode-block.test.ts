import assert from "node:assert/strict";
import { test } from "node:test";
import { frameHeadBytes, parseFrameHead } from "../../base/codec/frames.ts";
import { Random } from "../../base/random.ts";
import { MiB } from "../../base/units.ts";
import { runInline } from "../io-threads.ts";
import { bufferLayout, encodeBlock } from "./encode-block.ts";

test("frames that are longer than their block overwrite no byte before it is encoded", async () => {
  const layout = bufferLayout(MiB);
  const buffer = new Uint8Array(new Random(1).bytes(layout.bufferBytes));
  const block = buffer.slice(layout.blockOffset, layout.baseOffset);
  const matches = Array.from(
    { length: Math.floor(MiB / 257) },
    (_, i) => ({ position: 257 * i, length: 256, base: 0, basePosition: 0, width: 1 }) as const,
  );
  const order = { buffer, layout, reads: [], lengthBytes: MiB, from: 0, matches };
  const { lengthBytes } = await runInline(encodeBlock, order);
  const payloads: Uint8Array[] = [];
  for (let at = 0; at < lengthBytes;) {
    const { kind, payloadBytes } = parseFrameHead(buffer.subarray(at));
    at += frameHeadBytes + payloadBytes;
    if (kind === "raw") payloads.push(buffer.subarray(at - payloadBytes, at));
  }
  assert.ok(lengthBytes > 1.06 * MiB);
  assert.ok(Buffer.concat(payloads).equals(block));
});
