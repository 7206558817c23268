/** The JSON API of a real master with access control on: the examples of the Python guide, names and leases. */

import assert from "node:assert/strict";
import { execFile, spawnSync } from "node:child_process";
import { mkdir, mkdtemp, readFile, rm, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { test } from "node:test";
import { promisify } from "node:util";
import { connect } from "../client/connect.ts";
import { startFakeHub } from "./hub/fake-hub.ts";
import { type TestCluster, writeModel } from "./processes/cluster.ts";
import { reusedCli } from "./processes/reused-cli.ts";
import { headpondBin } from "./processes/role-process.ts";

const { withCluster } = reusedCli();

type Reply = Readonly<Record<string, string>>;

const hasPython = spawnSync("python3", ["--version"]).status === 0;

test("the JSON API", { timeout: 300_000 }, async (t) => {
  const hub = await startFakeHub();
  t.after(() => hub.close());
  const secrets = await mkdtemp(join(tmpdir(), "headpond-test-"));
  t.after(() => rm(secrets, { recursive: true }));
  const environment = { HEADPOND_HUB_ENDPOINT: hub.endpoint, HEADPOND_ACCESS_TOKEN_FILE: join(secrets, "node") };
  await writeFile(environment.HEADPOND_ACCESS_TOKEN_FILE, "0123456789abcdef".repeat(4));
  const run = async (cluster: TestCluster): Promise<void> => {
    const { directory, masterAddress } = cluster;
    const api = cluster.master.ready.endpoints["http"] ?? "";
    await writeModel(join(directory, "store/other/secret"), { "model.bin": "secret" });
    await writeModel(join(directory, "store/acme/tiny"), { "model.bin": "tiny" });
    await using anybody = connect({ masters: masterAddress });
    await anybody.mount("/models", `file://${join(directory, "store")}`);
    await cluster.run("access", "on");
    const account = async (name: string, right: string, path: string): Promise<string> => {
      await cluster.run("access", "grant", name, right, path);
      return (await cluster.run("tokens", "add", name)).stdout.trim();
    };
    const [admin, member] = [await account("operator", "admin", "/"), await account("team", "load", "/models/acme")];
    await using client = connect({ masters: masterAddress, token: admin });
    const post = async (route: string, body: object, token = admin): Promise<Reply> => {
      const headers = { "content-type": "application/json", authorization: `Bearer ${token}` };
      const response = await fetch(`${api}/api/v1/${route}`, { method: "POST", headers, body: JSON.stringify(body) });
      return (await response.json()) as Reply;
    };

    await t.test("the Python guide's examples run as printed", { skip: !hasPython && "no python3" }, async () => {
      const page = await readFile(new URL("../../docs/guides/python.md", import.meta.url), "utf8");
      const program = Array.from(page.matchAll(/^```python\n(.*?)^```/gms), ([, code]) => code).join("\n");
      await writeModel(join(directory, "checkpoint"), { "config.json": "{}", "model.onnx": "weights" });
      await mkdir(join(directory, "bin"));
      const command = `#!/bin/sh\nexec '${process.execPath}' '${headpondBin}' "$@"\n`;
      await writeFile(join(directory, "bin/headpond"), command, { mode: 0o755 });
      const env = {
        PATH: `${join(directory, "bin")}:${process.env["PATH"]}`,
        HOME: process.env["HOME"],
        XDG_CONFIG_HOME: directory,
        HEADPOND_API: api,
        HEADPOND_MASTERS: masterAddress,
        HEADPOND_TOKEN: admin,
      };
      const { stdout } = await promisify(execFile)("python3", ["-c", program], { cwd: directory, env });
      assert.deepEqual(stdout.trim().split("\n"), [
        `published v1 ${(await client.resolveModel("acme/chat@prod")).commit}`,
        "loaded /models/acme/chat/v1",
        "files ['config.json', 'model.onnx']",
      ]);
      assert.deepEqual(await client.leases.list(), []);
    });

    await t.test("a lease keeps its files through free, and is renewed only until it is released", async () => {
      const {
        worker,
        key,
        directory: files = "",
      } = await post("leases/acquire", { model: "acme/tiny", holder: "a test" }, member);
      assert.equal((await post("rpc/free", { path: "acme/tiny" }))["skippedLeased"], 1);
      assert.equal(await readFile(join(files, "model.bin"), "utf8"), "tiny");
      assert.deepEqual(await post("leases/renew", { worker, key }, member), {});
      assert.equal((await post("leases/release", { worker, key }, "hp_unknown"))["code"], "unauthenticated");
      assert.deepEqual(await post("leases/release", { worker, key }, member), {});
      assert.equal((await post("leases/renew", { worker, key }, member))["code"], "not-found");
    });

    await t.test("a caller that may only read leases a model that is cached, and loads none", async () => {
      const reader = await account("reader", "read", "/models");
      await using _cached = await client.acquireModel("acme/tiny", { holder: "a test" });
      const acquire = (model: string): Promise<Reply> => post("leases/acquire", { model, holder: "a test" }, reader);
      assert.equal((await acquire("acme/tiny"))["path"], "/models/acme/tiny");
      assert.equal((await acquire("other/secret"))["code"], "denied");
    });

    await t.test("a quantization is refused where all files would be affected", async () => {
      assert.match((await post("rpc/free", { path: "acme/tiny:Q8_0" }))["message"] ?? "", /applies to all files/);
    });

    await t.test("a name gives a caller nothing that the path would not", async () => {
      hub.addCommit("other/public", { "model.safetensors": "from the Hub" });
      for (const model of ["other/secret", "hf://other/public"]) {
        for (const [route, body] of Object.entries({
          "leases/acquire": { model, holder: "a test" },
          "rpc/load": { path: model, to: "all" },
          "rpc/revision": { path: model, revision: "main" },
        })) {
          assert.equal((await post(route, body, member))["code"], "denied", `${route} ${model}`);
        }
      }
      assert.ok(!hub.requests.some(({ path }) => path.includes("other/")), "the Hub was asked");
    });

    await t.test("aliases and policies take the names of Hub models", async () => {
      const commit = hub.addCommit("org/name", { "model-Q4_K_M.gguf": "4", "model-Q8_0.gguf": "8" });
      const alias = await post("rpc/setAlias", { path: "org/name@prod", target: "hf://org/name" });
      assert.equal(alias["path"], "/hub/models--org--name@prod");
      assert.equal((await client.resolveModel("org/name@prod")).commit, commit);
      const { match, selection } = await post("rpc/setPolicy", { name: "gguf", match: ["org/name:Q8_0"] });
      assert.deepEqual([match, selection], [["/hub/models--org--name"], { weights: "gguf:Q8_0" }]);
    });
  };
  await withCluster(1, run, { environment, worker: () => ({ files: "ready" }) });
});
