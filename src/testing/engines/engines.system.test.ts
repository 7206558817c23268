/**
 * Runs the README's engine commands with real engines on the CPU. A fake Hub serves SmolLM2 under the README's model
 * names, beside other weight formats that no engine should fetch.
 */

import assert from "node:assert/strict";
import { existsSync } from "node:fs";
import { join } from "node:path";
import { type TestContext, test } from "node:test";
import { ArtifactSets } from "../../artifacts/artifact-sets.ts";
import { parsePath, rootPath } from "../../base/path.ts";
import { MiB } from "../../base/units.ts";
import { NodeClock } from "../../io/node-clock.ts";
import { writeModel } from "../processes/cluster.ts";
import { untilRegistered } from "../processes/registration.ts";
import { installForRelease } from "../release-check.ts";
import { cacheBytes, type EngineNode, filesOf, until, withEngineNode } from "./engine-node.ts";
import { findLlamaCpp, findPythonEngines, type Installed } from "./install.ts";
import { adapter } from "./lora-adapter.ts";
import { readmeCommand } from "./readme-commands.ts";

const python = await findPythonEngines();
const pythonForRelease = await installForRelease(findPythonEngines);
const llama = await installForRelease(findLlamaCpp);

const name = "Qwen/Qwen3-32B";
const smallVllm = `--max-model-len 64 --max-num-seqs 1 --max-num-batched-tokens 64 --enforce-eager --kv-cache-memory-bytes ${16 * MiB}`;

function engineTest(
  claim: string,
  installed: Installed,
  use: (node: EngineNode, model: string, t: TestContext) => Promise<void>,
): void {
  test(claim, { skip: "missing" in installed && installed.missing, timeout: 600_000 }, async (t) => {
    if ("bin" in installed) await withEngineNode(installed.bin, (node) => use(node, installed.model, t));
  });
}

/** Publishes the model in four formats. Returns the size of the files that every engine must read. */
function publishInFourFormats({ hub }: EngineNode, directory: string): number {
  const files = filesOf(directory);
  const sizeOf = (file: string): number => files[file]?.length ?? assert.fail(`the model has no ${file}`);
  const other = { hugeBytes: sizeOf("model.safetensors") };
  hub.addCommit(name, {
    ...files,
    "pytorch_model.bin": other,
    "onnx/model.onnx": other,
    "original/consolidated.00.pth": other,
  });
  return sizeOf("model.safetensors") + sizeOf("tokenizer.json") + sizeOf("config.json");
}

function assertOneCopy({ hub, diskBytes }: EngineNode, readBytes: number, t: TestContext): void {
  const [fetched, stored] = [hub.sentBytes / readBytes, diskBytes() / readBytes];
  t.diagnostic(`of the bytes that the engine reads: fetched ${fetched.toFixed(4)}, on disk ${stored.toFixed(4)}`);
  assert.ok(fetched >= 1 && fetched <= 1.02, `fetched ${fetched} times`);
  assert.ok(stored >= 1 && stored <= 1.05, `stored ${stored} times`);
}

engineTest(
  "llama.cpp answers from one split quantization, and restarts while the Hub is down",
  llama,
  async (node, model, t) => {
    const files = filesOf(model);
    node.hub.addCommit(`${name}-GGUF`, {
      ...files,
      "README.md": "# Smol",
      "smol-Q4_K_M.gguf": { hugeBytes: 100 * MiB },
    });
    const command = `${readmeCommand("llamaCpp")} --threads 1 --ctx-size 256`;
    const engine = await node.start(command);
    assert.match(await engine.complete(name), /Paris/);
    const parts = Object.entries(files).filter(([file]) => file.includes("Q8_0"));
    assert.equal(parts.length, 2);
    assertOneCopy(
      node,
      parts.reduce((sum, [, bytes]) => sum + bytes.length, 0),
      t,
    );

    await engine.process.stop("SIGKILL");
    await until("the lease of a killed engine ends", async () => (await node.client.leases.list()).length === 0);
    await node.hub.away();
    assert.match(await (await node.start(command)).complete(name), /Paris/);
  },
);

engineTest("transformers answers from one of four formats", pythonForRelease, async (node, model, t) => {
  const readBytes = publishInFourFormats(node, model);
  const engine = await node.start(readmeCommand("transformers"));
  assert.match(await engine.complete(name), /Paris/);
  assertOneCopy(node, readBytes, t);
});

