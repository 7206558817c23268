/**
 * The faults of the integrity checker. Each one ends by itself, and counts only if it took effect. The first worker is
 * never killed, so that its leaks add up. Only the last loses files of worker storage, so that one copy always survives.
 */

import assert from "node:assert/strict";
import { existsSync } from "node:fs";
import { rm, writeFile } from "node:fs/promises";
import { setTimeout as sleep } from "node:timers/promises";
import type { Random } from "../../base/random.ts";
import { backgroundSyncLimits } from "../../worker/cache/background-sync.ts";
import { type CheckedFile, hasDigest, workerStorageMount } from "./catalog.ts";
import { recordAt, recordBytes } from "./contents.ts";
import {
  type DiskDamage,
  damageCache,
  emptyCache,
  fillDisk,
  hasUnsyncedFiles,
  loseUnsyncedData,
} from "./disk-faults.ts";
import type { LinkProxy } from "./link-proxy.ts";
import type { Damage } from "./oracle.ts";
import type { RunLog } from "./run-log.ts";
import type { Stage, StageWorker } from "./stage.ts";

export type FaultContext = {
  readonly stage: Stage;
  readonly log: RunLog;
  readonly random: Random;
  readonly isStrict: boolean;
};

export type Fault = {
  readonly name: string;
  /** One fault of each group is active at a time. */
  readonly group: "process" | "network" | "origin body" | "origin request" | "link" | "disk";
  /** Whether it needs caches on file systems of their own. */
  readonly needsMounts?: true;
  /** Returns whether the fault took effect. */
  readonly inject: (context: FaultContext) => Promise<boolean>;
};

/** How long a fault waits for a transfer to harm. */
const armedMs = 1500;
/** Longer than the masters wait for a digest. */
const slowHeadMs = 3500;

/** Worker processes in which a background sync may have failed. */
const failedOnce = new WeakSet<object>();

export const faults: readonly Fault[] = [
  { name: "worker killed", group: "process", inject: (context) => restartWorker(context, "killed") },
  { name: "worker restarted", group: "process", inject: (context) => restartWorker(context, "stopped") },
  { name: "power cut", group: "process", inject: (context) => restartWorker(context, "without power") },
  { name: "background write fails", group: "process", inject: failBackgroundWrite },
  { name: "master killed", group: "process", inject: killMaster },
  { name: "worker paused", group: "process", inject: (context) => pause(context, pickWorker(context).role()) },
  { name: "master paused", group: "process", inject: (context) => pause(context, context.stage.cluster.master) },
  { name: "cut off from the master", group: "network", inject: (context) => partition(context, "masterLink") },
  { name: "cut off from peers", group: "network", inject: (context) => partition(context, "dataLink") },
  { name: "origin flips a bit", group: "origin body", inject: flipFromOrigin },
  { name: "origin cuts a response", group: "origin body", inject: cutFromOrigin },
  { name: "origin fails", group: "origin request", inject: failOrigin },
  { name: "origin delays a HEAD", group: "origin request", inject: delayHead },
  { name: "Hub flips a bit", group: "link", inject: flipFromHub },
  { name: "peer flips a bit", group: "link", inject: flipFromPeer },
  { name: "disk flips a bit", group: "disk", inject: (context) => damage(context, "flip") },
  { name: "disk flips a bit silently", group: "disk", needsMounts: true, inject: (c) => damage(c, "silent flip") },
  { name: "file truncated", group: "disk", inject: (context) => damage(context, "truncation") },
  // Not while its worker starts.
  { name: "disk emptied", group: "process", inject: empty },
  { name: "disk full", group: "disk", needsMounts: true, inject: fill },
];

function pickWorker({ stage, random }: FaultContext): StageWorker {
  return random.pick(stage.workers);
}

/** Notes the beginning and the end of a fault in the history. */
async function during({ log }: FaultContext, what: string, act: () => Promise<unknown>): Promise<true> {
  log.note(`FAULT: ${what}`);
  await act();
  log.note(`over: ${what}`);
  return true;
}

