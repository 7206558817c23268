import assert from "node:assert/strict";
import { test } from "node:test";
import { artifactKey, directoryName, gpuName, keyOfDirectory } from "./artifact-key.ts";

test("a GPU has one name, whether it comes from a user, nvidia-smi or /proc", () => {
  const names: readonly (readonly [string, string])[] = [
    ["NVIDIA H100 80GB HBM3", "h100"],
    ["H100", "h100"],
    [" nvidia_h100 ", "h100"],
    ["NVIDIA H100 PCIe", "h100-pcie"],
    ["NVIDIA A100-SXM4-80GB", "a100"],
    ["NVIDIA H200", "h200"],
    ["NVIDIA GeForce RTX 4090", "rtx-4090"],
    ["Tesla T4", "t4"],
    ["NVIDIA L40S", "l40s"],
    ["AMD Instinct MI300X", "mi300x"],
    ["NVIDIA", "nvidia"],
  ];
  for (const [written, name] of names) assert.equal(gpuName(written), name, written);
});

test("a key is the same in every spelling, and can be read from its directory", () => {
  const key = artifactKey({
    engine: "vLLM 0.12",
    gpu: "H100",
    layout: "TP=4, PP=2",
    labels: ["Quant=FP8", "cuda=12.8"],
  });
  assert.equal(directoryName(key), "vllm-0.12,h100,tp4-pp2,cuda=12.8,quant=fp8");
  assert.deepEqual(keyOfDirectory(directoryName(key)), key);
  for (const engine of ["vllm-0.12", "vllm==0.12", "VLLM v0.12", "vllm:0.12"]) {
    assert.equal(artifactKey({ engine, gpu: "h100", layout: "tp 4" }).engine, "vllm-0.12");
  }
  assert.equal(keyOfDirectory("vllm-0.12,h100"), undefined);
  assert.equal(keyOfDirectory("lost+found"), undefined);
});

test("an empty key part is refused with the name of its flag", () => {
  const given = { engine: "vllm", gpu: "h100", layout: "tp1" };
  assert.throws(() => artifactKey({ ...given, engine: "  " }), { code: "invalid", message: /^--engine "  "/ });
  assert.throws(() => artifactKey({ ...given, layout: "../.." }), { message: /^--layout/ });
  assert.throws(() => artifactKey({ ...given, labels: ["cuda"] }), { message: /^--label "cuda"/ });
  assert.throws(() => artifactKey({ ...given, labels: ["a=1", "A=2"] }), { message: /--label a is given twice/ });
});
