import assert from "node:assert/strict";
import { mkdtempDisposable, readdir } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { test } from "node:test";
import { waitsForWeights } from "./early-start.ts";
import { namesModel } from "./engine-command.ts";
import { canLockIn } from "./loading-links.ts";

test("only engines that take their weights through a Hub client, and wait for it, start during the load", () => {
  const table: Record<string, boolean> = {
    "vllm serve org/m": true,
    "/opt/venv/bin/vllm serve org/m -tp 8 --data-parallel-size 1": true,
    "python3 -m vllm.entrypoints.openai.api_server --model org/m": true,
    "python -m sglang.launch_server --model-path org/m --data-parallel-size 2": true,
    "transformers serve org/m": true,
    "transformers chat org/m": false,
    "vllm bench latency --model org/m": false,
    "llama-server -hf org/m": false,
    "sh -c vllm": false,
    "python serve.py org/m": false,
    "vllm serve {model_dir}": false,
    "vllm serve org/m --chat-template={model_dir}/a.jinja": false,
    "vllm serve org/m --download_dir /data": false,
    "vllm serve org/m -dp 2": false,
    "vllm serve org/m --nnodes 2 --node-rank 0": false,
    "sglang serve --model-path org/m --nnodes=4": false,
    "sglang serve --model-path org/m --nnodes 1": true,
    "vllm serve org/m --api-server-count=4": false,
  };
  for (const [command, expected] of Object.entries(table)) {
    const argv = command.split(" ");
    assert.equal(waitsForWeights(argv, argv, {}), expected, command);
    assert.equal(waitsForWeights(argv, argv, { HF_HUB_OFFLINE: "0" }), expected, command);
    assert.equal(waitsForWeights(argv, argv, { HF_HUB_OFFLINE: "1" }), false, command);
    assert.equal(waitsForWeights(argv, argv, { VLLM_USE_RUST_FRONTEND: "1" }), false, command);
  }
});

test("an engine that is given a path does not name its model", () => {
  const names = (command: string): boolean => namesModel(command.split(" "), ["org/m@prod", "org/m"]);
  assert.ok(["vllm serve org/m", "vllm serve org/m:Q8_0", "python -m x --model-path=org/m@prod"].every(names));
  assert.ok(!["vllm serve /cache/files/org/m", "vllm serve /m --served-model-name org/m"].some(names));
});

test("a directory is unfit for an early start if its file system refuses flock", async () => {
  await using temporary = await mkdtempDisposable(join(tmpdir(), "headpond-test-"));
  const directory = join(temporary.path, "engines");
  const enosys = -38;
  assert.equal(await canLockIn({ tryLock: () => 0 }, directory), true);
  assert.equal(await canLockIn({ tryLock: () => enosys }, directory), false);
  assert.deepEqual(await readdir(directory), []);
});
