/** A cluster of masters in memory for one test, on a clock that runs as fast as the machine works. */

import assert from "node:assert/strict";
import { isHeadpondError } from "../../base/errors.ts";
import { Random } from "../../base/random.ts";
import { testSeed } from "../seed.ts";
import { type Master, RaftGroup } from "./raft-group.ts";
import { RunningClock } from "./running-clock.ts";

const seed = testSeed();
console.log(`seed ${seed}`);

export const three = ["m1", "m2", "m3"];

/** Formats and starts these initial members. None of them may have failed at the end. */
export async function withGroup(
  ids: readonly string[],
  run: (group: RaftGroup) => Promise<void>,
  isStarted = true,
): Promise<void> {
  const random = new Random(seed);
  const clock = new RunningClock();
  const group = new RaftGroup({ clock, random, ids, limits: { logKeepBytes: 0 } });
  try {
    for (const id of ids) await group.format(id);
    if (isStarted) await Promise.all(ids.map((id) => group.open(id)));
    await run(group);
    for (const { id, fatal } of group.masters) assert.deepEqual(fatal, [], `${id} failed`);
    await group.closeAll();
  } finally {
    await group.killAll();
    clock.stop();
  }
}

export function standbyOf(group: RaftGroup, leader: Master): Master {
  return group.masters.find(({ id }) => id !== leader.id) as Master;
}

export async function propose({ journal }: Master, text: string): Promise<void> {
  await journal.propose(new TextEncoder().encode(text));
}

/** Proposes a command until it takes effect, across leader changes. */
export async function proposeSomewhere(group: RaftGroup, text: string): Promise<void> {
  for (let n = 0; n < 50; n++) {
    try {
      return await propose(await group.leader(), text);
    } catch (error) {
      if (!isHeadpondError(error, "not-leader", "unknown-outcome")) throw error;
      await group.clock.sleep(10);
    }
  }
  throw new Error(`"${text}" was not taken`);
}
