import assert from "node:assert/strict";
import { after, test } from "node:test";
import type { MountId, WorkerId } from "../../base/ids.ts";
import { type OriginDemand, type OriginLease, type OriginRates, originRateNames } from "../../base/origin-lease.ts";
import { Random } from "../../base/random.ts";
import { testSeed } from "../../testing/seed.ts";
import { OriginRateLimit } from "./rate-limit.ts";

const seed = testSeed(8);
after(() => console.log(`origin-budget: seed ${seed}`));

const configured = { bytesPerSecond: 1e9, requests: 300, requestsPerSecond: 500 };

/** The lease that a worker uses, with its own clock. */
type Member = { readonly id: WorkerId; lease: OriginLease | undefined; sentMs: number; wants: boolean; active: number };

function allowed({ lease, sentMs }: Member, nowMs: number): OriginRates {
  if (lease === undefined) return {};
  if (nowMs < sentMs + lease.leaseMs) return lease.limits;
  return nowMs < sentMs + lease.floorMs ? lease.floor : {};
}

function demandOf(member: Member, nowMs: number): OriginDemand {
  const { lease, sentMs, wants, active } = member;
  return {
    mountId: 1 as MountId,
    sequence: lease?.sequence ?? 0,
    grantor: lease?.grantor ?? "",
    leftMs: Math.max(0, sentMs + (lease?.leaseMs ?? 0) - nowMs),
    held: lease?.limits ?? {},
    active,
    waiting: wants ? 5 : 0,
    used: { bytesPerSecond: 0, requests: active, requestsPerSecond: 0 },
    isHeldBack: wants,
  };
}

for (const count of [40, 700]) {
  test(`the leases of ${count} workers, some of whose responses are lost, never add up to more than the limit`, () => {
    const random = new Random(seed + count);
    const options = { configured, grantor: "g", nowMs: -1e6, workerCount: count };
    const budget = new OriginRateLimit(options);
    const members = Array.from({ length: count }, (_, i): Member => {
      return { id: `w${i}` as WorkerId, lease: undefined, sentMs: 0, wants: random.chance(0.5), active: 0 };
    });
    const most: { [name: string]: number } = {};
    let demands = 0;
    let cpuMicroseconds = 0;
    let given = 0;
    for (let nowMs = 0; nowMs < 12_000; nowMs += 20) {
      for (const member of members) {
        if (random.chance(0.002)) member.wants = !member.wants;
        const { lease, sentMs } = member;
        if (lease !== undefined && nowMs < sentMs + lease.renewMs) continue;
        if (lease === undefined && !random.chance(0.1)) continue;
        const before = process.cpuUsage();
        const answer = budget.demand(member.id, demandOf(member, nowMs), nowMs, count);
        const { user, system } = process.cpuUsage(before);
        cpuMicroseconds += user + system;
        demands++;
        // A worker whose response was lost asks again soon, and keeps using its old lease.
        if (random.chance(0.1)) continue;
        member.lease = answer;
        member.sentMs = nowMs;
        const mayRead = Math.floor(answer.limits.requests ?? 0);
        member.active = member.wants ? mayRead : 0;
      }
      for (const name of originRateNames) {
        const sum = members.reduce((all, member) => all + (allowed(member, nowMs)[name] ?? 0), 0);
        most[name] = Math.max(most[name] ?? 0, sum);
        assert.ok(
          sum <= configured[name] * 1.000001,
          `${count} workers at ${nowMs} ms: ${sum} ${name} of ${configured[name]}`,
        );
        if (name === "bytesPerSecond" && nowMs > 6000) given += sum / 300;
      }
    }
    console.log(
      `${count} workers: ${demands} demands, ${(cpuMicroseconds / demands).toFixed(1)} µs of CPU each; ` +
        `at most ${most["requests"]} requests of ${configured.requests}`,
    );
    assert.ok(
      given > configured.bytesPerSecond * 0.75,
      `half of the workers want all, and get ${given} bytes a second`,
    );
  });
}

test("a worker that reads for a start gets almost the whole limit, and the others learn of it and keep a request", () => {
  const count = 20;
  const limit = new OriginRateLimit({ configured, grantor: "g", nowMs: -60_000, workerCount: count });
  const members = Array.from(
    { length: count },
    (_, i): Member => ({ id: `w${i}` as WorkerId, lease: undefined, sentMs: 0, wants: true, active: 1 }),
  );
  const leasesAfter = (fromMs: number, awaited: Partial<OriginDemand>): OriginLease[] => {
    for (let nowMs = fromMs; nowMs < fromMs + 500; nowMs += 100) {
      for (const [i, member] of members.entries()) {
        member.lease = limit.demand(member.id, { ...demandOf(member, nowMs), ...(i === 0 && awaited) }, nowMs, count);
        member.sentMs = nowMs;
      }
    }
    return members.map(({ lease }) => lease ?? assert.fail());
  };
  const [start, ...others] = leasesAfter(0, { awaitedBytesPerSecond: 19e6 });
  assert.ok((start?.limits.bytesPerSecond ?? 0) > 0.85e9);
  assert.equal(start?.awaitedElsewhere, undefined);
  for (const { limits, awaitedElsewhere } of others) {
    assert.ok((limits.bytesPerSecond ?? 0) > 0 && (limits.requests ?? 0) >= 1);
    assert.equal(awaitedElsewhere, 1e6);
  }
  for (const { limits, awaitedElsewhere } of leasesAfter(500, {})) {
    assert.deepEqual([Math.round((limits.bytesPerSecond ?? 0) / 1e6), awaitedElsewhere], [50, undefined]);
  }
});
