import assert from "node:assert/strict";
import { test } from "node:test";
import * as fc from "fast-check";
import { copy } from "../../io/system/shared-buffers.ts";
import { testSeed } from "../../testing/seed.ts";
import { inParts } from "./body-parts.ts";

test("parts add up to the body, although source and consumer reuse their buffers", async () => {
  const chunks = fc.array(fc.uint8Array({ maxLength: 40 }), { maxLength: 20 });
  await fc.assert(
    fc.property(chunks, fc.integer({ min: 1, max: 30 }), fc.nat(3), async (body, partSizeBytes, keptMax) => {
      const reused = new Uint8Array(40);
      async function* source(): AsyncGenerator<Uint8Array> {
        for (const chunk of body) {
          reused.fill(0).set(chunk);
          yield reused.subarray(0, chunk.length);
        }
      }
      const [spare, kept, sent]: [Uint8Array[], Uint8Array[], Uint8Array[]] = [[], [], []];
      for await (const part of inParts(source(), partSizeBytes, { take: () => spare.pop(), copy })) {
        kept.push(part);
        for (const oldest of kept.splice(0, kept.length - keptMax)) {
          sent.push(Uint8Array.from(oldest));
          spare.push(oldest);
        }
      }
      sent.push(...kept);
      assert.deepEqual(Buffer.concat(sent), Buffer.concat(body));
      assert.ok(sent.every(({ length }, i) => length === partSizeBytes || (i === sent.length - 1 && length > 0)));
    }),
    { seed: testSeed() },
  );
});
