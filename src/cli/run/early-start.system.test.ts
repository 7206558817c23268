/** Engines that start during their model's load. Each is a real huggingface_hub under vLLM's name. */

import assert from "node:assert/strict";
import { spawnSync } from "node:child_process";
import { randomBytes } from "node:crypto";
import { mkdirSync, readdirSync, readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";
import { type ErrorCode, errorTable } from "../../base/errors.ts";
import { MiB } from "../../base/units.ts";
import { connect } from "../../client/connect.ts";
import { sha256, type TestCluster, withCluster } from "../../testing/processes/cluster.ts";
import { FaultOrigin } from "../../testing/processes/fault-origin.ts";
import { findHfClient } from "../../testing/processes/hf-clients.ts";
import { headpondBin, ServerProcess } from "../../testing/processes/role-process.ts";
import { polling } from "../../testing/until.ts";

const until = polling({ timeoutMs: 120_000, intervalMs: 50 });
const shards = [1, 2, 3].map((n) => `model-0000${n}-of-00003.safetensors`);

/** It goes on without a download, as engines do, and so would notice a part of the shards. */
const engine = `
import glob, hashlib, os, sys, time
from huggingface_hub import hf_hub_download, snapshot_download
def say(*words): print(*words, file=sys.stderr, flush=True)
say("started", os.environ["HF_ENDPOINT"], sys.argv[3:] == ["--download-dir", os.environ["HF_HUB_CACHE"]])
config = hf_hub_download(sys.argv[2], "config.json")
say("config", open(config).read())
try:
    snapshot_download(sys.argv[2])
except Exception as error:
    say("failed:", error, error.__cause__)
paths = [path for path in sorted(glob.glob(os.path.dirname(config) + "/*.safetensors")) if os.path.exists(path)]
say("shards", len(paths), *[hashlib.sha256(open(path, "rb").read()).hexdigest() for path in paths])
if not paths: sys.exit(3)
time.sleep(600)
`;

for (const version of ["2.10.0", "1.33.0"] as const) {
  const python = await findHfClient(version);
  const options = { skip: "missing" in python && python.missing, timeout: 600_000 };
  test(`an engine with huggingface_hub ${version} starts during the load`, options, async (t) => {
    const origin = await FaultOrigin.start();
    t.after(() => origin.close());
    const onCluster = async (cluster: TestCluster): Promise<void> => {
      const at = (name: string): string => join(cluster.directory, name);
      await using client = connect({ masters: cluster.masterAddress, ...cluster.security?.client });
      await client.mount("/models", origin.uri, { options: { sync: "always" } });
      mkdirSync(at("bin"));
      writeFileSync(at("bin/vllm"), `#!${"bin" in python ? python.bin : ""}/python\n${engine}`, { mode: 0o755 });
      const start = (name: string) => {
        const words = ["run", name, "--no-artifacts", "--dir", at("engines"), "--", at("bin/vllm"), "serve", name];
        const environment = { ...cluster.security?.environment, HEADPOND_MASTERS: cluster.masterAddress, HOME: at("") };
        // It leads a process group, as a shell's job does.
        const run = new ServerProcess("engine", "setsid", [process.execPath, headpondBin, ...words], environment);
        const prints = (text: string) =>
          until(`it prints ${text}`, () => run.log.includes(text) || (run.hasExited && assert.fail(run.log)));
        const exitCode = async () => (await until("it exits", () => run.hasExited)) && run.child.exitCode;
        return { run, prints, exitCode, [Symbol.asyncDispose]: () => run.stop("SIGKILL") };
      };
      /** The store holds back the end of the last shard. */
      const startHeld = async (name: string) => {
        const files = shards.map((shard) => [shard, randomBytes(5 * MiB)] as const);
        for (const [shard, bytes] of files) origin.put(`${name}/${shard}`, bytes);
        origin.put(`${name}/config.json`, Buffer.from(`{"name":"${name}"}`));
        await client.planLoad(`/models/${name}`);
        await using last = await client.open(`/models/${name}/${shards[2]}`);
        const head = Buffer.from(await last.read({ position: 0, length: 100_001 }));
        origin.decide = (file) => (file === `${name}/${shards[2]}` ? "silent" : undefined);
        const started = start(name);
        await started.prints(`config {"name":"${name}"}`);
        assert.doesNotMatch(started.run.log, /^shards/m);
        const resume = async (): Promise<void> => {
          origin.decide = () => undefined;
          await (await origin.down())();
          await started.prints(`shards 3 ${files.map(([, bytes]) => sha256(bytes)).join(" ")}`);
          assert.doesNotMatch(started.run.log, /failed/);
        };
        return { ...started, resume, head };
      };
      const found = (...terms: string[]): string =>
        spawnSync("find", [at("engines"), "-type", "f", ...terms], { encoding: "utf8" }).stdout;
      const leased = async (): Promise<string[]> => (await client.leases.list()).map(({ path }) => path);

      await t.test("it gets the commit that it began with, leased and without a copy, after faults", async () => {
        {
          await using started = await startHeld("acme/a");
          await cluster.workers[0]?.process.stop("SIGKILL");
          const [, endpoint] = /^started (\S+) True$/m.exec(started.run.log) ?? assert.fail(started.run.log);
          const headers = { range: "bytes=0-100000" };
          const header = await fetch(`${endpoint}/acme/a/resolve/main/${shards[2]}`, { headers });
          assert.ok(started.head.equals(await header.bytes()), "headers need no worker");
          await cluster.restartWorker(0);
          origin.put("acme/a/README.md", Buffer.from("added during the load"));
          await client.revision("/models/acme/a");
          await started.resume();
          assert.deepEqual(await leased(), ["/models/acme/a"]);
          assert.equal(found("-size", "+100k"), "");
          // The helper has left the group, and cleans up.
          process.kill(-started.run.pid, "SIGKILL");
        }
        await until("the lease ends", async () => (await leased()).length === 0);
        await until("the small copies are removed", () => found("-name", "config.json") === "");
      });

      await t.test("a failed load ends it with the cause", async () => {
        await using started = await startHeld("acme/b");
        const job = (await client.jobs()).find(({ path }) => path === "/models/acme/b") ?? assert.fail();
        await cluster.json("jobs", "cancel", String(job.id));
        assert.equal(await started.exitCode(), 3);
        assert.match(started.run.log, /headpond: the engine gets no weights: .*acme\/b was not fully loaded by job/);
        assert.match(started.run.log, /^failed: .*not fully loaded.*^shards 0$/ms);
      });

      await t.test("it ends without any shard if the helper is killed", async () => {
        await using started = await startHeld("acme/c");
        const { pid } = started.run.child;
        process.kill(Number(readFileSync(`/proc/${pid}/task/${pid}/children`, "utf8")), "SIGKILL");
        assert.equal(await started.exitCode(), 3);
        assert.match(started.run.log, /^shards 0$/m);
      });

      await t.test("one Ctrl-C ends it, although its threads wait for the locks", async () => {
        await using started = await startHeld("acme/d");
        const tasks = `/proc/${started.run.pid}/task`;
        await until("it has a thread for each shard", () => readdirSync(tasks).length > shards.length);
        process.kill(-started.run.pid, "SIGINT");
        await started.exitCode();
        await until("the helper names the cause", () => started.run.log.includes("no weights: interrupted"));
        assert.doesNotMatch(started.run.log, /^shards [1-3]/m);
      });

      await t.test("a missing model and one that does not fit are refused before it starts", async () => {
        origin.put("acme/huge/model.safetensors", Buffer.alloc(101 * MiB));
        for (const [name, code] of Object.entries({ "acme/none": "not-found", "acme/huge": "no-space" })) {
          await using started = start(name);
          assert.equal(await started.exitCode(), errorTable[code as ErrorCode].exitCode);
          assert.doesNotMatch(started.run.log, /^started/m);
        }
      });
    };
    const worker = (_: number, directory: string) => ({
      files: "ready",
      dirs: [{ path: join(directory, "cache"), capacity: "100MiB" }],
    });
    await withCluster(1, onCluster, { secure: true, worker });
  });
}
