import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { randomBytes } from "node:crypto";
import { once } from "node:events";
import { mkdir, mkdtemp, readFile, rm, writeFile } from "node:fs/promises";
import { type AddressInfo, createServer } from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { text } from "node:stream/consumers";
import { test } from "node:test";
import type { FileStatus } from "../base/file.ts";
import type { JobStatus, LoadPlan } from "../base/jobs.ts";
import type { ModelStatus } from "../base/models/model-status.ts";
import { runCli, sha256, type TestCluster, withCluster, writeModel } from "../testing/processes/cluster.ts";
import { FaultOrigin } from "../testing/processes/fault-origin.ts";
import { freePorts, headpondBin } from "../testing/processes/role-process.ts";
import { polling } from "../testing/until.ts";

const weights = randomBytes(9 * 1024 * 1024 + 17);

test("the command line does the main job, end to end, on a cluster of processes", { timeout: 280_000 }, async (t) => {
  await withCluster(3, async (cluster) => {
    const store = join(cluster.directory, "store");
    await writeModel(store, {
      "acme/tiny/model.safetensors": weights,
      "acme/tiny/config.json": '{"a":1}',
      "acme/tiny/sub/dir/notes.txt": "hello",
      "acme/tiny/empty": "",
      "acme/zeta/model.safetensors": weights.subarray(1),
    });
    assert.equal((await cluster.run("mount", "/models", `file://${store}`)).code, 0);

    await t.test("a mounted tree lists and stats with size and version", async () => {
      const { stdout } = await cluster.run("fs", "ls", "/models/acme/tiny", "--json");
      const rows = stdout
        .trim()
        .split("\n")
        .map((line) => JSON.parse(line) as FileStatus);
      assert.deepEqual(
        rows.map((row) => row.path.split("/").at(-1)),
        ["config.json", "empty", "model.safetensors", "sub"],
      );
      const status = await cluster.json<FileStatus>("fs", "stat", "/models/acme/tiny/model.safetensors");
      assert.equal(status.sizeBytes, weights.length);
      assert.equal(status.cachedBytes, 0);
      assert.equal(status.mount, "/models");
    });

    await t.test("a plan shows bytes and origin bytes before anything moves", async () => {
      const plan = await cluster.json<LoadPlan>("load", "/models/acme/tiny", "--to", "all", "--plan");
      assert.equal(plan.bytes, weights.length + 7 + 5);
      assert.equal(plan.originBytes, plan.bytes);
      assert.equal(plan.workers.length, 3);
      assert.deepEqual(plan.problems, []);
    });

    await t.test("load copies every byte to every worker, and each byte leaves the origin once", async () => {
      const job = await cluster.json<JobStatus>("load", "/models/acme/tiny", "--to", "all");
      assert.equal(job.state, "succeeded", JSON.stringify(job.failed));
      assert.equal(job.bytesDone, job.bytesTotal);
      assert.equal(job.originAmplification, 1);
      assert.ok(job.workers.every((worker) => worker.ready));
      const [model] = await cluster.json<ModelStatus[]>("models", "ls");
      assert.equal(model?.path, "/models/acme/tiny");
      assert.match(model?.version ?? "", /^[0-9a-f]{40}$/);
      assert.deepEqual(
        model?.places.map((place) => place.state),
        ["READY", "READY", "READY"],
      );
      const worker = model?.places[0]?.worker ?? "";
      const human = await cluster.run("models", "--worker", worker);
      assert.match(human.stdout, new RegExp(`LAST USE +PROTECTION.*\\nacme/tiny .* ${worker} +READY .* none.*\\n$`));
    });

    await t.test("several clusters answer in one table, and a silent one delays no other", async () => {
      const silent = createServer(() => {}).listen(0, "127.0.0.1");
      await once(silent, "listening");
      const { port } = silent.address() as AddressInfo;
      await writeFile(
        join(cluster.directory, "clusters.yml"),
        `clusters: { here: "${cluster.masterAddress}", silent: { masters: "127.0.0.1:${port}", timeout: 1s } }`,
      );
      const ask = (...words: readonly string[]) => runCli([...words, "--clusters", "clusters.yml"], cluster.directory);
      const models = await ask("models");
      assert.equal(models.code, 5, models.stderr);
      assert.match(models.stdout, /^here +acme\/tiny .* local\/local +READY +3 of 3\b/m);
      assert.match(models.stdout, /^silent +- .*\(timeout|unavailable\)$/m);
      const [here, other] = JSON.parse((await ask("cluster", "status", "--json")).stdout);
      assert.equal(here.answer.workers.length, 3);
      assert.equal(other.error.retryable, true);
      silent.close();
      const jobs = await ask("jobs", "ls", "--cluster", "here", "--json");
      assert.equal((JSON.parse(jobs.stdout) as JobStatus[]).length, 1);
      const one = await ask("jobs", "cancel", "1");
      assert.equal(one.code, 2);
      assert.match(one.stderr, /select it with --cluster NAME/);
    });

    await t.test(
      "an engine compiles once, and starts with that elsewhere; its signals and exit code are its own",
      async () => {
        await mkdir(join(cluster.directory, "compiled"));
        await cluster.run("mount", "/artifacts", `file://${join(cluster.directory, "compiled")}`);
        const model = "/models/acme/tiny";
        const flags = ["--engine", "vLLM 0.12", "--gpu", "NVIDIA H100 80GB HBM3", "--layout", "tp4"];
        const first = join(cluster.directory, "first");
        assert.equal((await cluster.run("artifacts", "restore", model, first, ...flags)).code, 3);
        await mkdir(first);
        await writeFile(join(first, "kernel"), "compiled");
        const saved = await cluster.json<{ state: string }>("artifacts", "save", model, first, ...flags);
        assert.equal(saved.state, "saved");
        const load = await cluster.run("load", model, "--artifacts", "h100");
        assert.equal(load.code, 0, load.stderr);
        assert.match(load.stderr, /with vllm-0\.12, h100, tp4, 8 B: job/);
        // The last digits of the flags of its standard output: 4000 would be a pipe that loses lines when it is full.
        const flagsOfPipe = "sed -n 's/^flags:.*\\([0-7]\\)[0-7]\\{3\\}$/ \\1/p' /proc/$$/fdinfo/1";
        const engine = `cat "$(dirname "$VLLM_CACHE_ROOT")/kernel"; ${flagsOfPipe} | grep '[4-7]'; kill -TERM $$`;
        const dir = join(cluster.directory, "second");
        const args = ["artifacts", "run", model, "--dir", dir, "--masters", cluster.masterAddress, ...flags];
        const run = await runCli([...args, "--", "sh", "-c", engine], cluster.directory);
        assert.equal(run.stdout, "compiled", run.stderr);
        // Ended by the signal itself, and not by a process around it.
        assert.equal(run.code, -1);
      },
    );

    await t.test("what other workers read for the chosen one counts as well", async () => {
      const job = await cluster.json<JobStatus>("load", "/models/acme/zeta", "--to", "1");
      assert.equal(job.state, "succeeded", JSON.stringify(job.failed));
      assert.equal(job.workers.length, 1);
      assert.equal(job.originBytes, weights.length - 1);
      assert.equal(job.originAmplification, 1);
    });

    await t.test("bytes come back the same by cat, cp, checksum and the file gateway of each worker", async () => {
      const path = "/models/acme/tiny/model.safetensors";
      assert.equal(sha256((await cluster.run("fs", "cat", path)).bytes), sha256(weights));
      assert.equal((await cluster.run("fs", "cp", "-r", "/models/acme/tiny", "./copy")).code, 0);
      assert.equal(sha256(await readFile(join(cluster.directory, "copy/model.safetensors"))), sha256(weights));
      assert.equal(await readFile(join(cluster.directory, "copy/sub/dir/notes.txt"), "utf8"), "hello");
      assert.equal((await cluster.json<{ value: string }>("fs", "checksum", path)).value, sha256(weights));
      assert.equal((await cluster.run("fs", "tail", "/models/acme/tiny/config.json", "-c", "3")).stdout, ":1}");
      for (const worker of cluster.workers) {
        const response = await fetch(`${worker.ready.endpoints["files"]}${path}`);
        assert.equal(sha256(new Uint8Array(await response.arrayBuffer())), sha256(weights));
      }
    });

    await t.test("what is written through Headpond is in the under store", async () => {
      await writeFile(join(cluster.directory, "new.bin"), weights.subarray(0, 100_000));
      const copied = await cluster.run("fs", "cp", "./new.bin", "/models/acme/tiny/new.bin");
      assert.equal(copied.code, 0, copied.stderr);
      assert.deepEqual(await readFile(join(store, "acme/tiny/new.bin")), weights.subarray(0, 100_000));
      assert.match((await cluster.run("fs", "persist", "/models/acme")).stdout, /^6 of 6 files/);
      assert.equal((await cluster.run("fs", "persist", "/")).code, 1);
      assert.equal((await cluster.run("fs", "cp", "--exclusive", "./new.bin", "/models/acme/tiny/new.bin")).code, 1);
      assert.equal((await cluster.run("fs", "rm", "/models/acme/tiny/new.bin")).code, 0);
      await assert.rejects(readFile(join(store, "acme/tiny/new.bin")));
    });

    await t.test(
      "directories, attributes and conditions work outside mounts; bytes there answer no-mount",
      async () => {
        assert.equal((await cluster.run("fs", "mkdir", "-p", "/t/u")).code, 0);
        assert.equal((await cluster.run("fs", "touch", "/t/a", "--exclusive", "--attr", "k=v")).code, 0);
        assert.equal((await cluster.run("fs", "touch", "/t/a", "--exclusive")).code, 1);
        const { version } = await cluster.json<FileStatus>("fs", "stat", "/t/a");
        assert.equal(
          (await cluster.run("fs", "attr", "set", "/t/a", "k=w", "--if-version", String(version + 7))).code,
          1,
        );
        assert.equal((await cluster.run("fs", "attr", "set", "/t/a", "k=w", "--if-version", String(version))).code, 0);
        assert.equal((await cluster.run("fs", "attr", "get", "/t/a", "k")).stdout, "w\n");
        assert.equal((await cluster.run("fs", "mv", "/t/a", "/t/b")).code, 0);
        assert.equal((await cluster.run("fs", "touch", "/t/c")).code, 0);
        assert.equal((await cluster.run("fs", "mv", "--no-replace", "/t/b", "/t/c")).code, 1);
        assert.equal((await cluster.run("fs", "rm", "/t")).code, 1);
        assert.equal((await cluster.run("fs", "rm", "-r", "/t")).code, 0);
        assert.equal((await cluster.run("fs", "stat", "/t/b")).code, 3);
        const written = await cluster.json<{ code: string }>("fs", "cp", "./new.bin", "/nowhere.bin");
        assert.equal(written.code, "no-mount");
      },
    );

    await t.test("errors have the promised exit codes and one JSON document", async () => {
      assert.equal((await cluster.run("fs", "frobnicate")).code, 2);
      assert.equal((await cluster.run("fs", "stat", "relative")).code, 2);
      const missing = await cluster.json<{ code: string; outcome: string; retryable: boolean }>(
        "fs",
        "stat",
        "/models/none",
      );
      assert.equal(missing.code, "not-found");
      assert.equal(missing.outcome, "none");
      assert.equal(missing.retryable, false);
      const unreachable = await runCli(
        ["fs", "ls", "/", "--masters", "127.0.0.1:1", "--timeout", "2s"],
        cluster.directory,
      );
      assert.equal(unreachable.code, 4);
    });

    await t.test("a job can be listed, shown and read back after the master was killed", async () => {
      await cluster.restartMaster("SIGKILL");
      const jobs = await cluster.json<JobStatus[]>("jobs", "ls");
      assert.equal(jobs[0]?.state, "succeeded");
      assert.match((await cluster.run("jobs", "show", String(jobs[0]?.id))).stdout, /succeeded/);
      await untilReady(cluster);
      assert.equal(
        sha256((await cluster.run("fs", "cat", "/models/acme/tiny/model.safetensors")).bytes),
        sha256(weights),
      );
    });

    await t.test("an interrupted load says that its job continues, and how to stop it", async () => {
      const origin = await FaultOrigin.start();
      try {
        // Minutes for the file, so that the job cannot end by itself on a busy machine.
        origin.bytesPerSecond = 20_000;
        origin.put("slow.safetensors", weights);
        assert.equal((await cluster.run("mount", "/slow", origin.uri)).code, 0);
        const args = [headpondBin, "load", "/slow/slow.safetensors", "--masters", cluster.masterAddress];
        const load = spawn(process.execPath, args, { stdio: ["ignore", "pipe", "pipe"] });
        // The plan is printed when the job has begun.
        await once(load.stdout, "data");
        load.kill("SIGINT");
        const output = await text(load.stderr);
        const [, id = ""] = /job (\d+) continues: .*jobs watch \1.*jobs cancel \1/.exec(output) ?? [];
        assert.equal((await cluster.json<JobStatus>("jobs", "show", id)).state, "running", output);
        assert.equal((await cluster.run("jobs", "cancel", id)).code, 0);
      } finally {
        await origin.close();
      }
    });

    await t.test("free lets the bytes go, and says how many", async () => {
      const freed = await cluster.json<{ files: number; bytes: number }>("free", "/models/acme/tiny");
      assert.ok(freed.bytes >= weights.length, JSON.stringify(freed));
    });

    await t.test("status, journal, config, doctor, version and completion answer", async () => {
      for (const words of [
        "status",
        "cluster status",
        "journal status",
        "journal verify",
        "config show",
        "doctor",
        "version",
      ]) {
        const result = await cluster.run(...words.split(" "));
        assert.equal(result.code, 0, `${words}: ${result.stderr}${result.stdout}`);
        assert.ok(await cluster.json(...words.split(" ")), words);
      }
      const status = await cluster.json<{ workers: { state: string }[] }>("cluster", "status");
      assert.equal(status.workers.length, 3);
      for (const shell of ["bash", "zsh", "fish"]) {
        assert.match((await cluster.run("completion", shell)).stdout, /headpond/);
      }
    });
  });
});

