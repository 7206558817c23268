/**
 * One start of the engine under `--reload`. It is this command again, which is given the leased models, and then becomes
 * the engine as without `--reload`. It has a process group of its own, so that no rank survives it and keeps its GPU.
 */

import { spawn } from "node:child_process";
import { closeSync, readFileSync } from "node:fs";
import { copyFile, rm } from "node:fs/promises";
import { constants } from "node:os";
import { join } from "node:path";
import type { Writable } from "node:stream";
import type { WorkerId } from "../../../base/ids.ts";
import { directoryOfRepository, snapshotPath } from "../../../base/models/hub-layout.ts";
import { isModelWeights } from "../../../base/models/model-files.ts";
import type { Clock } from "../../../io/clock.ts";
import type { EngineModel } from "../engine-models.ts";
import { isGroupRunning } from "../engine-processes.ts";
import type { GateSettings } from "./gate.ts";
import { neededFilesIn } from "./read-structure.ts";

export type Launch = {
  readonly worker: WorkerId;
  readonly models: readonly [EngineModel, ...EngineModel[]];
  readonly gate?: GateSettings;
  /** The names in `--lora-modules` to leave out, because they are loaded behind the gate. */
  readonly laterAdapters?: readonly string[];
};

export type EngineChild = {
  /** Resolves when all its processes have ended. */
  readonly exited: Promise<{ readonly code: number; readonly reason: string }>;
  kill(signal: NodeJS.Signals): void;
};

const launchDescriptor = 3;
const pollMs = 50;

export function startChild(launch: Launch, clock: Clock): EngineChild {
  const words = process.argv.slice(1);
  words.splice(words.indexOf("--reload"), 0, "--supervised");
  const child = spawn(process.execPath, [...process.execArgv, ...words], {
    detached: true,
    stdio: ["ignore", "inherit", "inherit", "pipe"],
  });
  // Its exit says more than a broken pipe.
  (child.stdio[launchDescriptor] as Writable).on("error", () => {}).end(JSON.stringify(launch));
  const { pid } = child;
  // Its input also ends if this process is killed, which must not leave a paused engine without leases behind.
  const reaper = spawn("/bin/sh", ["-c", `read _; kill -s KILL -- -${pid}`], {
    detached: true,
    stdio: ["pipe", "ignore", "ignore"],
  }).on("error", () => {});
  const ended = new Promise<Awaited<EngineChild["exited"]>>((resolve) => {
    child.on("error", ({ message }) => resolve({ code: 1, reason: `it could not be started: ${message}` }));
    child.on("exit", (code, signal) => {
      if (signal === null) resolve({ code: code ?? 1, reason: `it exited with code ${code}` });
      else resolve({ code: 128 + constants.signals[signal], reason: `it was ended by ${signal}` });
    });
  });
  const exited = ended.then(async (exit) => {
    reaper.stdin.destroy();
    while (pid !== undefined && isGroupRunning(pid)) await clock.sleep(pollMs);
    return exit;
  });
  return { exited, kill: (signal) => void child.kill(signal) };
}

export function readLaunch(): Launch {
  const launch = JSON.parse(readFileSync(launchDescriptor, "utf8")) as Launch;
  closeSync(launchDescriptor);
  return launch;
}

/**
 * Replaces the links to the model's small files with copies, and returns their directory. The engine may read its
 * tokenizer or templates again long after this version was released.
 */
export async function detachSnapshot(cache: string, model: EngineModel): Promise<string> {
  const snapshot = snapshotPath(join(cache, directoryOfRepository(model)), model.commit);
  for (const [name, path] of await neededFilesIn(model.directory ?? snapshot)) {
    if (isModelWeights(name)) continue;
    await rm(join(snapshot, name), { force: true });
    await copyFile(path, join(snapshot, name));
  }
  return snapshot;
}
