import assert from "node:assert/strict";
import { test } from "node:test";
import { configurationOf } from "./shared-sets.ts";

test("a retrained adapter has the same configuration, unlike a changed model or one without such a file", async () => {
  const isSame = async (file: string): Promise<boolean> => {
    const of = (text: string): Promise<string> =>
      configurationOf(text, async (name) =>
        name === file ? { sizeBytes: text.length, read: async () => Buffer.from(text) } : undefined,
      );
    return (await of('["q_proj","v_proj"]')) === (await of('["v_proj","q_proj"]'));
  };
  const files = ["adapter_config.json", "config.json", "model.gguf"];
  assert.deepEqual(await Promise.all(files.map(isSame)), [true, false, false]);
});
