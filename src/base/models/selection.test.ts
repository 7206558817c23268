import assert from "node:assert/strict";
import { test } from "node:test";
import * as fc from "fast-check";
import { testSeed } from "../../testing/seed.ts";
import { isHeadpondError } from "../errors.ts";
import { isModelWeights } from "./model-files.ts";
import { describeSelection, normalizeSelection, selectFiles } from "./selection.ts";
import type { FileSelection } from "./selection-schema.ts";

const words = (text: string): string[] => text.trim().split(/\s+/);
const select = (paths: readonly string[], selection: FileSelection): string[] =>
  selectFiles(paths, normalizeSelection(selection) ?? {});

/** Layouts of popular repositories. Files marked `+` are those that `auto` selects. */
const layouts = {
  "gpt-oss, with original/ and metal/": `+config.json +tokenizer.json +chat_template.jinja +model.safetensors.index.json
    +model-00000-of-00002.safetensors +model-00001-of-00002.safetensors +model-00002-of-00002.safetensors
    metal/model.bin original/config.json original/model.safetensors`,
  "Llama, with Meta's checkpoint": `+config.json +tokenizer.json +model.safetensors +README.md
    original/consolidated.00.pth original/params.json +original/tokenizer.model`,
  "Mistral, in both of its formats": `+config.json +params.json +tokenizer.json +tokenizer.model.v3
    consolidated.safetensors +model-00001-of-00002.safetensors +model-00002-of-00002.safetensors +model.safetensors.index.json`,
  "Mistral, without a transformers tokenizer": `+config.json +params.json +tekken.json +consolidated.safetensors
    model-00001-of-00002.safetensors model-00002-of-00002.safetensors model.safetensors.index.json`,
  "gpt2, in every framework": `+config.json +merges.txt +vocab.json +model.safetensors pytorch_model.bin tf_model.h5
    flax_model.msgpack rust_model.ot 64-8bits.tflite onnx/config.json onnx/decoder_model.onnx
    coreml/text/float32_model.mlpackage/Data/com.apple.CoreML/weights/weight.bin`,
  "only pickles": `+config.json +pytorch_model-00001-of-00002.bin +pytorch_model-00002-of-00002.bin
    +pytorch_model.bin.index.json flax_model-00001-of-00001.msgpack flax_model.msgpack.index.json`,
  "whisper, with an fp32 variant": `+config.json +model.safetensors model.fp32-00001-of-00002.safetensors
    model.fp32-00002-of-00002.safetensors model.safetensors.index.fp32.json pytorch_model.bin pytorch_model.bin.index.fp32.json`,
  "shards named after the whole file": `+config.json +model.safetensors-00001-of-00002.safetensors
    +model.safetensors-00002-of-00002.safetensors +model.safetensors.index.json`,
  "sentence-transformers": `+modules.json +config.json +model.safetensors pytorch_model.bin +1_Pooling/config.json
    +2_Dense/config.json +2_Dense/pytorch_model.bin onnx/model_O4.onnx onnx/model.onnx_data openvino/openvino_model.bin openvino/openvino_model.xml`,
  "extra heads for custom code": `+config.json +pytorch_model.bin +colbert_linear.pt +sparse_linear.pt +modeling.py +imgs/bm25.jpg`,
  diffusers: `+model_index.json +sd_xl_base_1.0.safetensors +v1-5-pruned.ckpt +01.png +scheduler/scheduler_config.json +tokenizer/vocab.json
    +text_encoder/config.json +text_encoder/model.safetensors +text_encoder/model.fp16.safetensors text_encoder/pytorch_model.fp16.bin text_encoder/pytorch_model.bin
    text_encoder/model.onnx text_encoder/openvino_model.bin +unet/config.json +unet/diffusion_pytorch_model.safetensors
    +unet/diffusion_pytorch_model.fp16.safetensors +unet/diffusion_pytorch_model.non_ema.bin unet/diffusion_flax_model.msgpack
    +vae/diffusion_pytorch_model.bin`,
  "diffusers, with an adapter": `+model_index.json +pixel-art.safetensors +offset-lora_1.0.safetensors
    +unet/diffusion_pytorch_model.safetensors unet/model.onnx unet/model.onnx_data +vae_decoder/model.onnx`,
  "speech, with components that exist only as ONNX": `+llm.pt +flow.pt flow.onnx +text/config.json +text/model.safetensors
    +campplus.onnx +speech_tokenizer_v2.onnx +assets/vad/model.onnx +assets/vad/model.onnx.data +tagger/model.h5`,
  "a component beside the main weights": `+config.json +model.safetensors model_quantized.onnx decoder_model_merged.onnx
    +speech_tokenizer.onnx Q4/model-Q4_0.gguf`,
  "IP-Adapter, whose files programs name": `+models/ip-adapter_sd15.bin +models/ip-adapter_sd15.safetensors
    +models/image_encoder/config.json +models/image_encoder/model.safetensors models/image_encoder/pytorch_model.bin`,
  "a sharded variant": `+config.json +model.safetensors +model.fp16-00001-of-00002.safetensors
    +model.fp16-00002-of-00002.safetensors +model.safetensors.index.fp16.json pytorch_model.bin.index.fp16.json`,
  "components in a folder for ONNX": "+config.json +model.safetensors +onnx/vad.onnx +onnx/vad.json",
  "a trainer's output": `+adapter_config.json +adapter_model.safetensors adapter_model.bin training_args.bin optimizer.pt
    checkpoint-500/adapter_model.safetensors runs/May01/events.out.tfevents.1.host`,
  "safetensors beside a GGUF": "+config.json +model.safetensors gemma-2b.gguf",
  GGUF: `+README.md +config.json imatrix_unsloth.gguf m-Q4_K_S.gguf +m-Q4_K_M.gguf m-UD-Q8_0.gguf m-Q8_0.gguf m-F16.gguf m-IQ4_XS.gguf
    BF16/m-BF16-00001-of-00002.gguf BF16/m-BF16-00002-of-00002.gguf +mmproj-F16.gguf mmproj-F32.gguf`,
  "GGUF in an unusual quantization": "+README.md +m-mxfp4-00001-of-00002.gguf +m-mxfp4-00002-of-00002.gguf",
  "GGUF with drafts in the default quantization": `+big-MXFP4.gguf eagle3-big-BF16.gguf +eagle3-big-Q8_0.gguf
    +big-mtp-Q8_0.gguf +dflash-big-Q8_0.gguf dspark-big-BF16.gguf +dspark-big-MXFP4.gguf`,
  "GGUF with Q4_K": "m-BF16.gguf +m-Q4_K.gguf m-Q4_K_S.gguf m-Q8_0.gguf",
  "GGUF with a draft built in": "+m-MTP-Q4_K_M.gguf m-MTP-Q8_0.gguf",
  "GGUF without a default quantization, of which llama.cpp takes the first": "+m-IQ2_XXS.gguf m-Q2_K.gguf m_Q8_0.gguf",
  "shards that are not named after their index": `+config.json +model.safetensors.index.json +layers-0.safetensors
    +outside.safetensors pytorch_model.bin.index.json`,
  "shards in a folder": `+config.json +model.safetensors.index.json +tensors/model-00001-of-00002.safetensors
    +tensors/model-00002-of-00002.safetensors`,
  "only ONNX": "+config.json +onnx/model.onnx +onnx/model.onnx_data +onnx/model_q4.onnx",
};
const filesOf = (name: keyof typeof layouts): string[] => words(layouts[name].replaceAll("+", ""));

