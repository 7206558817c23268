import assert from "node:assert/strict";
import { test } from "node:test";
import * as fc from "fast-check";
import { isHeadpondError } from "../../base/errors.ts";
import { selectFiles } from "../../base/models/selection.ts";
import { testSeed } from "../../testing/seed.ts";
import { companionSelection, parseCompanion } from "./companion.ts";

const files = ["config.json", "tokenizer.model", "model.safetensors", "pytorch_model.bin", "onnx/model.onnx"];
const selected = (text: string): string[] => selectFiles(files, companionSelection(parseCompanion(text), "auto") ?? {});

test("a companion has a selection of its own after a question mark", () => {
  assert.deepEqual(selected("a/b"), ["config.json", "tokenizer.model", "model.safetensors"]);
  assert.deepEqual(selected("a/b@v1? Weights = NONE &"), ["config.json", "tokenizer.model"]);
  assert.deepEqual(selected("a/b?include=*.json,onnx/"), ["config.json", "onnx/model.onnx"]);
  assert.deepEqual(
    selected("a/b?weights=all&exclude=*.bin&exclude=token?zer*"),
    files.filter((_, i) => i % 2 === 0),
  );
  assert.equal(parseCompanion("/models/a/what?").word, "/models/a/what?");
  assert.throws(() => parseCompanion("a/b?weight=none"), /--with a\/b: "weight=none" is not a setting/);
});

test("any text is a companion, or is refused as invalid", async () => {
  const parts = fc.constantFrom("a/b", "?", "&", "=", ",", " ", "weights", "include", "none", "*", "\n");
  const check = (words: string[]): void => {
    try {
      const companion = parseCompanion(words.join(""));
      assert.ok(words.join("").startsWith(companion.word));
      companionSelection(companion, "auto");
    } catch (error) {
      if (!isHeadpondError(error, "invalid")) throw error;
    }
  };
  await fc.assert(fc.property(fc.array(parts), check), { seed: testSeed(44), numRuns: 1000 });
});
