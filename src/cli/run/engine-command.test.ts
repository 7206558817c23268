import assert from "node:assert/strict";
import { test } from "node:test";
import { normalizeSelection, selectFiles } from "../../base/models/selection.ts";
import {
  adaptersByPath,
  companionWeights,
  enginePackageOf,
  impliedCompanions,
  layoutOf,
  selectionOf,
  withEnvironmentOptions,
  withModels,
  withVersionedName,
} from "./engine-command.ts";

const argv = (line: string): string[] => line.split(" ");

test("the engine's command line decides which weights are loaded", () => {
  const of = (line: string, word = "a/b"): string => selectionOf(argv(line), word, "a/b").weights;
  assert.equal(of("vllm serve a/b --host 10.0.0.1:80 --url http://x/y:80"), "auto");
  assert.equal(of("vllm serve a/b --load_format=mistral"), "safetensors:consolidated");
  assert.equal(of("/opt/bin/llama-server -m /elsewhere/x.gguf"), "gguf");
  assert.equal(of("server --hf-repo=a/b:Q8_0"), "gguf:Q8_0");
  assert.equal(of("llama-server -hf a/b", "hf://a/b@v1:F16"), "gguf:F16");
  assert.equal(of("vllm serve hf://a/b", "hf://a/b"), "auto");
});

test("GGUF files that the command or llama.cpp's variables name are loaded instead of the default", () => {
  const split = ["Q8_0/m-Q8_0-00001-of-00002.gguf", "Q8_0/m-Q8_0-00002-of-00002.gguf"];
  const paths = ["m-Q4_K_M.gguf", "m-Q6_K.gguf", "m-I-Mini.gguf", "F16/model.gguf", "BF16/model.gguf", ...split];
  const of = (line: string, environment = {}): string[] => {
    const selection = selectionOf(withEnvironmentOptions(argv(line), environment), "a/b", "a/b");
    return selectFiles(paths, normalizeSelection(selection) ?? {});
  };
  assert.deepEqual(of(`llama-server -m {model_dir}/${split[0]}`), split);
  assert.deepEqual(of("vllm serve {model_dir}/BF16/model.gguf"), ["BF16/model.gguf"]);
  assert.deepEqual(of("llama-server -hf a/b --hf-file m-I-Mini.gguf"), ["m-I-Mini.gguf"]);
  assert.deepEqual(of(`llama-server -hf a/b -md {model_dir}/${split[0]}`), ["m-Q4_K_M.gguf", ...split]);
  assert.deepEqual(of("start.sh", { LLAMA_ARG_HF_REPO: "a/b:Q6_K" }), ["m-Q6_K.gguf"]);
  assert.deepEqual(of("llama-server", { LLAMA_ARG_HF_FILE: "m-Q6_K.gguf" }), ["m-Q6_K.gguf"]);
  assert.deepEqual(of("llama-server -hf a/b", { LLAMA_ARG_HF_REPO: "a/b:Q6_K" }), ["m-Q4_K_M.gguf"]);
});

test("files and folders that the command names are loaded, although auto would skip them", () => {
  const others = ["pytorch_model.bin", "onnx/model.onnx", "onnx/model.onnx_data", "checkpoint-5/model.safetensors"];
  const added = (...words: string[]): string[] => {
    const selection = normalizeSelection(selectionOf(words, "a/b", "a/b")) ?? {};
    return selectFiles(["model.safetensors", ...others], selection).slice(1);
  };
  assert.deepEqual(added("serve", "--model={model_dir}/checkpoint-5/"), ["checkpoint-5/model.safetensors"]);
  assert.deepEqual(
    added("sh", "-c", "a {model_dir}/onnx/model.onnx; b '{model_dir}/pytorch_model.bin'"),
    others.slice(0, 3),
  );
  assert.deepEqual(added(...argv("vllm serve a/b --load-format npcache")), ["pytorch_model.bin"]);
  assert.deepEqual(selectionOf(argv("serve {model_dir} {model_dir}/config.json"), "a/b", "a/b").include, []);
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
  const models = [{ word: "hf://a/b@v1", name: "a/b", commit: "1", directory: "/d$&" }];
  assert.deepEqual(
    withModels(
      argv("e hf://a/b@v1 --model=hf://a/b@v1:Q8_0 --served-model-name hf://a/b@v1 x={model_dir}/f a/c"),
      models,
    ),
    argv("e a/b --model=a/b:Q8_0 --served-model-name hf://a/b@v1 x=/d$&/f a/c"),
  );
});

