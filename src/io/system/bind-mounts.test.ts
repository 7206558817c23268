import assert from "node:assert/strict";
import { test } from "node:test";
import fc from "fast-check";
import { parseMountInfo } from "./bind-mounts.ts";

test("paths in the mount table are read back whatever characters they have", () => {
  const path = fc
    .string({ unit: fc.constantFrom("a", "/", " ", "\t", "\n", "\\", "0", "4", "é") })
    .map((text) => `/${text}`);
  const escaped = (text: string): string =>
    text.replaceAll(/[ \t\n\\]/g, (found) => `\\${found.charCodeAt(0).toString(8).padStart(3, "0")}`);
  fc.assert(
    fc.property(fc.array(fc.record({ source: path, target: path }, { noNullPrototype: true })), (mounts) => {
      const lines = mounts.map(
        ({ source, target }) => `36 35 98:0 ${escaped(source)} ${escaped(target)} ro - ext4 /dev/a rw\n`,
      );
      assert.deepEqual(parseMountInfo(lines.join("")), mounts);
    }),
    { seed: 36 },
  );
});
