/** Answers for a mount that has been without a server for too long. Pure. */

import type { FuseDevice } from "../../io/fuse/device.ts";
import type { SharedMemory } from "../../io/fuse/memory-file.ts";
import { type StateLayout, StateTables, type Table } from "./mount-state.ts";
import { type Operation, parseRequest } from "./protocol.ts";
import { emptyReply, seal } from "./replies.ts";
import { RequestSlots } from "./request-slots.ts";

/** Slots that stay free although the next server then misses some closed handles and forgotten nodes. */
const spareSlots = 64;
const bookkeeping: ReadonlySet<Operation | undefined> = new Set(["forget", "release", "releasedir"]);
const writing: ReadonlySet<Operation> = new Set(["write", "fallocate", "flush", "fsync"]);

/** Nodes whose writer has got an error from the keeper, and the `unique` of each open that it has failed halfway. */
export function failedWrites(state: StateTables): Table<number | string, true> {
  return state.table("failed-writes");
}

/** Fails every waiting request with EIO. Those for which no process waits stay in their slots, for the next server. */
export function failRequests(device: FuseDevice, memory: SharedMemory, layout?: StateLayout): void {
  const slots = new RequestSlots(memory, layout);
  let failed: ReturnType<typeof failedWrites> | undefined;
  const note = (key: number | string): void =>
    (failed ??= failedWrites(new StateTables(memory, layout))).set(key, true);
  const settle = (slot: number, isInherited: boolean): void => {
    const request = parseRequest(slots.buffer(slot));
    if (bookkeeping.has(request?.op) && slots.freeCount >= spareSlots) return;
    const kept = slots.keptReply(slot);
    if (kept !== undefined) device.write(kept);
    else if (request !== undefined && request.op !== "forget" && request.op !== "interrupt") {
      if (writing.has(request.op) || (request.op === "setattr" && request.sizeBytes !== undefined)) note(request.node);
      if (isInherited && ["open", "create", "setattr"].includes(request.op)) note(String(request.unique));
      device.write(seal(emptyReply(), request.unique, "EIO"));
    }
    slots.release(slot);
  };
  for (const slot of slots.inherited) settle(slot, true);
  for (let slot = slots.receive(device); typeof slot === "number"; slot = slots.receive(device)) settle(slot, false);
}
