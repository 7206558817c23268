import assert from "node:assert/strict";
import { test } from "node:test";
import * as fc from "fast-check";
import { testSeed } from "../../testing/seed.ts";
import { parseMountInfo } from "./mount-table.ts";

test("paths in the mount table are read back whatever characters they have", async () => {
  const path = fc
    .string({ unit: fc.constantFrom("a", "/", " ", "\t", "\n", "\\", "0", "4", "é") })
    .map((text) => `/${text}`);
  const escaped = (text: string): string =>
    text.replaceAll(/[ \t\n\\]/g, (found) => `\\${found.charCodeAt(0).toString(8).padStart(3, "0")}`);
  await fc.assert(
    fc.property(fc.array(fc.record({ root: path, directory: path, source: path })), (mounts) => {
      const lines = mounts.map(
        ({ root, directory, source }, i) =>
          `36 35 98:0 ${escaped(root)} ${escaped(directory)} ro ${"shared:1 ".repeat(i % 3)}- ext4 ${escaped(source)} rw\n`,
      );
      assert.deepEqual(
        parseMountInfo(lines.join("")),
        mounts.map((mount) => ({ ...mount, device: "98:0", type: "ext4", options: ["ro", "rw"] })),
      );
    }),
    { seed: testSeed(36) },
  );
});