function restartWorker(context: FaultContext, how: "killed" | "stopped" | "without power"): Promise<boolean> {
  const worker = context.random.pick(context.stage.workers.slice(1));
  const { index, id } = worker;
  return during(context, `${id} is ${how}`, async () => {
    if (how === "without power") await within(armedMs, () => hasUnsyncedFiles(worker));
    const restart = { ...context.log.begin(), worker: index, isClean: how === "stopped" };
    context.log.restarts.push(restart);
    await worker.role().process.stop(restart.isClean ? "SIGTERM" : "SIGKILL");
    if (how === "without power") await loseUnsyncedData(worker);
    // A worker refuses to start on a full disk, and its supervisor would try again.
    for (let isUp = false; !isUp;) {
      isUp = await context.stage.cluster.restartWorker(index).then(
        () => true,
        (error: unknown) => (String(error).includes("no-space") ? false : Promise.reject(error)),
      );
    }
    restart.endedMs = context.log.now();
  });
}

/** See failing-sync.ts. */
async function failBackgroundWrite(context: FaultContext): Promise<boolean> {
  const worker = context.random.pick(context.stage.workers.slice(1));
  if (!(await within(2 * armedMs, () => hasUnsyncedFiles(worker)))) {
    // After one failure, a worker buffers no writes until it restarts.
    if (failedOnce.has(worker.role())) await restartWorker(context, "killed");
    return false;
  }
  const order = `${worker.disk}/fail-sync`;
  const { child } = worker.role().process;
  context.log.note(`FAULT: the next background sync of ${worker.id} fails`);
  await writeFile(order, "");
  // Syncs begin after a pause in the transfers.
  child.kill("SIGSTOP");
  await sleep(backgroundSyncLimits.quietMs + 50);
  child.kill("SIGCONT");
  const isHit = await within(armedMs, async () => !existsSync(order));
  await rm(order, { force: true });
  failedOnce.add(worker.role());
  return isHit;
}

async function within(timeoutMs: number, holds: () => Promise<boolean>): Promise<boolean> {
  for (const endMs = performance.now() + timeoutMs; performance.now() < endMs; await sleep(20)) {
    if (await holds()) return true;
  }
  return false;
}

function killMaster(context: FaultContext): Promise<boolean> {
  return during(context, "the master is killed", () => context.stage.cluster.restartMaster());
}

/** Sometimes for longer than read leases and the worker timeout. */
function pause(context: FaultContext, { process: paused }: Stage["cluster"]["master"]): Promise<boolean> {
  return during(context, `${paused.name} is paused`, async () => {
    paused.child.kill("SIGSTOP");
    await sleep(context.random.between(200, 3000));
    paused.child.kill("SIGCONT");
  });
}

function partition(context: FaultContext, link: "masterLink" | "dataLink"): Promise<boolean> {
  const worker = pickWorker(context);
  return during(context, `the ${link} of ${worker.id} is cut`, async () => {
    worker[link].cut();
    await sleep(context.random.between(1000, link === "masterLink" ? 6000 : 3000));
    worker[link].heal();
  });
}

/** Offers transfers to a fault until it harms one, which `arm` reports by calling `hit`, or the time is over. */
async function armed(arm: (hit: () => void) => void, disarm: () => void): Promise<boolean> {
  const { promise, resolve } = Promise.withResolvers<boolean>();
  const timer = setTimeout(resolve, armedMs, false);
  arm(() => {
    disarm();
    resolve(true);
  });
  const isHit = await promise;
  clearTimeout(timer);
  disarm();
  return isHit;
}

/** Returns a copy of the body to send instead, or undefined to wait for another. */
function harmOriginBody({ stage: { origin } }: FaultContext, harm: (body: Buffer) => Buffer | undefined) {
  return armed(
    (hit) => {
      origin.onBody = (body) => {
        const harmed = harm(body);
        if (harmed !== undefined) hit();
        return harmed ?? body;
      };
    },
    () => (origin.onBody = (body) => body),
  );
}

