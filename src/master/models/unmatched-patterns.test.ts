import assert from "node:assert/strict";
import { test } from "node:test";
import type { FileDescriptor } from "../../base/file.ts";
import type { Path } from "../../base/path.ts";
import { unmatchedPatterns } from "./subsets.ts";

test("patterns that match no file of any model in the tree are reported", () => {
  const files = ["a/model.safetensors", "a/original/consolidated.pth", "b/model.gguf"].map(
    (name) => ({ path: `/m/${name}` }) as FileDescriptor,
  );
  const roots = new Set(["/m/a", "/m/b"] as Path[]);
  const selection = { include: ["*.gguf", "*.onnx"], exclude: [".pth", "original/*"] };
  assert.deepEqual(unmatchedPatterns({ path: "/m" as Path, files }, roots, selection), ["*.onnx", ".pth"]);
});
