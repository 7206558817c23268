import assert from "node:assert/strict";
import { test } from "node:test";
import { HeadpondError } from "../base/errors.ts";
import type { MasterCallOptions, MasterCalls } from "./master-calls.ts";
import { Membership } from "./membership.ts";

/** The reply to the first transfer is lost. */
function losingReply(takesEffect: boolean) {
  const leaders = ["m1"];
  const call = async ({ name }: { name: string }, { id }: { id?: string }, options: MasterCallOptions) => {
    if (name === "members") return { members: [{ id: leaders.at(-1), role: "leader" }] };
    if (takesEffect) leaders.push(id ?? "m2");
    if (options.retryUnknown !== true) throw new HeadpondError("unknown-outcome", "m1 is no longer the leader");
    if (id !== leaders.at(-1)) leaders.push(id ?? "m3");
    return { leader: leaders.at(-1) };
  };
  return { leaders, membership: new Membership({ call } as unknown as MasterCalls) };
}

for (const id of ["m2", undefined]) {
  test(`a transfer to ${id ?? "any voter"} whose reply is lost succeeds, and happens once`, async () => {
    const { leaders, membership } = losingReply(true);
    assert.equal(await membership.transfer(id), "m2");
    assert.deepEqual(leaders, ["m1", "m2"]);
  });
}

test("a transfer whose reply is lost fails if the leader is the same", async () => {
  await assert.rejects(losingReply(false).membership.transfer(undefined), { code: "unknown-outcome" });
});