test("journal dump shows the commands of a master at rest, and verify names a flipped byte", {
  timeout: 60_000,
}, async () => {
  await withCluster(0, async (cluster) => {
    await cluster.run("fs", "mkdir", "/a");
    await cluster.run("fs", "touch", "/a/b");
    await cluster.master.process.stop();
    const master = join(cluster.directory, "master");
    const dump = await runCli(["journal", "dump", "--dir", master, "--json"], cluster.directory);
    const kinds = dump.stdout
      .trim()
      .split("\n")
      .map((line) => (JSON.parse(line) as { command: { kind: string } }).command.kind);
    assert.ok(kinds.includes("mkdir") && kinds.includes("create"), kinds.join(" "));
    for (const named of [master, join(master, "journal")]) {
      assert.equal((await runCli(["journal", "verify", "--dir", named], cluster.directory)).code, 0);
    }
  });
});

async function untilReady(cluster: TestCluster): Promise<void> {
  let models: ModelStatus[] = [];
  const until = polling({ timeoutMs: 20_000, intervalMs: 200, details: () => JSON.stringify(models) });
  await until("the workers have reported to the restarted master", async () => {
    models = await cluster.json<ModelStatus[]>("models", "ls");
    return models[0]?.places.filter((place) => place.state === "READY").length === 3;
  });
}

