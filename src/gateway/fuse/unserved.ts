/** Answers for a mount that has been without a server for too long. Pure. */

import type { FuseDevice } from "../../io/fuse/device.ts";
import type { RequestSlots } from "./mount-state.ts";
import { parseRequest } from "./protocol.ts";
import { emptyReply, seal } from "./replies.ts";

/** Slots that stay free although the next server then misses some closed handles and forgotten nodes. */
const spareSlots = 64;

/** Fails every waiting request with EIO. Those for which no process waits stay in their slots, for the next server. */
export function failRequests(device: FuseDevice, slots: RequestSlots): void {
  const settle = (slot: number): void => {
    const request = parseRequest(slots.buffer(slot));
    const isBookkeeping = request?.op === "forget" || request?.op === "release" || request?.op === "releasedir";
    if (isBookkeeping && slots.freeCount >= spareSlots) return;
    const takesReply = request !== undefined && request.op !== "forget" && request.op !== "interrupt";
    if (takesReply) device.write(seal(emptyReply(), request.unique, "EIO"));
    slots.release(slot);
  };
  for (const slot of slots.inherited) settle(slot);
  for (let slot = slots.take(); slot !== undefined; slot = slots.take()) {
    const length = device.read(slots.buffer(slot));
    if (length === 0 || length === "ended") return slots.release(slot);
    settle(slot);
  }
}
