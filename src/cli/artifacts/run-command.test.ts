import assert from "node:assert/strict";
import { test } from "node:test";
import { artifactKey } from "../../artifacts/artifact-key.ts";
import { portOf } from "./compile-caches.ts";
import { hasParts } from "./load-sets.ts";

test("an engine is probed at the port that its command names, else at its usual one", () => {
  assert.equal(portOf("vllm-0.12", ["serve", "org/name", "--port", "9000"]), 9000);
  assert.equal(portOf("vllm-0.12", ["serve", "org/name", "--port=9001"]), 9001);
  assert.equal(portOf("vllm-0.12", ["serve", "org/name"]), 8000);
  assert.equal(portOf("sglang-0.5", ["-m", "sglang.launch_server", "--port"]), 30_000);
});

test("a load takes the sets that have all of the parts that were named, however they are written", () => {
  const key = artifactKey({ engine: "vllm-0.12", gpu: "H100", layout: "tp4", labels: ["cuda=12.8"] });
  for (const wanted of ["vllm-0.12", "NVIDIA H100 80GB HBM3, tp=4", "cuda=12.8,h100", ""]) {
    assert.equal(hasParts(key, wanted), true, wanted);
  }
  for (const wanted of ["vllm-0.13", "h100,tp8", "cuda=12"]) assert.equal(hasParts(key, wanted), false, wanted);
});
