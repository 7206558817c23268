import assert from "node:assert/strict";
import { mkdtemp, rm, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { test } from "node:test";
import { safetensors } from "../../../testing/fixtures/weight-files.ts";
import { safetensorsFile } from "../../../testing/weights.ts";
import { readStructure } from "./read-structure.ts";
import { restartReason } from "./structure.ts";

type Files = Record<string, string | Uint8Array>;
const base: Files = {
  "config.json": '{"a":1,"b":2}',
  "tokenizer.json": "{}",
  "model.safetensors": safetensors([8, 8]),
};

async function structureOf(files: Files, isOnCpu = false, trustsCode = true) {
  const directory = await mkdtemp(join(tmpdir(), "headpond-structure-"));
  for (const [name, content] of Object.entries(files)) await writeFile(join(directory, name), content);
  await using _removal = { [Symbol.asyncDispose]: () => rm(directory, { recursive: true }) };
  return await readStructure(directory, isOnCpu, () => trustsCode);
}

const reasonFor = async (changes: Files) =>
  restartReason(await structureOf(base), await structureOf({ ...base, ...changes }));

test("new values, a trainer's records and the formatting of the configuration need no restart", async () => {
  const records = { "README.md": "x", "trainer_state.json": "{}", "optimizer.pt": "x", "training_args.bin": "x" };
  assert.equal(await reasonFor({ "pytorch_model.bin": "x" }), undefined);
  const config = '{ "b": 2, "a": 1, "_name_or_path": "step-7" }';
  assert.equal(
    await reasonFor({ ...records, "config.json": config, "model.safetensors": safetensors([8, 8], 2) }),
    undefined,
  );
});

test("without remote code, only the files that vLLM itself reads count", async () => {
  const reason = async (name: string) =>
    restartReason(await structureOf(base, false, false), await structureOf({ ...base, [name]: "x" }, false, false));
  for (const name of ["custom_checkpoint_0.pkl", "meta.json", "modeling.py", "config.yaml"])
    assert.equal(await reason(name), undefined);
  for (const name of ["merges.txt", "chat_template.jinja", "preprocessor_config.json", "sparse_linear.pt"])
    assert.ok(await reason(name), name);
  for (const name of ["bpe.codes", "normalizer.json", "vocab-src.json", "entity_vocab.json", "dict.txt"])
    assert.ok(await reason(name), name);
});

test("new embeddings need a restart only if they are tied, and the engine runs on a CPU", async () => {
  const reason = async (other: string, [embedding, value]: [number, number], isOnCpu: boolean) => {
    const version = (a: number, b: number) => {
      const tensors = { "model.embed_tokens.weight": Uint8Array.of(0, a), [other]: Uint8Array.of(b, 0) };
      return structureOf({ "model.safetensors": safetensorsFile(tensors) }, isOnCpu);
    };
    return restartReason(await version(0, 0), await version(embedding, value));
  };
  assert.match((await reason("norm.weight", [1, 0], true)) ?? "none", /tied embedding/);
  assert.equal(await reason("norm.weight", [0, 1], true), undefined);
  assert.equal(await reason("norm.weight", [1, 1], false), undefined);
  assert.equal(await reason("lm_head.weight", [1, 1], true), undefined);
});

test("any other difference is named", async () => {
  const cases: [Files, RegExp][] = [
    [{ "config.json": '{"a":1,"b":3}' }, /config.json has changed/],
    [{ "tokenizer.json": "[]" }, /tokenizer.json has changed/],
    [{ "chat_template.jinja": "x" }, /chat_template.jinja is new/],
    [{ "sparse_linear.pt": "x" }, /sparse_linear.pt is new/],
    [{ "modeling.py": "x" }, /modeling.py is new/],
    [{ "model.safetensors": safetensors([8]) }, /tensor .* is missing/],
    [{ "model.safetensors": safetensors([8, 16]) }, /tensor .* has changed from/],
    [{ "model.safetensors": "not weights" }, /cannot be read/],
    [{ "config.json": '{"text_config":{"quantization_config":{}}}' }, /quantized/],
  ];
  for (const [changes, reason] of cases) assert.match((await reasonFor(changes)) ?? "none", reason);
});
