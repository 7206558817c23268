import assert from "node:assert/strict";
import { test } from "node:test";
import type { Path } from "../path.ts";
import { modelOf, modelRoots, repositoryName, seriesOf } from "./model-roots.ts";

const commit = "0123456789abcdef0123456789abcdef01234567";

function roots(...files: readonly string[]): string[] {
  return [...modelRoots(files as readonly Path[])].sort();
}

test("a repository is one model, wherever its weights are", () => {
  const files = ["model_index.json", "unet/a.safetensors", "vae/b.safetensors"].map((name) => `/models/org/sd/${name}`);
  assert.deepEqual(roots(...files), ["/models/org/sd"]);
  const found = modelRoots(files as Path[]);
  assert.equal(modelOf("/models/org/sd/model_index.json" as Path, found), "/models/org/sd");
  assert.deepEqual(roots("/models/org/onnx-only/onnx/model.onnx"), ["/models/org/onnx-only"]);
});

test("each Hub commit is a separate model, and its repository is not a model", () => {
  const snapshots = "/hub/models--org--name/snapshots";
  const other = commit.replace("0", "f");
  const files = [`${snapshots}/${commit}/onnx/model.onnx`, `${snapshots}/${other}/model.safetensors`];
  assert.deepEqual(roots(...files), [`${snapshots}/${commit}`, `${snapshots}/${other}`]);
  const mounted = `/models/org/name/snapshots/${commit}`;
  assert.deepEqual(roots(`${mounted}/a.safetensors`, `${mounted}/onnx/b.onnx`), [mounted]);
});

test("sibling versions are separate models if they need no files outside their directories", () => {
  const chat = "/models/acme/chat";
  const versions = [`${chat}/v2/model.safetensors`, `${chat}/v10/unet/a.safetensors`];
  assert.deepEqual(roots(...versions, `${chat}/README.md`), [`${chat}/v10`, `${chat}/v2`]);
  assert.deepEqual(roots(...versions, `${chat}/config.pbtxt`), [chat]);
  assert.deepEqual(roots(...versions, `${chat}/onnx/model.onnx`), [chat]);
  assert.deepEqual(roots(...versions, `${chat}/model.safetensors`), [chat]);
  assert.deepEqual(roots("/models/acme/llama/7B/a.safetensors", "/models/acme/llama/13B/a.safetensors"), [
    "/models/acme/llama",
  ]);
});

test("all versions of a model are one series", () => {
  const series = (path: string) => seriesOf(path as Path);
  assert.equal(series("/models/acme/chat/v2"), "/models/acme/chat");
  assert.equal(series("/models/acme/chat"), "/models/acme/chat");
  assert.equal(series("/models/acme/v2"), "/models/acme/v2");
  assert.equal(series("/runs/chat/step-400"), "/runs/chat");
  assert.equal(series("/runs/chat"), "/runs/chat");
  assert.equal(series(`/hub/models--org--name/snapshots/${commit}`), "/hub/models--org--name");
});

test("elsewhere a model is the topmost directory with weights", () => {
  assert.deepEqual(roots("/data/a/b/c/model.gguf", "/data/a/b/c/d/e.bin", "/data/z/f.pt"), ["/data/a/b/c", "/data/z"]);
  assert.deepEqual(roots("/models/gpt2/model.safetensors", "/models/gpt2/onnx/model.onnx"), ["/models/gpt2"]);
  assert.deepEqual(roots("/stray.bin"), []);
});

test("a model has the name that the Hub's clients know, and the Hub's commit", () => {
  const name = (path: string) => repositoryName(path as Path);
  assert.deepEqual(name("/models/org/name"), { name: "org/name" });
  assert.deepEqual(name("/models/gpt2"), { name: "gpt2" });
  assert.deepEqual(name(`/hub/models--org--name/snapshots/${commit}`), { name: "org/name", commit });
  assert.deepEqual(name(`/hub/models--gpt2/snapshots/${commit}`), { name: "gpt2", commit });
  // A repository of the Hub that is mounted under its name.
  assert.deepEqual(name(`/models/org/name/snapshots/${commit}`), { name: "org/name", commit });
  for (const path of ["/models", "/models/a/b/c", "/other/a/b", `/hub/models--a--b--c/snapshots/${commit}`]) {
    assert.equal(name(path), undefined);
  }
});

test("trainer output beside complete versions does not merge them", () => {
  const chat = "/models/acme/chat";
  const v1 = [`${chat}/v1/config.json`, `${chat}/v1/model.safetensors`];
  for (const name of ["latest", "zero_to_fp32.py", "tokenizer.json", "training_args.bin", "runs/1/events"]) {
    assert.deepEqual(roots(...v1, `${chat}/${name}`), [`${chat}/v1`], name);
  }
  assert.deepEqual(roots(...v1, `${chat}/merged/model.safetensors`), [`${chat}/merged`, `${chat}/v1`]);
  const withFinal = [...v1, `${chat}/model.safetensors`] as Path[];
  assert.deepEqual(roots(...withFinal), [chat]);
  assert.deepEqual([...modelRoots(withFinal, undefined, (path) => path === chat)], [`${chat}/v1`]);
});

test("whole models in a repository that differ only in a final number are its versions", () => {
  const actor = "/models/acme/actor";
  const whole = (...names: string[]) =>
    names.flatMap((name) => [`${actor}/${name}/config.json`, `${actor}/${name}/model.safetensors`]);
  for (const names of [["weight_v000001"], ["policy-10", "policy-9"], ["latest", "qwen3-8b-sft1", "qwen3-8b-sft2"]]) {
    assert.deepEqual(
      roots(...whole(...names)),
      names.map((name) => `${actor}/${name}`),
    );
  }
  assert.equal(roots(...whole("sft1", "sft2"), `${actor}/sft3/model.safetensors`).length, 3);
  assert.equal(seriesOf(`${actor}/policy-9` as Path), actor);
  for (const names of [
    "llama3",
    "fp8 fp16",
    "awq-int4 awq-int8",
    "tp1 tp2",
    "Q4_0 Q8_0",
    "expert_00 expert_01",
    "sft1 dpo2",
    "unet1 unet2 vae",
  ]) {
    assert.deepEqual(roots(...whole(...names.split(" "))), [actor], names);
  }
  assert.deepEqual(roots(...whole("head1", "head2"), `${actor}/config.json`), [actor]);
  assert.deepEqual(roots(`${actor}/piece01/a.bin`, `${actor}/piece02/a.bin`), [actor]);
  for (const model of ["/models/acme/llama-3", "/data/acme/all/llama-3"]) assert.equal(seriesOf(model as Path), model);
});