for (const [name, layout] of Object.entries(layouts)) {
  test(`auto selects one copy of the weights: ${name}`, () => {
    const expected = words(layout).flatMap((word) => (word.startsWith("+") ? word.slice(1) : []));
    assert.deepEqual(select(filesOf(name as keyof typeof layouts), { weights: "auto" }), expected);
  });
}

test("a GGUF quantization is matched whole, in any case, with all its parts and the nearest projector", () => {
  const ggufs = (weights: string): string[] => select(filesOf("GGUF"), { weights }).filter(isModelWeights);
  assert.deepEqual(ggufs("GGUF: q8_0"), ["m-Q8_0.gguf", "mmproj-F16.gguf"]);
  assert.deepEqual(ggufs("gguf:UD-Q8_0"), ["m-UD-Q8_0.gguf", "mmproj-F16.gguf"]);
  assert.deepEqual(ggufs("gguf:F16"), ["m-F16.gguf", "mmproj-F16.gguf"]);
  assert.deepEqual(
    ggufs("gguf:bf16"),
    words("BF16/m-BF16-00001-of-00002.gguf BF16/m-BF16-00002-of-00002.gguf mmproj-F16.gguf"),
  );
  assert.throws(() => ggufs("gguf:Q4_K"), /no GGUF quantization Q4_K, only BF16, F16, IQ4_XS, Q4_K_M, Q4_K_S, Q8_0$/);
  assert.deepEqual(select(filesOf("safetensors beside a GGUF"), { weights: "gguf" }), ["config.json", "gemma-2b.gguf"]);
  assert.throws(() => select(filesOf("only pickles"), { weights: "gguf" }), /no GGUF files/);
});

test("a draft is the model only if it is named in full, or if there is no other", () => {
  const files = words("m-Q8_0.gguf mtp-m-Q4_0.gguf");
  assert.throws(() => select(files, { weights: "gguf:Q4_0" }), /no GGUF quantization Q4_0, only Q8_0$/);
  assert.deepEqual(select(files, { weights: "gguf:mtp-m-Q4_0" }), ["mtp-m-Q4_0.gguf"]);
  assert.deepEqual(select(words("dflash-m-BF16.gguf dflash-m-Q8_0.gguf"), { weights: "gguf" }), ["dflash-m-Q8_0.gguf"]);
});

