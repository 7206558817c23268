import assert from "node:assert/strict";
import { test } from "node:test";
import type { FileDescriptor } from "../../base/file.ts";
import type { Path } from "../../base/path.ts";
import { listedContents } from "./needed-files.ts";

/** Computed by release 0.11.0, whose aliases and rejections have such digests. Never change them. */
const recorded = [
  [
    "a Hub repository",
    "9f1b51ced4f6bb14bf4b17e2fd5a1a07a1c52b04",
    ".gitattributes LICENSE README.md USE_POLICY.md config.json model-00001-of-00002.safetensors model-00002-of-00002.safetensors model.safetensors.index.json original/consolidated.00.pth original/params.json tokenizer.json",
  ],
  [
    "a trainer's output",
    "f6a7154a901d98f567edb1761dc4de0622bc0570",
    "all_results.json checkpoint-500/model.safetensors config.json eval/mmlu.json hparams.yaml model.safetensors optimizer.pt predictions.jsonl runs/events.out.tfevents.1 scaler.pt train.log train.py train.sh trainer_state.json training_args.bin",
  ],
  [
    "a DeepSpeed checkpoint",
    "8f2f33c7371b4e53377e7a5c2507a630c3087e71",
    "config.json global_step9/mp_rank_00_model_states.pt latest optimizer_0/__0_0.distcp pytorch_model.bin zero_to_fp32.py",
  ],
  [
    "a pipeline",
    "e3515a7b74bc4c922d63d01aabb2ee4b1f19b124",
    "model_index.json sample.png scheduler/scheduler_config.json unet/config.json unet/diffusion_pytorch_model.safetensors vae/config.json vae/diffusion_pytorch_model.safetensors",
  ],
  [
    "a tagger",
    "8844a37278d5e8dd820c74e44acbf4ac0abca5cc",
    "model.onnx model.onnx_data norm_stats.json selected_tags.csv words.db",
  ],
  [
    "a retriever",
    "c26a230c751f88edbf4a6fa13cd24bc0e68416c0",
    "doc_encoder/config.json doc_encoder/model.safetensors index.faiss score_config.json",
  ],
  [
    "an FSDP checkpoint",
    "d4f1272284b9489c768c604b1decfd580fa12b79",
    "README.md logs/a.txt pytorch_model_fsdp_0/.metadata pytorch_model_fsdp_0/__0_0.distcp table.csv",
  ],
  [
    "unconverted weights",
    "7a2e787d2c24267ff351f510fcc704b272827c68",
    "README.md eval.yaml original/consolidated.00.pth original/params.json run.sh",
  ],
] as const;

for (const [what, digest, names] of recorded) {
  test(`the contents that 0.11.0 gave to ${what} can still be computed`, () => {
    const files = names
      .split(" ")
      .map((name) => ({ path: `/m/v1/${name}`, sizeBytes: name.length, etag: `"${name}"` }) as FileDescriptor);
    assert.equal(listedContents({ path: "/m/v1" as Path, files }, "0.11.0"), digest);
  });
}
