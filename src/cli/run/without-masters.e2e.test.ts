import assert from "node:assert/strict";
import { mkdirSync } from "node:fs";
import { dirname, join } from "node:path";
import { test } from "node:test";
import { runCli, withMasters, writeModel } from "../../testing/processes/cluster.ts";

const engine = `
  const { env, argv } = process, { readdirSync, readFileSync } = require("node:fs");
  const read = (directory) => readdirSync(directory).map((name) => readFileSync(directory + "/" + name, "utf8"));
  const snapshots = env.HF_HUB_CACHE + "/models--acme--code/snapshots/";
  const directories = [env.HEADPOND_MODEL_DIR, snapshots + readdirSync(snapshots)[0], argv.at(-1).split("=")[1]];
  console.log(JSON.stringify({ files: directories.map(read), caches: env.VLLM_CACHE_ROOT }));
  console.error("leases:", readdirSync(env.HEADPOND_MODEL_DIR.replace(/files.\\.versions.*/, "leases")).join());`;

test("an engine gets the same files, leases and compile caches while no master leads, also from a restarted worker", async () => {
  const worker = (_: number, directory: string) => ({ files: "ready", dirs: [{ path: join(directory, "cache") }] });
  await withMasters(
    2,
    async (cluster) => {
      const { directory, masters, restartWorker } = cluster;
      const store = join(directory, "store");
      await writeModel(join(store, "acme"), {
        "chat/v1/m-Q4_0.gguf": "small",
        "chat/v1/m-Q8_0.gguf": "large",
        "code/modeling.py": "code",
        "sql/adapter_config.json": "{}",
        "sql/adapter_model.bin": "adapter",
      });
      mkdirSync(join(directory, "artifacts"));
      await cluster.ok("mount", "/models", `file://${store}`);
      await cluster.ok("mount", "/artifacts", `file://${join(directory, "artifacts")}`);
      await cluster.ok("alias", "set", "acme/chat@prod", "acme/chat@v1");
      const start = async () => {
        const options = [
          "--dir",
          join(directory, "engines"),
          "--engine",
          "vllm-1",
          "--gpu",
          "h100",
          "--timeout",
          "30s",
        ];
        const command = [process.execPath, "-e", engine, "--", "--lora-modules", "sql=acme/sql"];
        const models = ["acme/chat@prod:Q4_0", "--with", "acme/code", "--masters", masters.addresses.join()];
        const { code, stdout, stderr } = await runCli(["run", ...models, ...options, "--", ...command], directory);
        assert.equal(code, 0, stderr);
        return { got: JSON.parse(stdout) as { files: string[][]; caches: string }, stderr };
      };
      const healthy = await start();
      assert.deepEqual(healthy.got.files, [["small"], ["code"], ["{}", "adapter"]]);
      assert.doesNotMatch(healthy.stderr, /no master leads/);
      mkdirSync(dirname(healthy.got.caches), { recursive: true });

      await masters.nodes[1]?.role?.process.stop("SIGKILL");
      const leaderless = await start();
      assert.deepEqual(leaderless.got, healthy.got);
      assert.match(leaderless.stderr, /no master leads, so acme\/chat@prod:Q4_0 starts as this machine last knew it/);
      assert.match(leaderless.stderr, /leases: \w+\.json,\w+\.json/);

      await masters.nodes[0]?.role?.process.stop("SIGKILL");
      await restartWorker(0);
      assert.deepEqual((await start()).got, healthy.got);
    },
    { workers: 1, worker },
  );
});
