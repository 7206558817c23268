/**
 * The mirror of `headpond run`, with real processes and the chart's security. The test makes the requests of an engine
 * that only waits.
 */

import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { once } from "node:events";
import { existsSync, readdirSync, readFileSync, realpathSync } from "node:fs";
import { join } from "node:path";
import { createInterface } from "node:readline";
import { test } from "node:test";
import { connect } from "../../client/connect.ts";
import { safetensors } from "../../testing/fixtures/weight-files.ts";
import { startFakeHub } from "../../testing/hub/fake-hub.ts";
import { type TestCluster, withCluster, writeModel } from "../../testing/processes/cluster.ts";
import { untilRegistered } from "../../testing/processes/registration.ts";
import { headpondBin } from "../../testing/processes/role-process.ts";
import { polling } from "../../testing/until.ts";

const until = polling({ timeoutMs: 90_000, intervalMs: 50 });

/** Runs until it is disposed of. `words` are those of `run`, and `args` those of the engine. */
async function startEngine(cluster: TestCluster, words: string, args = "", variables: Record<string, string> = {}) {
  const script = 'echo "$HF_ENDPOINT|$HF_HUB_CACHE|$KERNELS_CACHE|$*"; exec cat';
  const flags = ["--masters", cluster.masterAddress, "--dir", join(cluster.directory, "engines")];
  const command = [
    headpondBin,
    "run",
    ...words.split(" "),
    ...flags,
    "--",
    "sh",
    "-c",
    script,
    "sh",
    ...args.split(" "),
  ];
  const env = {
    PATH: process.env["PATH"],
    HF_HOME: join(cluster.directory, "image"),
    ...cluster.security?.environment,
    ...variables,
  };
  const engine = spawn(process.execPath, command, { stdio: ["pipe", "pipe", "inherit"], env });
  const exited = once(engine, "exit");
  const [line] = await Promise.race([once(createInterface({ input: engine.stdout }), "line"), exited]);
  const [endpoint = "", cache = "", kernelsCache, filled] = String(line).split("|");
  assert.match(endpoint, /^http:\/\/127\.0\.0\.1:\d+\/\w{32}$/);
  const get = (path: string, init?: RequestInit): Promise<Response> => fetch(endpoint + path, init);
  const text = async (path: string): Promise<string> => (await get(path)).text();
  const listed = async (name: string): Promise<string[]> => {
    const entries = JSON.parse(await text(`/api/models/${name}/tree/main?recursive=true`)) as { path: string }[];
    return entries.map(({ path }) => path);
  };
  const stop = async (): Promise<void> => {
    engine.stdin.end();
    await exited;
  };
  return { endpoint, cache, kernelsCache, filled, get, text, listed, [Symbol.asyncDispose]: stop };
}