function flipFromOrigin(context: FaultContext): Promise<boolean> {
  return harmOriginBody(context, (body) => {
    const copy = Buffer.from(body);
    return flipRecord(context, copy, "origin-transfer") ? copy : undefined;
  });
}

function cutFromOrigin(context: FaultContext): Promise<boolean> {
  return harmOriginBody(context, (body) => body.subarray(0, context.random.between(0, body.length - 1)));
}

function flipFromHub(context: FaultContext): Promise<boolean> {
  return flipOnLinks(context, [context.stage.cdnLink], "origin-transfer");
}

function flipFromPeer(context: FaultContext): Promise<boolean> {
  return flipOnLinks(
    context,
    context.stage.workers.map(({ dataLink }) => dataLink),
    "peer-transfer",
  );
}

function flipOnLinks(context: FaultContext, links: readonly LinkProxy[], kind: Damage["kind"]): Promise<boolean> {
  return armed(
    (hit) => {
      for (const link of links) {
        link.onResponse = (piece) => {
          if (flipRecord(context, piece, kind)) hit();
        };
      }
    },
    () => {
      for (const link of links) link.onResponse = () => {};
    },
  );
}

/** Flips a bit of a random record, which itself says what was damaged. */
function flipRecord({ log, random, isStrict }: FaultContext, bytes: Buffer, kind: Damage["kind"]): boolean {
  const from = random.between(0, Math.max(0, bytes.length - 2 * recordBytes));
  for (let at = from; at < from + recordBytes; at++) {
    const record = recordAt(bytes, at);
    if (record === undefined) continue;
    const { file, version, offset } = record;
    if (kind === "origin-transfer") {
      // Without a digest no option can detect it. An object that arrives damaged repeatedly counts as corrupt.
      const isRepeated = log.damages.some((each) => each.kind === kind && each.version === version);
      if (isRepeated || (isStrict && !hasDigest(file))) return false;
    }
    log.beginDamage({ kind, file, version, range: { start: offset, end: offset + 1 } }).endedMs = log.now();
    bytes.writeUInt8(bytes.readUInt8(at) ^ 2, at);
    return true;
  }
  return false;
}

async function failOrigin(context: FaultContext): Promise<boolean> {
  const { origin } = context.stage;
  let isHit = false;
  await during(context, "the origin fails", async () => {
    origin.onRequest = async () => {
      isHit = true;
      return 500;
    };
    await sleep(context.random.between(100, 800));
    origin.onRequest = async () => undefined;
  });
  return isHit;
}

function delayHead({ stage: { origin }, log }: FaultContext): Promise<boolean> {
  return armed(
    (hit) => {
      origin.onRequest = async (method) => {
        if (method !== "HEAD") return undefined;
        hit();
        log.note("FAULT: the origin delays a HEAD");
        return sleep(slowHeadMs, undefined, { ref: false });
      };
    },
    () => (origin.onRequest = async () => undefined),
  );
}

function damage(context: FaultContext, how: DiskDamage): Promise<boolean> {
  const worker = pickWorker(context);
  const isLast = worker === context.stage.workers.at(-1);
  const mayHarm = ({ path }: CheckedFile): boolean => isLast || !path.startsWith(`${workerStorageMount}/`);
  return damageCache(worker, how, mayHarm, context.random, context.log);
}

function empty(context: FaultContext): Promise<boolean> {
  const worker = context.stage.workers.at(-1) ?? assert.fail();
  return during(context, `the cache of ${worker.id} is emptied`, () => emptyCache(worker, context.log));
}

function fill(context: FaultContext): Promise<boolean> {
  const worker = pickWorker(context);
  return during(context, `the disk of ${worker.id} is full`, async () => {
    const free = await fillDisk(worker);
    await sleep(context.random.between(500, 2000));
    await free();
  });
}
