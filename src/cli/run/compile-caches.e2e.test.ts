/** `headpond run` shares compile caches between checkpoints. Each start has a directory of its own, as a new node does. */

import assert from "node:assert/strict";
import { once } from "node:events";
import { mkdirSync, writeFileSync } from "node:fs";
import { createServer } from "node:http";
import type { AddressInfo } from "node:net";
import { join } from "node:path";
import { test } from "node:test";
import type { ArtifactSet } from "../../artifacts/artifact-sets.ts";
import { runCli, type TestCluster, withCluster, writeModel } from "../../testing/processes/cluster.ts";
import { polling } from "../../testing/until.ts";

const until = polling({ timeoutMs: 90_000, intervalMs: 200 });
/** Prints the weights for which its kernel was compiled. */
const engine = `mkdir -p "$VLLM_CACHE_ROOT"; cd "$VLLM_CACHE_ROOT"; [ -e kernel ] || cat "$HEADPOND_MODEL_DIR/model.bin" > kernel; cat kernel`;
const key = ["--engine", "vllm-0.32", "--gpu", "h100"];

test("the next checkpoint reuses a set, other inputs do not, and a set of one commit stays usable", async (t) => {
  const health = createServer((_, response) => response.end()).listen(0, "127.0.0.1");
  await once(health, "listening");
  t.after(() => void health.close());
  const onCluster = async (cluster: TestCluster): Promise<void> => {
    const at = (path: string): string => join(cluster.directory, path);
    for (const [version, config] of Object.entries({ v1: "{}", v2: "{}", v3: "[3]", v4: "[4]" })) {
      await writeModel(at(`models/acme/chat/${version}`), { "config.json": config, "model.bin": version });
    }
    mkdirSync(at("artifacts"));
    for (const name of ["models", "artifacts"]) await cluster.run("mount", `/${name}`, `file://${at(name)}`);
    writeFileSync(at("engine.sh"), engine);
    let starts = 0;
    const run = async (version: string, ...args: readonly string[]): Promise<string> => {
      const model = `acme/chat@${version}`;
      const ready = `http://127.0.0.1:${(health.address() as AddressInfo).port}`;
      const flags = [...key, "--masters", cluster.masterAddress, "--dir", at(`node-${++starts}`), "--ready", ready];
      const command = ["sh", at("engine.sh"), model, "--port", String(starts), ...args];
      const { code, stdout, stderr } = await runCli(["run", model, ...flags, "--", ...command], cluster.directory);
      assert.equal(code, 0, stderr);
      return stdout;
    };
    const sets = () => cluster.json<ArtifactSet[]>("artifacts", "ls", "acme/chat");
    const untilSets = (count: number) => until(`there are ${count} sets`, async () => (await sets()).length === count);

    assert.equal(await run("v1"), "v1");
    await untilSets(1);
    assert.equal(await run("v2"), "v1");
    assert.match(
      (await cluster.run("load", "acme/chat@v2", "--artifacts")).stderr,
      /with vllm-0\.32, h100, tp1, inputs=/,
    );
    assert.equal((await cluster.run("artifacts", "restore", "acme/chat@v1", at("by-hand"), ...key)).code, 0);
    assert.equal(await run("v3"), "v3");
    assert.equal(await run("v2", "--tokenizer={model_dir}"), "v2");
    await untilSets(3);
    assert.equal(await run("v1", "--tokenizer={model_dir}"), "v2");
    await untilSets(4);

    await cluster.run("artifacts", "save", "acme/chat@v4", at("by-hand"), ...key);
    assert.equal(await run("v4"), "v1");
    await cluster.run("artifacts", "prune", "--older", "1ms");
    assert.deepEqual(
      (await sets()).map(({ model }) => model),
      ["/models/acme/chat/v4"],
    );
  };
  await withCluster(1, onCluster, { worker: () => ({ files: "ready" }) });
});