test("an engine under run stays online", async (t) => {
  const hub = await startFakeHub();
  await using _closing = { [Symbol.asyncDispose]: () => hub.close() };
  const formats = {
    "model.safetensors": "safe",
    "pytorch_model.bin": "pickle",
    "original/consolidated.00.pth": "meta",
  };
  const tagged = hub.addCommit("org/m", { ...formats, "config.json": "tagged" });
  hub.setTraits("org/m", { license: "mit", tags: ["transformers"] });
  hub.addTag("org/m", "v1", tagged);
  hub.addCommit("org/m", { ...formats, "config.json": "newer" });
  hub.addCommit("org/base", { ...formats, "tokenizer.json": "words" });
  hub.addCommit("org/data", { "train.csv": "rows" }, { kind: "dataset" });
  const worker = () => ({ files: "ready" });
  const onCluster = async (cluster: TestCluster): Promise<void> => {
    const store = join(cluster.directory, "store");
    const adapter = (name: string) => ({
      "adapter_config.json": name,
      "adapter_model.safetensors": `weights of ${name}`,
    });
    await writeModel(join(store, "acme/sql/v1"), adapter("v1"));
    await writeModel(join(store, "acme/plain"), adapter("plain"));
    const kernel = { "refs/v1": "0".repeat(40), [`snapshots/${"0".repeat(40)}/build/a.py`]: "pass" };
    await writeModel(join(cluster.directory, "image/hub/kernels--image--fast"), kernel);
    await using client = connect({ masters: cluster.masterAddress, ...cluster.security?.client });
    await client.mount("/models", `file://${store}`);
    await client.aliases.set("/models/acme/sql@prod", "/models/acme/sql/v1");
    const leased = async (): Promise<string[]> => (await client.leases.list()).map(({ path }) => path);

    await t.test(
      "with HF_HUB_OFFLINE=0, uploads reach the Hub with the engine's token; all leases end with it",
      async () => {
        {
          await using engine = await startEngine(cluster, "org/m@v1", "", {
            HF_HUB_OFFLINE: "0",
            HF_ENDPOINT: hub.endpoint,
          });
          const headers = { authorization: `Bearer ${hub.tokens.good}` };
          assert.match(await (await engine.get("/api/whoami-v2", { headers })).text(), /reader/);
          await (await engine.get("/api/repos/create", { method: "POST", headers, body: "{}" })).text();
          assert.ok(hub.requests.some(({ method, path }) => method === "POST" && path === "/api/repos/create"));
          assert.equal(await engine.text("/org/m/resolve/main/config.json"), "tagged");
          hub.addCommit("org/out", { "log.txt": "before" });
          assert.equal(await engine.text("/org/out/resolve/main/log.txt"), "before");
          await (await engine.get("/api/models/org/out/commit/main", { method: "POST", headers, body: "{}" })).text();
          hub.addCommit("org/out", { "log.txt": "uploaded" });
          assert.equal(await engine.text("/org/out/resolve/main/log.txt"), "uploaded");
          await engine.text("/acme/sql/resolve/v1/adapter_model.safetensors");
          await until("the adapter is leased", async () => (await leased()).length === 2);
        }
        await until("the leases end", async () => (await leased()).length === 0);
        const [cache = ""] = readdirSync(join(cluster.directory, "engines/models"));
        assert.deepEqual(readdirSync(join(cluster.directory, "engines/models", cache, "hub")), ["models--org--m"]);
      },
    );

    await t.test(
      "an engine with a Hub of its own gets that Hub's repositories, and no pickle with safetensors",
      async () => {
        const own = await startFakeHub();
        await using _closingOwn = { [Symbol.asyncDispose]: () => own.close() };
        for (const name of ["org/base", "acme/gone"]) own.addCommit(name, { "tokenizer.json": "own words" });
        {
          // Without Node's internals, the helper opens the port and `run` waits for it.
          const variables = { HF_HUB_OFFLINE: "0", HF_ENDPOINT: own.endpoint, HEADPOND_NODE_INTERNALS: "off" };
          await using engine = await startEngine(cluster, "org/m@v1 --weights safetensors", "", variables);
          assert.equal(await engine.text("/org/base/resolve/main/tokenizer.json"), "own words");
          assert.equal((await engine.get("/acme/gone/resolve/main/tokenizer.json")).status, 404);
          assert.equal((await engine.get("/org/m/resolve/main/pytorch_model.bin")).status, 404);
        }
        await until("the leases end", async () => (await leased()).length === 0);
      },
    );

    const args = "--lora-modules sql=acme/sql@prod plain=acme/plain none=acme/none --tokenizer org/base";
    await using engine = await startEngine(cluster, "org/m@v1 --with org/base --exclude original/", args);

    await t.test("main is the named version, with the selected files, and a skipped one can be asked for", async () => {
      const info = JSON.parse(await engine.text("/api/models/org/m"));
      assert.deepEqual([info.sha, info.pipeline_tag], [tagged, "text-generation"]);
      assert.deepEqual(await engine.listed("org/m"), ["config.json", "model.safetensors"]);
      const part = await engine.get("/org/m/resolve/main/config.json", { headers: { range: "bytes=1-3" } });
      assert.deepEqual([part.status, await part.text()], [206, "agg"]);
      assert.equal((await engine.get("/org/m/resolve/main/original/consolidated.00.pth")).status, 404);
      assert.equal(await engine.text("/org/m/resolve/main/pytorch_model.bin"), "pickle");
    });

    await t.test("adapters in the arguments become directories, and a tokenizer loads no weights", async () => {
      const filled = /^--lora-modules sql=(\S+) plain=(\S+) none=acme\/none --tokenizer org\/base$/.exec(
        engine.filled ?? "",
      );
      const configurations = filled?.slice(1).map((each) => readFileSync(join(each, "adapter_config.json"), "utf8"));
      assert.deepEqual(configurations, ["v1", "plain"]);
      await writeModel(join(store, "acme/sql/v2"), adapter("v2"));
      await client.aliases.set("/models/acme/sql@prod", "/models/acme/sql/v2");
      assert.equal(await engine.text("/acme/sql/resolve/prod/adapter_config.json"), "v2");
      assert.deepEqual(await engine.listed("org/base"), ["tokenizer.json"]);
      assert.ok(!(await leased()).some((path) => path.includes("base")));
    });

    await t.test("an adapter that is published later is found, leased and linked, and survives free", async () => {
      assert.equal((await engine.get("/api/models/acme/later")).status, 404);
      await writeModel(join(store, "acme/later"), adapter("later"));
      await until("it is found", async () => (await engine.get("/api/models/acme/later")).ok);
      const { headers } = await engine.get("/acme/later/resolve/main/adapter_model.safetensors", { method: "HEAD" });
      const link = join(
        engine.cache,
        `models--acme--later/snapshots/${headers.get("x-repo-commit")}/adapter_model.safetensors`,
      );
      await until("it is linked", () => existsSync(link));
      assert.match(realpathSync(link), /\/files\/\.versions\/acme\/later\//);
      assert.equal((await client.free("/models/acme/later")).bytes, 0);
      assert.equal(readFileSync(link, "utf8"), "weights of later");
    });

    await t.test(
      "a replaced adapter can be freed but not pruned, and returns when the engine asks for it",
      async () => {
        const load = async (version: string): Promise<string> => {
          const name = `acme/rl.at.${version}`;
          const { sha } = JSON.parse(await engine.text(`/api/models/${name}`));
          await engine.get(`/${name}/resolve/${sha}/adapter_model.safetensors`, { method: "HEAD" });
          const link = join(
            engine.cache,
            `models--${name.replace("/", "--")}/snapshots/${sha}/adapter_model.safetensors`,
          );
          await until(`${version} is linked`, () => existsSync(link));
          return link;
        };
        const weightsOf = (n: number) => safetensors([100], n);
        for (const n of [1, 2, 3])
          await writeModel(join(store, `acme/rl/v${n}`), {
            ...adapter("{}"),
            "adapter_model.safetensors": weightsOf(n),
          });
        const links = [await load("v1"), await load("v2"), await load("v3")] as const;
        await cluster.restartWorker(0);
        await untilRegistered([cluster.master], cluster.workers);
        await until("the leases are back", async () => (await leased()).includes("/models/acme/rl/v1"));
        await client.free("/models/acme/rl");
        await until("v1 is freed", () => !existsSync(links[0]));
        assert.deepEqual(links.map(existsSync), [false, true, true]);
        const needs = [];
        for await (const { neededBy } of client.policies.planPrune("/models/acme/rl", { keep: 1 }))
          needs.push(neededBy?.kind);
        assert.deepEqual(needs, ["lease", "lease"]);
        assert.ok(readFileSync(await load("v1")).equals(weightsOf(1)));
        assert.equal((await client.free("/models/acme/rl/v1")).bytes, 0);
      },
    );

    await t.test("datasets are served, but not uploads, nor anything without the secret", async () => {
      assert.equal(await engine.text("/datasets/org/data/resolve/main/train.csv"), "rows");
      const upload = await engine.get("/api/models/org/m/commit/main", { method: "POST", body: "{}" });
      assert.equal(upload.status, 405);
      assert.match(await upload.text(), /HF_HUB_OFFLINE=0/);
      const { origin } = new URL(engine.endpoint);
      for (const prefix of ["", `/${"0".repeat(32)}`]) {
        assert.equal((await fetch(`${origin}${prefix}/org/m/resolve/main/config.json`)).status, 404);
      }
    });

    await t.test("the image's kernels and the named model need neither the Hub nor a master", async () => {
      await hub.away();
      assert.equal(engine.kernelsCache, join(cluster.directory, "image/hub"));
      assert.match(await engine.text("/api/organizations/image/overview"), /"trustedKernelPublisher":true/);
      await cluster.master.process.stop("SIGKILL");
      assert.equal(await engine.text("/kernels/image/fast/resolve/v1/build/a.py"), "pass");
      assert.deepEqual(await engine.listed("org/m"), ["config.json", "model.safetensors"]);
      assert.equal(await engine.text("/org/m/resolve/main/model.safetensors"), "safe");
    });
  };
  await withCluster(1, onCluster, { secure: true, worker, environment: { HEADPOND_HUB_ENDPOINT: hub.endpoint } });
});