test("safetensors never selects a pickle, and a variant falls back to the plain files of other components", () => {
  const weightsOf = (name: keyof typeof layouts, weights: string) =>
    select(filesOf(name), { weights }).filter(isModelWeights);
  assert.deepEqual(weightsOf("sentence-transformers", "safetensors"), ["model.safetensors"]);
  assert.deepEqual(weightsOf("Mistral, in both of its formats", "safetensors:consolidated"), [
    "consolidated.safetensors",
  ]);
  assert.deepEqual(
    select(words("model_index.json a/model.safetensors a/model.fp16.safetensors b/model.safetensors"), {
      weights: "safetensors:FP16",
    }),
    words("model_index.json a/model.fp16.safetensors b/model.safetensors"),
  );
  assert.throws(() => weightsOf("only pickles", "safetensors"), /no safetensors weights/);
  assert.throws(() => weightsOf("sentence-transformers", "safetensors:fp16"), /no fp16 variant/);
});

test("safetensors takes one copy of a pipeline, without its variants and single-file checkpoints", () => {
  assert.deepEqual(
    select(filesOf("diffusers"), { weights: "safetensors" }).filter(isModelWeights),
    words("text_encoder/model.safetensors unet/diffusion_pytorch_model.safetensors"),
  );
});

test("onnx selects the ONNX files with the configuration", () => {
  assert.deepEqual(
    select(filesOf("gpt2, in every framework"), { weights: "ONNX" }),
    words("config.json merges.txt vocab.json onnx/config.json onnx/decoder_model.onnx"),
  );
  const normal = normalizeSelection({ weights: "onnx", exclude: ["*_q4.onnx"] }) ?? {};
  assert.equal(normal.weights, "auto");
  assert.equal(describeSelection(normal), "--weights onnx --exclude '*_q4.onnx'");
});

test("include selects alone and adds to a format; exclude always wins, and the format is chosen among the rest", () => {
  const files = words("config.json model.safetensors pytorch_model.bin onnx/config.json onnx/model.onnx");
  assert.deepEqual(select(files, { include: ["*.json"] }), ["config.json", "onnx/config.json"]);
  assert.deepEqual(select(files, { include: ["**/config.jso?"] }), ["config.json", "onnx/config.json"]);
  assert.deepEqual(select(files, { include: ["./onnx/"], exclude: ["*.json"] }), ["onnx/model.onnx"]);
  assert.deepEqual(
    select(files, { weights: "auto", include: ["*.onnx"] }),
    words("config.json model.safetensors onnx/model.onnx"),
  );
  assert.deepEqual(select(files, { weights: "auto", exclude: ["*.safetensors"] }), [
    "config.json",
    "pytorch_model.bin",
  ]);
});

test("equal selections have one spelling, and malformed ones name the option", () => {
  assert.equal(normalizeSelection({ include: [], weights: " ALL " }), undefined);
  const normal = normalizeSelection({ exclude: ["b/", " a", "/b"], weights: "gguf:q8_0" }) ?? {};
  assert.equal(describeSelection(normal), "--weights gguf:Q8_0 --exclude 'a' --exclude 'b'");
  assert.throws(() => normalizeSelection({ include: [" "] }), /--include " ": the pattern is empty/);
  assert.throws(() => normalizeSelection({ exclude: ["*.{bin,pt}"] }), /--exclude .* but not \{/);
  assert.throws(() => normalizeSelection({ include: Array.from({ length: 33 }, (_, i) => `${i}`) }), /at most 32/);
  for (const weights of ["", "onnx:q4", "gguf:", "auto:fp16", "safetensors:q4", "gguf:(Q"]) {
    assert.throws(() => normalizeSelection({ weights }), /--weights .*: write auto/, weights);
  }
});

test("any text is refused or has a stable normal form", async () => {
  const text = fc.oneof(fc.string(), fc.string({ unit: fc.constantFrom(..."*?/. a") }));
  const weights = fc.oneof(
    text,
    text.map((tag) => `gguf:${tag}`),
    fc.constant("auto"),
  );
  const check = (selection: FileSelection): void => {
    try {
      const normal = normalizeSelection(selection);
      assert.deepEqual(normalizeSelection(normal), normal);
      selectFiles(filesOf("GGUF"), normal ?? {});
    } catch (error) {
      if (!isHeadpondError(error, "invalid", "not-found")) throw error;
    }
  };
  await fc.assert(fc.property(fc.record({ include: fc.array(text, { maxLength: 2 }), weights }), check), {
    seed: testSeed(35),
    numRuns: 1000,
  });
});

test("auto leaves any model some weights, whatever the order of its files", async () => {
  const all = [...new Set(Object.values(layouts).flatMap((layout) => words(layout.replaceAll("+", ""))))];
  const check = (paths: string[]): void => {
    const selected = select(paths, { weights: "auto" });
    assert.equal(selected.some(isModelWeights), paths.some(isModelWeights));
    assert.deepEqual(selected.toSorted(), select(paths.toSorted(), { weights: "auto" }));
  };
  await fc.assert(fc.property(fc.shuffledSubarray(all, { maxLength: 8 }), check), {
    seed: testSeed(35),
    numRuns: 2000,
  });
});
