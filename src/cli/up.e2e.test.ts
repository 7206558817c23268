/** `up` with several masters in one process: founded, found again after kill -9, and grown from a single one. */

import assert from "node:assert/strict";
import { mkdtemp, rm, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { test } from "node:test";
import type { MasterStatus } from "../base/cluster.ts";
import { connect } from "../client/connect.ts";
import { safetensors } from "../testing/fixtures/weight-files.ts";
import { type CliResult, runCli, writeModel } from "../testing/processes/cluster.ts";
import { freePortBlock, type ServerProcess, startRole } from "../testing/processes/role-process.ts";

class Up {
  readonly directory: string;
  #portBase: number;
  #process: ServerProcess | undefined;

  private constructor(directory: string, portBase: number) {
    this.directory = directory;
    this.#portBase = portBase;
  }

  static async use(run: (up: Up) => Promise<void>): Promise<void> {
    const up = new Up(await mkdtemp(join(tmpdir(), "headpond-up-")), await freePortBlock(40));
    try {
      await run(up);
    } finally {
      await up.stop("SIGKILL");
      await rm(up.directory, { recursive: true, force: true });
    }
  }

  /** Returns the addresses of the masters in its ready line. */
  async start(...flags: readonly string[]): Promise<readonly string[]> {
    const { process, ready } = await startRole("up", [
      ...["up", "--dir", join(this.directory, "data"), "--port-base", String(this.#portBase), ...flags],
    ]);
    this.#process = process;
    return ready.masters ?? [];
  }

  /** The next start listens elsewhere. */
  async move(): Promise<void> {
    this.#portBase = await freePortBlock(40);
  }

  async stop(signal: NodeJS.Signals): Promise<number | null> {
    await this.#process?.stop(signal);
    return this.#process?.child.exitCode ?? null;
  }

  get master(): string {
    return `127.0.0.1:${this.#portBase}`;
  }

  run(...args: readonly string[]): Promise<CliResult> {
    return runCli([...args, "--masters", this.master], this.directory);
  }

  async voters(): Promise<string[]> {
    const { stdout } = await this.run("cluster", "members", "--json");
    const { members } = JSON.parse(stdout) as { readonly members: readonly MasterStatus[] };
    return members.filter(({ voter, reachable }) => voter && reachable === true).map(({ id }) => id);
  }
}

test("three masters in one process are found again after kill -9", { timeout: 120_000 }, async () => {
  await Up.use(async (up) => {
    await assert.rejects(up.start("--set", "master.rpc=0.0.0.0:1"), /master.rpc: `headpond up` decides this itself/);
    assert.equal((await up.start("--masters", "3", "--set", "cluster.name=lab")).length, 3);
    assert.match((await up.run("cluster", "status", "--json")).stdout, /"name": ?"lab"/);
    assert.deepEqual(await up.voters(), ["m1", "m2", "m3"]);
    assert.equal((await up.run("fs", "mkdir", "/kept")).code, 0);
    await up.stop("SIGKILL");
    await assert.rejects(up.start("--masters", "2"), /has 3; remove one first/);
    assert.equal((await up.start()).length, 3, "as many as there are");
    assert.equal((await up.run("fs", "stat", "/kept")).code, 0);
    assert.equal(await up.stop("SIGTERM"), 0);
    await up.move();
    assert.equal((await up.start()).length, 3);
    assert.equal((await up.run("fs", "stat", "/kept")).code, 0);
    assert.deepEqual(await up.voters(), ["m1", "m2", "m3"], "they find each other on other ports");
  });
});

test("a cluster of one master grows to three without manual copying", { timeout: 120_000 }, async () => {
  await Up.use(async (up) => {
    assert.equal((await up.start()).length, 1);
    assert.equal((await up.run("fs", "mkdir", "/kept")).code, 0);
    await up.stop("SIGTERM");
    const refusal = await up.start("--masters", "3").then(
      () => assert.fail("it started"),
      (error: unknown) => String(error),
    );
    // The message is the command to run.
    const [, command = ""] = /`headpond ([^`]+)` makes it the first of several/.exec(refusal) ?? [];
    const migrated = await runCli(command.split(" "), up.directory);
    assert.equal(migrated.code, 0, `${refusal}\n${migrated.stderr}`);
    assert.equal((await up.start("--masters", "3")).length, 3);
    assert.deepEqual(await up.voters(), ["m1", "m2", "m3"]);
    assert.equal((await up.run("fs", "stat", "/kept")).code, 0);
  });
});

test("--hub also applies to model names in commands, which the masters resolve", { timeout: 120_000 }, async () => {
  await Up.use(async (up) => {
    const config = join(up.directory, "config.yaml");
    await writeFile(config, `hub:\n  endpoint: http://127.0.0.1:${await freePortBlock(1)}\n`);
    await up.start("--config", config, "--hub", "off");
    assert.match((await up.run("load", "hf://acme/tiny")).stderr, /hub.endpoint is off/);
  });
});

test("publish works at once and without a mount, and a user's mount replaces a default store", {
  timeout: 120_000,
}, async () => {
  await Up.use(async (up) => {
    const succeed = async (...args: readonly string[]): Promise<CliResult> => {
      const result = await up.run(...args);
      assert.equal(result.code, 0, result.stderr);
      return result;
    };
    const own = join(up.directory, "own");
    await writeModel(own, { "config.json": "{}", "model.onnx": "weights" });
    await using early = connect({ masters: up.master, timeoutMs: 100_000 });
    const started = up.start();
    const commands = Promise.all([early.mounts(), early.publish(own, "acme/chat")]);
    await Promise.allSettled([started, commands]);
    const [, [mounts]] = await Promise.all([started, commands]);
    assert.ok(mounts.some(({ path }) => path === "/artifacts"));
    await succeed("mount", "/models/team/base", `file://${own}`);
    await succeed("load", "team/base");
    await succeed("unmount", "/models/team/base");

    await up.stop("SIGTERM");
    await up.start("--mount", `/artifacts=file://${own}`);
    await succeed("fs", "stat", "/artifacts/config.json");
    assert.notEqual((await up.run("mount", "/models", `file://${own}/absent`)).code, 0);
    await succeed("fs", "stat", "/models/acme/chat");
    assert.match((await succeed("mount", "/models", `file://${own}`)).stderr, /whose files remain in file:/);
    await succeed("fs", "stat", "/models/config.json");
    assert.match((await up.run("mount", "/models", "workers://")).stderr, /is a mount already/);
  });
});

test("up names the remedy for a used port, and tables fit a long model name", {
  timeout: 120_000,
}, async () => {
  await Up.use(async (up) => {
    const [master = ""] = await up.start("--hub", "off");
    const flags = ["--hub", "off", "--dir", join(up.directory, "second"), "--port-base", master.replace(/.*:/, "")];
    assert.match((await runCli(["up", ...flags], up.directory)).stderr, /address already in use.*--port-base/);

    const checkpoint = join(up.directory, "checkpoint");
    await writeModel(checkpoint, { "model.safetensors": safetensors([1000]) });

    const name = `acme/${"x".repeat(57)}`;
    assert.equal((await up.run("publish", checkpoint, name)).code, 0);
    assert.equal((await up.run("load", name)).code, 0);
    for (const command of ["models", "jobs"]) {
      const { stdout } = await up.run(command);
      assert.ok(stdout.includes(name), stdout);
      assert.doesNotMatch(stdout, /.{101}/);
    }
  });
});
