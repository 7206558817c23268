/**
 * How much of the machine this process uses: its own thread, the processors, the network cards. Each question is about the time since the one before it.
 * What the system does not tell is undefined: virtual cards have no speed, and systems other than Linux no such files.
 */

import fs from "node:fs";
import os from "node:os";

/** Shares from 0 to 1. */
export type MachineLoad = {
  /** Of the thread that asks. */
  readonly thread: number;
  /** Of all processors that the process may use, by all of its threads. */
  readonly processors: number;
  /** Of the card that has most to do for its speed, in the busier direction, whoever uses it. */
  readonly card: number | undefined;
};

type CardBytes = { readonly received: number; readonly sent: number };

export class MachineMeter {
  #utilization = performance.eventLoopUtilization();
  #processors = process.cpuUsage();
  #atMs = performance.now();
  #cards: ReadonlyMap<string, CardBytes> = cardBytes();

  read(): MachineLoad {
    const nowMs = performance.now();
    const passedMs = Math.max(1, nowMs - this.#atMs);
    const thread = performance.eventLoopUtilization(this.#utilization).utilization;
    const { user, system } = process.cpuUsage(this.#processors);
    const cards = cardBytes();
    let card: number | undefined;
    for (const [name, now] of cards) {
      const before = this.#cards.get(name);
      const bytesPerSecond = speedOf(name);
      if (before === undefined || bytesPerSecond === undefined) continue;
      const bytes = Math.max(now.received - before.received, now.sent - before.sent);
      card = Math.max(card ?? 0, ((bytes / passedMs) * 1000) / bytesPerSecond);
    }
    this.#utilization = performance.eventLoopUtilization();
    this.#processors = process.cpuUsage();
    this.#atMs = nowMs;
    this.#cards = cards;
    return { thread, processors: (user + system) / 1000 / passedMs / os.availableParallelism(), card };
  }
}

/** Of `/proc/net/dev`: a line a card, received bytes first, sent ones in the ninth column (proc_pid_net(5)). */
function cardBytes(): ReadonlyMap<string, CardBytes> {
  const cards = new Map<string, CardBytes>();
  for (const line of textOf("/proc/net/dev").split("\n")) {
    const [, name, numbers] = /^\s*([^\s:]+):\s*(.+)$/.exec(line) ?? [];
    if (name === undefined || numbers === undefined || name === "lo") continue;
    const columns = numbers.split(/\s+/).map(Number);
    cards.set(name, { received: columns[0] ?? 0, sent: columns[8] ?? 0 });
  }
  return cards;
}

/** Bytes per second; the system tells Mbit/s, and -1 or nothing of a card without a speed. */
function speedOf(card: string): number | undefined {
  const megabits = Number(textOf(`/sys/class/net/${card}/speed`));
  return megabits > 0 ? (megabits * 1e6) / 8 : undefined;
}

function textOf(path: string): string {
  try {
    return fs.readFileSync(path, "utf8");
  } catch {
    return "";
  }
}
