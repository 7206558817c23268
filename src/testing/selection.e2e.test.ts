/** File selections and `headpond run` with real processes. Shell scripts stand in for engines; engines/ has real ones. */

import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { once } from "node:events";
import { existsSync, readdirSync, readFileSync, realpathSync, statSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";
import type { LoadPlan } from "../base/jobs.ts";
import { MiB } from "../base/units.ts";
import { connect, type HeadpondClient } from "../client/connect.ts";
import { runCli, type TestCluster, writeModel } from "./processes/cluster.ts";
import { untilRegistered } from "./processes/registration.ts";
import { reusedCli } from "./processes/reused-cli.ts";
import { headpondBin } from "./processes/role-process.ts";
import { polling } from "./until.ts";

const { withCluster } = reusedCli();
const until = polling({ timeoutMs: 90_000, intervalMs: 50 });

/** One worker with space for three of the weights files. */
function withModels(
  models: Readonly<Record<string, readonly string[]>>,
  use: (cluster: TestCluster, client: HeadpondClient) => Promise<void>,
): Promise<void> {
  const worker = (_: number, directory: string) => ({
    files: "ready",
    dirs: [{ path: join(directory, "cache"), capacity: "7MiB" }],
  });
  return withCluster(
    1,
    async (cluster) => {
      for (const [model, names] of Object.entries(models)) {
        const weights = Object.fromEntries(names.map((name) => [name, Buffer.alloc(2 * MiB, model + name)]));
        await writeModel(join(cluster.directory, "store", model), { "config.json": model, ...weights });
      }
      await using client = connect({ masters: cluster.masterAddress });
      await client.mount("/models", `file://${join(cluster.directory, "store")}`);
      await use(cluster, client);
    },
    { worker, environment: { HEADPOND_HUB_ENDPOINT: "off" } },
  );
}

test("each selection of a commit is READY, exported, pinned and evicted on its own", async () => {
  const path = "/models/acme/g";
  const quantizations = ["g-Q4_K_M.gguf", "g-Q8_0-00001-of-00002.gguf", "g-Q8_0-00002-of-00002.gguf", "g-F16.gguf"];
  await withModels({ "acme/g": quantizations, "acme/other": ["a.bin", "b.bin"] }, async (cluster, client) => {
    const { run, json } = cluster;
    const pathOf = async (...flags: string[]): Promise<string> => {
      const { code, stdout, stderr } = await run("load", path, "--path", "--lease", "0", ...flags);
      assert.equal(code, 0, stderr);
      return stdout.trim();
    };
    const all = await run("load", path, "--plan");
    assert.match(
      all.stdout,
      /--weights auto would load 2(\.0)? MiB and save 6(\.0)? MiB[^]*cannot: worker w0 has a cache/,
    );
    const plan = await json<LoadPlan>("load", path, "--plan", "--weights", "gguf:q8_0");
    assert.deepEqual([plan.originBytes, plan.skipped], [4 * MiB + 6, { files: 2, bytes: 4 * MiB }]);
    assert.match(
      (await run("load", path, "--weights", "gguf:Q5")).stderr,
      /no GGUF quantization Q5, only F16, Q4_K_M, Q8_0/,
    );

    const small = await pathOf("--weights", "auto", "--pin");
    const large = await pathOf("--weights", "gguf:Q8_0");
    assert.deepEqual(readdirSync(small), ["config.json", "g-Q4_K_M.gguf"]);
    assert.deepEqual(readdirSync(large), ["config.json", ...quantizations.slice(1, 3)]);
    assert.equal(await pathOf("--include", "*.json,*Q4*"), small);
    // Nothing is fetched for this one, so only the leader can tell the worker about it.
    assert.deepEqual(readdirSync(await pathOf("--include", "*Q8_0*")), quantizations.slice(1, 3));
    assert.match((await run("models", "ls", path)).stdout, /--weights gguf:Q8_0 +4(\.0)? MiB +w0 +READY/);
    const [missing] = await client.models({ path, selection: { weights: "gguf:F16" } });
    assert.deepEqual([missing?.bytes, missing?.places[0]?.state], [2 * MiB + 6, "FILLING"]);

    const { ino } = statSync(small);
    await cluster.restartMaster();
    await cluster.restartWorker(0);
    await untilRegistered([cluster.master], cluster.workers);
    const stateOf = async () => (await client.models({ path }))[0]?.places[0]?.state;
    await until("it is READY again", async () => (await stateOf()) === "READY");
    assert.equal((await run("load", "/models/acme/other")).code, 0);
    assert.deepEqual([existsSync(large), statSync(small).ino], [false, ino]);
    const files = join(cluster.directory, "cache/files");
    await until("it has its name", async () => existsSync(`${files}/acme/g`));
    const commit = readFileSync(`${files}/.hub/models--acme--g/refs/main`, "utf8");
    for (const name of ["acme/g", `.hub/models--acme--g/snapshots/${commit}`]) {
      assert.equal(realpathSync(join(files, name)), realpathSync(small));
    }

    assert.equal((await client.free(path)).skippedPinned, 2);
    assert.equal((await run("fs", "unpin", path)).code, 0);
    await until("it is freed", async () => (await client.free(path)).skippedPinned === 0 && !existsSync(small));
  });
});

test("run gives an offline engine the selected files by name, leases them for its life, and is the engine's process", async () => {
  const formats = ["model.safetensors", "pytorch_model.bin", "onnx/model.onnx", "original/consolidated.00.pth"];
  const models = { "acme/m/v1": formats, "acme/m/v2": formats, "acme/lora": ["adapter_model.safetensors"] };
  await withModels(models, async ({ directory, masterAddress }, client) => {
    await client.aliases.set("/models/acme/m@prod", "/models/acme/m/v1");
    const flags = ["--masters", masterAddress, "--dir", join(directory, "engines")];
    const script = `trap 'exit 42' TERM; echo "$$ $HF_HUB_OFFLINE $HF_HUB_CACHE $*"; while :; do sleep 0.1; done`;
    const command = ["sh", "-c", script, "sh", "acme/m@prod", "sql=/models/acme/lora", "{model_dir}/config.json"];
    const words = [headpondBin, "run", "acme/m@prod", "--with", "/models/acme/lora", ...flags, "--", ...command];
    const engine = spawn(process.execPath, words, {
      stdio: ["ignore", "pipe", "inherit"],
      env: { ...process.env, HF_HUB_OFFLINE: "1" },
    });
    try {
      const [line] = await Promise.race([once(engine.stdout, "data"), once(engine, "exit")]);
      const [pid, offline, cache = "", name, adapter, configuration = ""] = String(line).trim().split(" ");
      assert.deepEqual([Number(pid), offline, name, adapter], [engine.pid, "1", "acme/m", "sql=acme/lora"]);
      const snapshot = (repository: string): string =>
        join(cache, repository, "snapshots", readFileSync(join(cache, repository, "refs/main"), "utf8"));
      assert.deepEqual(readdirSync(snapshot("models--acme--m")), ["config.json", "model.safetensors"]);
      assert.ok(existsSync(join(snapshot("models--acme--lora"), "adapter_model.safetensors")));

      await client.aliases.set("/models/acme/m@prod", "/models/acme/m/v2");
      assert.equal((await client.free("/models/acme")).bytes, 0);
      assert.equal((await client.leases.list()).length, 2);
      assert.equal(readFileSync(join(snapshot("models--acme--m"), "config.json"), "utf8"), "acme/m/v1");
      assert.equal(readFileSync(configuration, "utf8"), "acme/m/v1");
      engine.kill("SIGTERM");
      assert.deepEqual(await once(engine, "exit"), [42, null]);
      await until("the leases end", async () => (await client.leases.list()).length === 0);
    } finally {
      engine.kill("SIGKILL");
    }
    const signals = `for name in PIPE XFSZ; do sh -c "ulimit -c 0; kill -$name \\$\\$; echo $name is ignored"; done; echo end`;
    const inherited = await runCli(["run", "acme/m@prod", ...flags, "--", "sh", "-c", signals], directory);
    assert.equal(inherited.stdout, "end\n", inherited.stderr);
    assert.match(
      inherited.stderr,
      /skipping 6(\.0)? MiB of acme\/m .*pytorch_model\.bin\): --include or --weights all/,
    );

    const run = (script: string, ...more: readonly string[]) =>
      runCli(["run", "acme/m@prod", ...more, ...flags, "--", "sh", "-c", script], directory);
    const read = (name: string, file: string): string =>
      `cd "$HF_HUB_CACHE/models--acme--${name}"; cat "snapshots/$(cat refs/main)/${file}"`;
    await run(`${read("m", "config.json")}; rm snapshots/*/config.json; echo other >refs/main`);
    assert.equal((await run(read("m", "config.json"))).stdout, "acme/m/v2", "each start restores the cache of links");
    await writeModel(join(directory, "store/acme/code"), { "tools/modeling.py": "pass" });
    const withCode = await run(read("code", "tools/modeling.py"), "--with", "acme/code");
    assert.equal(withCode.stdout, "pass", withCode.stderr);

    await until("the leases end", async () => (await client.leases.list()).length === 0);
    // It returns although the helper keeps running, which has then seen the launcher's exit.
    const server = Number((await run("sleep 300 </dev/null >/dev/null 2>&1 & echo $!")).stdout);
    try {
      assert.equal((await client.leases.list()).length, 1, "a server that outlives its launcher keeps the lease");
    } finally {
      process.kill(server);
    }
    const failed = await runCli(
      ["run", "acme/m@prod", "--with", "acme/absent", ...flags, "--", "echo", "started"],
      directory,
    );
    assert.deepEqual([failed.code, failed.stdout], [3, ""], failed.stderr);
    await until("a failed start leaves no lease", async () => (await client.leases.list()).length === 0);
  });
});
