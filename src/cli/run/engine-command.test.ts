import assert from "node:assert/strict";
import { test } from "node:test";
import { enginePackageOf, layoutOf, weightsOf, withModels } from "./engine-command.ts";

const argv = (line: string): string[] => line.split(" ");

test("the engine's command line decides which weights are loaded", () => {
  const of = (line: string, word = "a/b"): string => weightsOf(argv(line), word, "a/b");
  assert.equal(of("vllm serve a/b --host 10.0.0.1:80 --url http://x/y:80"), "auto");
  assert.equal(of("vllm serve a/b --load_format=mistral"), "safetensors:consolidated");
  assert.equal(of("/opt/bin/llama-server -m {model_dir}/x.gguf"), "gguf");
  assert.equal(of("server --hf-repo=a/b:Q8_0"), "gguf:Q8_0");
  assert.equal(of("llama-server -hf a/b", "hf://a/b@v1:F16"), "gguf:F16");
  assert.equal(of("vllm serve hf://a/b", "hf://a/b"), "auto");
});

test("the engine and its layout are recognized in the spellings of vLLM and SGLang", () => {
  assert.equal(enginePackageOf(argv("/venv/bin/vllm serve a/b")), "vllm");
  assert.equal(enginePackageOf(argv("python3 -m sglang.launch_server")), "sglang");
  assert.equal(enginePackageOf(argv("python vllm.py")), undefined);
  assert.equal(layoutOf(argv("vllm serve a/b")), "tp1");
  assert.equal(layoutOf(argv("vllm serve a/b -tp 4 --pipeline_parallel_size=2 -dp 1")), "tp4-pp2");
  assert.equal(layoutOf(argv("sglang serve --tp-size 8 --dp 2")), "tp8-dp2");
});

test("model arguments become names that engines accept, and other arguments stay as they are", () => {
  const models = [{ word: "hf://a/b@v1", name: "a/b", directory: "/d$&" }];
  assert.deepEqual(
    withModels(
      argv("e hf://a/b@v1 --model=hf://a/b@v1:Q8_0 --served-model-name hf://a/b@v1 x={model_dir}/f a/c"),
      models,
    ),
    argv("e a/b --model=a/b:Q8_0 --served-model-name hf://a/b@v1 x=/d$&/f a/c"),
  );
});