engineTest(
  "vLLM loads an adapter that is published after its start, and answers through free, eviction, a rollout, a worker restart and a Hub outage",
  python,
  async (node, model, t) => {
    const { cluster, client, hub, store } = node;
    const readBytes = publishInFourFormats(node, model);
    const publish = async (version: number): Promise<void> => {
      await writeModel(join(store, `acme/sql/v${version}`), adapter(version));
      const path = `/models/acme/sql/v${version}`;
      await until(`prod is v${version}`, async () => (await client.aliases.list())[0]?.target.path === path);
    };
    await client.policies.set("sql", { match: ["/models/acme/sql"], to: "all", alias: "prod", freeAfterMs: 0 });
    await publish(1);
    // With space for one adapter, vLLM reads each from disk again for every request.
    const adapters = "--max-loras 1 --max-cpu-loras 1 --max-lora-rank 8";
    // Most CPUs emulate the model's bfloat16, and this test has many requests.
    const engine = await node.start(`${readmeCommand("vllm")} ${smallVllm} ${adapters} --dtype float32`);
    await writeModel(join(store, "acme/chat"), adapter(100));
    const loaded = await fetch(`${engine.url}/v1/load_lora_adapter`, {
      method: "POST",
      headers: { "content-type": "application/json" },
      body: JSON.stringify({ lora_name: "chat", lora_path: "acme/chat" }),
    });
    assert.ok(loaded.ok, `${await loaded.text()}\n${engine.process.log}`);
    await until("the adapter is leased", async () => (await client.leases.list()).length === 3);
    const answers = async (): Promise<string[]> => [
      await engine.complete(name),
      await engine.complete("sql"),
      await engine.complete("chat"),
    ];
    const expected = await answers();
    assert.match(expected[0] ?? "", /Paris/);
    assert.equal(new Set(expected).size, 3, `each adapter answers differently: ${expected}`);
    assertOneCopy(node, readBytes, t);
    const sets = new ArtifactSets({ client, root: parsePath("/artifacts"), clock: new NodeClock(), signal: t.signal });
    await until("the compile caches are saved", async () => (await sets.list(rootPath)).length > 0);
    assert.match((await cluster.run("artifacts", "ls")).stdout, /vllm-0\.32\.0\+cpu, cpu, tp1/);

    const leases = await client.leases.list();
    const weights = leases.map(({ directory, path }) =>
      join(directory, path.startsWith("/hub") ? "model.safetensors" : "adapter_model.safetensors"),
    );
    const survives = async (what: string): Promise<void> => {
      assert.deepEqual(weights.filter(existsSync), weights, what);
      assert.deepEqual(await answers(), expected, what);
    };
    /** Each load fits only if the one before is evicted. */
    const fillCache = async (...names: readonly string[]): Promise<void> => {
      for (const filler of names) {
        await writeModel(join(store, "filler", filler), { "model.bin": Buffer.alloc(50 * MiB, filler) });
        const job = await (await client.load(`/models/filler/${filler}`)).done();
        assert.equal(job.state, "succeeded", JSON.stringify(job));
      }
    };

    await fillCache("a", "b", "c");
    hub.addCommit("acme/large", { "model.safetensors": { hugeBytes: cacheBytes - 100 * MiB } });
    assert.match((await cluster.run("load", "hf://acme/large")).stderr, /no-space/);
    await survives("eviction");

    for (const freed of [name, "acme/chat"]) assert.match((await cluster.run("free", freed)).stdout, /leased/);
    await survives("free");

    // The policy keeps v2 for a rollback, and frees v1.
    await publish(2);
    await publish(3);
    await until("the policy frees v1", () => /freeing a replaced version/.test(cluster.master.process.log));
    await survives("a rollout");

    await cluster.restartWorker(0);
    await untilRegistered([cluster.master], cluster.workers);
    await until("the worker is back", async () => (await client.leases.list()).length === 3);
    await fillCache("d", "e");
    await survives("a worker restart");

    await hub.away();
    await survives("a Hub outage");

    await engine.process.stop();
    await until("the leases end with the engine", async () => (await client.leases.list()).length === 0);
  },
);

engineTest("vLLM answers through the Hub mirror", pythonForRelease, async (node, model) => {
  publishInFourFormats(node, model);
  const commit = node.hub.addCommit(name, {});
  node.hub.addCommit(name, { "config.json": "a later commit, which no engine can start" });
  const command = readmeCommand("mirror").replace(/(?<=--revision )\w{40}/, commit);
  const engine = await node.start(`HF_TOKEN=${node.token} ${command} ${smallVllm}`);
  assert.match(await engine.complete(name), /Paris/);
  const [cached] = await node.client.models();
  assert.ok((cached?.places[0]?.bytes ?? 0) > 250 * MiB, "the weights came through the worker");
});

engineTest("vLLM with a KV connector knows its model by the commit", pythonForRelease, async (node, model, t) => {
  const readBytes = publishInFourFormats(node, model);
  const commit = node.hub.addCommit(name, {});
  const storage = { shared_storage_path: join(node.cluster.directory, "kv") };
  const connector = { kv_connector: "ExampleConnector", kv_role: "kv_both", kv_connector_extra_config: storage };
  const vllm = `vllm serve ${name} --kv-transfer-config '${JSON.stringify(connector)}' ${smallVllm}`;
  const engine = await node.start(`headpond run ${name} -- ${vllm}`);
  const { data } = (await (await fetch(`${engine.url}/v1/models`)).json()) as { data: [{ id: string; root: string }] };
  assert.deepEqual([data[0].id, data[0].root], [name, `${name}.at.${commit.slice(0, 12)}`]);
  assertOneCopy(node, readBytes, t);
});