test("a command that no master answers says what it waits for", { timeout: 60_000 }, async () => {
  const [port] = await freePorts(1);
  const { code, stderr } = await runCli(["fs", "ls", "--masters", `127.0.0.1:${port}`, "--timeout", "3s"], tmpdir());
  assert.equal(code, 4);
  assert.match(stderr, new RegExp(`^waiting for the masters, for .* at most: .*ECONNREFUSED 127.0.0.1:${port}`));
});

test("an engine starts without saved compile caches when no master responds", { timeout: 60_000 }, async () => {
  const [port] = await freePorts(1);
  const flags = ["--engine", "vllm", "--gpu", "h100", "--masters", `127.0.0.1:${port}`, "--timeout", "1s"];
  const { code, stderr } = await runCli(
    ["artifacts", "run", "/models/a", ...flags, "--", "sh", "-c", "exit 7"],
    tmpdir(),
  );
  assert.equal(code, 7, stderr);
  assert.match(stderr, /ECONNREFUSED/);
});

test("a worker that cannot start says why and ends", { timeout: 60_000 }, async () => {
  const directory = await mkdtemp(join(tmpdir(), "headpond-start-"));
  try {
    const cache = join(directory, "cache");
    await writeFile(cache, "a file where the cache is to be");
    await writeFile(join(directory, "worker.yaml"), `worker: { dirs: [{ path: ${cache}, capacity: 1GiB }] }`);
    const { code, stderr } = await runCli(["worker", "--config", "worker.yaml"], directory);
    assert.equal(code, 4);
    assert.match(stderr, /no cache directory is usable: .*cache: failed \(ENOTDIR\).*repair it, or set another one/);
  } finally {
    await rm(directory, { recursive: true, force: true });
  }
});
