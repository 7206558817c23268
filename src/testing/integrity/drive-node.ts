/**
 * The node of the drive checker: a master and a worker on real drives, with engines that map their models. Its methods
 * judge by what an engine reads and by what `doctor` says, and throw a `Violation`.
 */

import assert from "node:assert/strict";
import { createHash, randomBytes, randomUUID } from "node:crypto";
import { mkdir, readdir, readFile, realpath, rm, stat, writeFile } from "node:fs/promises";
import { basename, dirname, join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { MiB } from "../../base/units.ts";
import type { HeadpondClient } from "../../client/connect.ts";
import type { AcquiredModel } from "../../client/models/acquire.ts";
import type { TestCluster } from "../processes/cluster.ts";
import { ProgressRule, stalledMsMax, whyDoctorIsSilent } from "../progress-rule.ts";
import { MappingEngine } from "./mapping-engine.ts";
import { RealDrive, run } from "./real-drive.ts";

export class Violation extends Error {}

export type Engine = {
  readonly name: string;
  readonly holder: string;
  /** The earliest time at which its lease may expire, by `performance.now()`. */
  readonly leaseEndMs: number;
  readonly model: AcquiredModel;
  readonly process: MappingEngine;
};

type Parts = {
  readonly cluster: TestCluster;
  readonly client: HeadpondClient;
  readonly masterDrive: RealDrive;
  readonly drives: readonly RealDrive[];
  readonly store: string;
  readonly count: (name: string) => void;
};

/** Five models, so that loads evict. */
export const driveCapacityBytes = 100 * MiB;
const shards = ["model-1.bin", "model-2.bin"];
const shardBytes = 9 * MiB + 5;
/** Older models are deleted from the store. */
const modelsKept = 8;
const enginesMax = 2;
/** An operation that `doctor` explains must still end: the fault concerns at most one of the drives. */
const operationMsMax = 100_000;

export class DriveNode {
  readonly parts: Parts;
  readonly engines: Engine[] = [];
  /** The cache directory that a fault has stopped. */
  atFault: string | undefined;
  readonly #models: string[] = [];
  /** Of every file that was ever published, with its name. */
  readonly #digests = new Set<string>();
  /** Directories that were handed to a start without a long lease, which the manual lets precede their sync. */
  readonly #started = new Set<string>();
  readonly #acknowledged: string[] = [];

  constructor(parts: Parts) {
    this.parts = parts;
  }

  /** Returns the name of a new model. */
  async publish(): Promise<string> {
    const name = `m${this.#models.length}`;
    const directory = this.#originalOf(name);
    await mkdir(directory, { recursive: true });
    const contents = [
      ...shards.map((shard) => [shard, randomBytes(shardBytes)] as const),
      ["config.json", Buffer.from(JSON.stringify({ name }))] as const,
    ];
    for (const [file, bytes] of contents) {
      this.#digests.add(digestOf(file, bytes));
      await writeFile(join(directory, file), bytes);
    }
    this.#models.push(name);
    const old = this.#models.at(-modelsKept);
    if (old !== undefined) {
      for (const engine of this.engines.filter((each) => each.name === old)) await this.stop(engine);
      await rm(this.#originalOf(old), { recursive: true });
    }
    return name;
  }

  /** Loads the model as a policy would, without a start. */
  async load(name: string): Promise<void> {
    await this.#watched(`the load of ${name}`, async () => {
      await (await this.parts.client.load(`/models/acme/${name}`, { to: "all" })).done();
    });
  }

  /** Starts an engine, which must read the right bytes. */
  async start(name: string, lease: "renewed" | "short" | "long" = "renewed"): Promise<Engine> {
    const holder = `engine ${randomUUID()}`;
    const durationMs = lease === "long" ? 3_600_000 : 60_000;
    const terms = { holder, durationMs, kind: lease === "renewed" ? "renewed" : "timed" } as const;
    const leaseEndMs = lease === "renewed" ? Number.POSITIVE_INFINITY : performance.now() + durationMs;
    const what = `the start of ${name}`;
    const model = await this.#watched(what, () => this.parts.client.acquireModel(`/models/acme/${name}`, terms));
    if (lease === "renewed") this.#started.add(model.directory);
    else this.#started.delete(model.directory);
    const process = new MappingEngine(model.directory, this.#originalOf(name), shards);
    const engine = { name, holder, leaseEndMs, model, process };
    this.engines.push(engine);
    const answer = await engine.process.read("keep");
    if (answer !== "right") throw new Violation(`${what} gave its engine ${answer}`);
    this.parts.count("starts");
    return engine;
  }

  async stop(engine: Engine): Promise<void> {
    this.engines.splice(this.engines.indexOf(engine), 1);
    await engine.process.kill();
    await engine.model.release();
  }

  /** Stops the oldest engines, so that their models can be evicted. */
  async trim(): Promise<void> {
    for (const engine of this.engines.slice(0, -enginesMax)) await this.stop(engine);
  }

  driveOf({ model }: Engine): RealDrive {
    return this.parts.drives.find(({ path }) => model.directory.startsWith(`${path}/`)) ?? assert.fail();
  }

  /**
   * Every engine must read the right bytes. With `mayFail` it may instead fail, if `doctor` names it. Only a lease says
   * who an engine is, so for one whose lease expires, `doctor` must name its drive.
   */
  async checkEngines(how: "keep" | "evict", { mayFail = false } = {}): Promise<void> {
    for (const engine of [...this.engines]) {
      const answer = await engine.process.read(how);
      this.parts.count(answer === "right" ? "engine reads" : "engines that failed");
      if (answer === "right") continue;
      if (answer !== "failed" || !mayFail) throw new Violation(`the running engine of ${engine.name} got: ${answer}`);
      const isLeased = performance.now() + stalledMsMax < engine.leaseEndMs;
      await this.requireDoctor(isLeased ? engine.holder : `${this.driveOf(engine).path}/cache`);
      await this.stop(engine);
    }
  }

  /** `doctor` must fail and mention `part`, within the time that the rule on progress allows. */
  async requireDoctor(part: string): Promise<void> {
    const { run: runCommand } = this.parts.cluster;
    const rule = new ProgressRule({ run: runCommand, partAtFault: () => part });
    while ((await whyDoctorIsSilent(runCommand, part)) !== undefined) {
      const violation = await rule.check("the node", undefined);
      if (violation !== undefined) throw new Violation(violation);
      await sleep(2000);
    }
  }

  async isSynced(): Promise<boolean> {
    return (await this.#metric("headpond_worker_unsynced_bytes")) === 0;
  }

  /** Waits until the worker has synced or given up all of its files. */
  async untilSynced(isExcused = (): boolean => false): Promise<void> {
    await this.#watched("the background sync", async () => {
      while (!isExcused() && !(await this.isSynced())) await sleep(200);
    });
  }

  /** Cuts the power, reads `files/` as a program that starts before the worker would, and starts the node again. */
  async powerCycle(writtenBack: readonly string[] = []): Promise<void> {
    const { cluster, client, drives, masterDrive } = this.parts;
    this.#acknowledged.push(`/kept-${this.#acknowledged.length}`);
    await client.mkdir(this.#acknowledged.at(-1) ?? "");
    const roles = [cluster.master, ...cluster.workers].map((role) => role.process);
    for (const { child } of roles) child.kill("SIGSTOP");
    await RealDrive.cutPower([masterDrive], writtenBack);
    // A dead drive refuses the call.
    for (const drive of drives) await RealDrive.cutPower([drive]).catch(() => {});
    const engines = this.engines.splice(0);
    await Promise.all([...roles.map((role) => role.stop("SIGKILL")), ...engines.map(({ process }) => process.kill())]);
    for (const drive of [masterDrive, ...drives]) await drive.remount();
    await this.#boot();
    for (const { path } of drives) await this.#checkBelow(join(path, "cache/files"), false);
    await cluster.restartMaster().catch((error: unknown) => {
      throw new Violation(`the master does not start after a power cut: ${String(error)}`);
    });
    await cluster.restartWorker(0);
    this.atFault = undefined;
    await client.stat(this.#acknowledged.at(-1) ?? "");
    await this.untilLive();
    for (const { model } of engines) await model.release();
  }

  async untilLive(): Promise<void> {
    const { cluster, client } = this.parts;
    await this.#watched("the worker's return", async () => {
      const url = `${cluster.workers[0]?.ready.endpoints["http"]}/readyz`;
      while ((await (await fetch(url)).text()) !== "ready\n") await sleep(100);
      while ((await client.cluster()).workers[0]?.state !== "live") await sleep(100);
    });
  }

  /** All drives must return without a command. With `mayHaveEnded`, those whose file system has ended need not. */
  async untilWhole({ mayHaveEnded = false } = {}): Promise<void> {
    const { drives, client } = this.parts;
    await this.#watched("the return of the drives", async () => {
      for (;;) {
        const ended = mayHaveEnded ? await Promise.all(drives.map((drive) => drive.hasEnded())) : [];
        const working = drives.length - ended.filter(Boolean).length;
        const { capacityBytes = 0, problems = [] } = (await client.cluster()).workers[0] ?? {};
        const isStalled = problems.some((problem) => problem.includes("completed no request"));
        const counted = capacityBytes / driveCapacityBytes;
        if (counted >= working && counted <= drives.length && !isStalled) return;
        await sleep(200);
      }
    });
    this.atFault = undefined;
  }

  async close(): Promise<void> {
    await Promise.all(this.engines.splice(0).map(({ process }) => process.kill()));
  }

  /** Later processes find another boot id, and a short uptime. */
  async #boot(): Promise<void> {
    const fakes = { "/proc/sys/kernel/random/boot_id": `${randomUUID()}\n`, "/proc/uptime": "0.00 0.00\n" };
    for (const [target, text] of Object.entries(fakes)) {
      const path = join(dirname(this.parts.store), basename(target));
      await writeFile(path, text);
      if ((await readFile(target, "utf8")) !== text) await run("mount", "--bind", path, target);
    }
  }

  /** Each file must have the right bytes or be unreadable. `isNamed`: a symbolic link has led here. */
  async #checkBelow(directory: string, isNamed: boolean): Promise<void> {
    if (!isNamed && this.#started.has(directory)) return;
    for (const entry of await readdir(directory, { withFileTypes: true }).catch(() => [])) {
      const path = join(directory, entry.name);
      if ([".new", ".trees"].includes(entry.name)) continue;
      const found = await stat(path).catch(() => undefined);
      if (found?.isDirectory() === true) {
        await this.#checkBelow(await realpath(path), isNamed || entry.isSymbolicLink());
        continue;
      }
      const bytes = await readFile(path).catch(() => undefined);
      if (bytes === undefined) continue;
      this.parts.count("files read at boot");
      const isRef = basename(directory) === "refs";
      if (isRef ? /^[0-9a-f]{40}$/.test(bytes.toString()) : this.#digests.has(digestOf(entry.name, bytes))) continue;
      throw new Violation(`wrong bytes after a power cut, before the worker starts: ${path} (${bytes.length} bytes)`);
    }
  }

  /** Applies the rule on progress to an operation, which must succeed. */
  async #watched<T>(what: string, operation: () => Promise<T>): Promise<T> {
    const rule = new ProgressRule({ run: this.parts.cluster.run, partAtFault: () => this.atFault });
    const result = operation().then(
      (value) => ({ value }),
      (error: unknown) => ({ error }),
    );
    for (const endMs = performance.now() + operationMsMax; performance.now() < endMs;) {
      const ended = await Promise.race([result, sleep(500)]);
      if (ended !== undefined && "value" in ended) return ended.value;
      if (ended !== undefined) throw new Violation(`${what} has failed: ${String(ended.error)}`);
      const progress = await Promise.all(
        ["origin_bytes_total", "unsynced_bytes"].map((name) => this.#metric(`headpond_worker_${name}`)),
      );
      const violation = await rule.check(what, progress.join());
      if (violation !== undefined) throw new Violation(violation);
    }
    throw new Violation(`${what} does not end`);
  }

  async #metric(name: string): Promise<number> {
    const url = `${this.parts.cluster.workers[0]?.ready.endpoints["http"]}/metrics`;
    const text = await fetch(url, { signal: AbortSignal.timeout(20_000) }).then(
      (response) => response.text(),
      (error: unknown) => Promise.reject(new Violation(`the worker does not answer: ${String(error)}`)),
    );
    const lines = text.split("\n").filter((line) => line.startsWith(name));
    return lines.reduce((sum, line) => sum + Number(line.split(" ").at(-1)), 0);
  }

  #originalOf(name: string): string {
    return join(this.parts.store, "acme", name);
  }
}

function digestOf(name: string, bytes: Uint8Array): string {
  return createHash("sha1").update(name).update(bytes).digest("hex");
}