test("a further version of a model is passed by its path, also in JSON, and the names that clients use stay", () => {
  const models = ["1", "2"].map((n) => ({ word: `a/b@v${n}`, name: "a/b", commit: n, directory: `/d/${n}` }));
  const filled = (line: string): string => withModels(argv(line), models).join(" ");
  assert.equal(filled("e --lora-modules=old=a/b@v1 team/new=a/b@v2"), "e --lora-modules=old=a/b team/new=/d/2");
  assert.equal(filled("e --speculative-config.model=a/b@v1"), "e --speculative-config.model=a/b");
  assert.equal(filled('e {"name":"a/b@v2","path":"a/b@v2"}'), 'e {"name":"a/b@v2","path":"/d/2"}');
  assert.equal(filled("e --served-model-name=a/b@v1 {model_dir}"), "e --served-model-name=a/b@v1 /d/1");
});

test("a companion gets the quantization that the engine's arguments name for it, and no other", () => {
  const command = argv("llama-server -hf a/big:Q4_0 -hfd a/draft:Q8_0 --lora x=a/lora@prod:F16");
  assert.equal(companionWeights(command, "a/draft", "a/draft"), "gguf:Q8_0");
  assert.equal(companionWeights(command, "a/lora@prod", "a/lora"), "gguf:F16");
  assert.equal(companionWeights(command, "a/other", "a/other"), "auto");
});

test("a repository that is named only as a tokenizer loads no weights", () => {
  assert.equal(companionWeights(argv("vllm serve a/b --tokenizer a/base"), "a/base", "a/base"), "none");
  assert.equal(companionWeights(argv("e --tokenizer_path=a/base@v1 --port 1"), "a/base@v1", "a/base"), "none");
  assert.equal(companionWeights(argv('e --tokenizer a/c --speculative-config {"model":"a/c"}'), "a/c", "a/c"), "auto");
  assert.equal(companionWeights(argv('e -sc {"model":"a/c:Q8_0"}'), "a/c", "a/c"), "gguf:Q8_0");
});

test("names that only Headpond understands are companions where an engine takes a repository, and nowhere else", () => {
  const of = (line: string): string[] => impliedCompanions(argv(line));
  assert.deepEqual(of("vllm serve a/b --lora-modules x=a/x@prod y=a/y z=hf://a/z --api-key a/b@c"), [
    "a/x@prod",
    "hf://a/z",
  ]);
  assert.deepEqual(of('e --lora-modules {"name":"a/n@1","path":"a/x@v1"} --tokenizer=a/t@v2'), ["a/x@v1", "a/t@v2"]);
  assert.deepEqual(of("llama-server -hf a/b -hfd a/draft:Q8_0 -c 1"), ["a/draft:Q8_0"]);
  assert.deepEqual(of("scp a/b@host:file ."), []);
});

test("adapters are passed by path, unless that would be their name or the engine spans nodes", () => {
  const of = (line: string): string[] => adaptersByPath(argv(line));
  assert.deepEqual(of('e --lora-modules x=a/x@prod {"name":"y","path":"a/y"} z=/a/z --tokenizer=a/t@v2'), [
    "a/x@prod",
    "a/y",
  ]);
  assert.deepEqual(of("e --lora-paths a/x@prod"), []);
  assert.deepEqual(of("e --lora-modules x=a/x@prod --nnodes 2"), []);
});

test("an engine gets a name with the commit, and still serves the name that its clients use", () => {
  const versioned = { word: "a/b", name: "a/b.at.123", commit: "123" };
  const rows = [
    ["vllm serve a/b -tp 2", "vllm serve a/b.at.123 -tp 2 --served-model-name a/b"],
    ["vllm serve --model=a/b:Q8_0", "vllm serve --model=a/b.at.123:Q8_0 --served-model-name a/b:Q8_0"],
    ["vllm serve a/b --served-model-name a/b", "vllm serve a/b.at.123 --served-model-name a/b"],
    ["vllm serve /files/a/b/123", "vllm serve /files/a/b/123"],
  ] as const;
  for (const [given, expected] of rows)
    assert.equal(withVersionedName(given.split(" "), versioned).join(" "), expected);
  const configured = withVersionedName(argv("vllm serve a/b"), versioned, argv("--served-model-name chat -- vllm"));
  assert.deepEqual(configured, ["vllm", "serve", versioned.name]);
});
