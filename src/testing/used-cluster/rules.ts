/** The rules on progress, transfers and drives. They judge by the clock, the bytes on the drives and counters of traffic. */

import { isHeadpondError, messageOf } from "../../base/errors.ts";
import { untilAborted } from "../../base/until-aborted.ts";
import type { Clock } from "../../io/clock.ts";
import { timeoutSignal } from "../../io/timeout-signal.ts";
import type { MemoryNode } from "../memory/memory-disk-tree.ts";
import { bytesOf, type Machine } from "./machine.ts";
import { cacheBytes, marker, shardBytes, type Version } from "./models.ts";
import type { Stage } from "./stage.ts";

/** Bytes take almost no virtual time, so this is all that a start or a rollout may take. */
const progressMs = 15_000;
/** Longer than the pause between two retries. */
const quietMsDefault = 34_000;
const waitMsMax = 10 * 60_000;
/** Copies of deleted files have a grace period of a minute. */
const emptyMsMax = 3 * 60_000;
const pollMs = 2000;
/** Only ends the wait early: every cache could be replaced several times. */
const backgroundBytesMax = 20 * cacheBytes;

/** Call when the faults that concern `work` have ended. `extraMs`: a wait that it needs without any fault. */
export async function checkProgress<T>(clock: Clock, what: string, work: Promise<T>, extraMs = 0): Promise<T> {
  using deadline = timeoutSignal(clock, progressMs + extraMs);
  return await untilAborted(work, deadline.signal).catch((cause: unknown) => {
    const why = deadline.signal.aborted ? `it still waits after ${(progressMs + extraMs) / 1000} s` : messageOf(cause);
    throw new Error(`${what}: ${why}`, { cause });
  });
}

/** Runs `attempt` during `fault`, which resolves at its end. Like an init container, it repeats one that fails. */
export async function checkProgressAfter(
  clock: Clock,
  what: string,
  fault: () => Promise<void>,
  attempt: () => Promise<void>,
): Promise<void> {
  let isOver = false;
  let failure = "";
  const repeat = async (): Promise<void> => {
    while (!isOver) {
      try {
        return await attempt();
      } catch (error) {
        if (!isHeadpondError(error)) throw error;
        failure = ` (last error: ${error.message})`;
      }
      await clock.sleep(pollMs);
    }
  };
  const ended = fault();
  const work = repeat();
  work.catch(() => {});
  try {
    await ended;
    await checkProgress(clock, what, work).catch((cause: unknown) => {
      throw new Error(`${messageOf(cause)}${failure}`, { cause });
    });
  } finally {
    isOver = true;
  }
}

/**
 * Knows which files on the drives a start must use. Equal bytes are not enough: a new upload, a new mount or other
 * readers may need a copy of their own. So a file counts once an engine has read it, and until such a change.
 */
export class KnownCopies {
  readonly #copies = new Map<Version, Map<MemoryNode, Buffer>>();

  note(version: Version, file: MemoryNode, bytes: Buffer): void {
    this.#copies.getOrInsertComputed(version, () => new Map()).set(file, bytes);
  }

  forget(isChanged: (version: Version) => boolean): void {
    for (const version of this.#copies.keys()) if (isChanged(version)) this.#copies.delete(version);
  }

  /** Runs a start that needs `shards`, and may use the copies of `owners`. */
  async checkFetches<T>(
    machine: Machine,
    shards: readonly Buffer[],
    owners: readonly Version[],
    start: () => Promise<T>,
  ): Promise<T> {
    const onDrive = machine.files();
    const copies = owners.flatMap((owner) => [...(this.#copies.get(owner) ?? [])]);
    const lacking = shards.filter(
      (shard) => !copies.some(([file, bytes]) => bytes === shard && onDrive.has(file) && bytesOf(file).equals(shard)),
    ).length;
    const before = await machine.traffic();
    const result = await start();
    const after = await machine.traffic();
    // An owner evicts no model for a peer. What it passes on without caching belongs to that peer's start.
    const sent = (after.sentBytes - before.sentBytes) / shardBytes;
    const relayed = Math.min(sent, after.uncachedReads - before.uncachedReads);
    const fetched = (after.fetchedBytes - before.fetchedBytes) / shardBytes - relayed;
    // Small files and manifests are less than that.
    if (fetched > lacking + 0.05)
      throw new Error(`${machine.id} lacks ${lacking} shards, but fetches ${fetched.toFixed(2)}`);
    return result;
  }
}

export async function checkTransfersEnd(stage: Stage, quietMs = quietMsDefault): Promise<void> {
  const first = await stage.movedBytes();
  let last = { bytes: first, atMs: 0 };
  for (let waitedMs = pollMs; waitedMs - last.atMs <= quietMs; waitedMs += pollMs) {
    await stage.clock.sleep(pollMs);
    const bytes = await stage.movedBytes();
    if (bytes === last.bytes) continue;
    last = { bytes, atMs: waitedMs };
    if (waitedMs > waitMsMax || bytes - first > backgroundBytesMax)
      throw new Error(`transfers do not end: ${bytes - first} bytes in ${waitedMs / 1000} s without a request`);
  }
}

export async function checkDrivesReturn({ machines, clock }: Stage): Promise<void> {
  for (let waitedMs = 0; !machines.every(({ hasAllDrives }) => hasAllDrives); waitedMs += pollMs) {
    if (waitedMs > waitMsMax) throw new Error("a repaired drive does not return");
    await clock.sleep(pollMs);
  }
}

export async function checkDrivesEmpty({ machines, clock, operator }: Stage): Promise<void> {
  for (let waitedMs = 0; ; waitedMs += pollMs) {
    const left = machines.flatMap((machine) =>
      [...machine.files()].flatMap(([file, path]) => (bytesOf(file).includes(marker) ? `${machine.id}:${path}` : [])),
    );
    for (const { id, usedBytes } of (await operator.cluster()).workers)
      if (usedBytes > 0) left.push(`${id} reports ${usedBytes} bytes`);
    if (left.length === 0) return;
    if (waitedMs > emptyMsMax) throw new Error(`the drives are not empty: ${left.join(", ")}`);
    await clock.sleep(pollMs);
  }
}
