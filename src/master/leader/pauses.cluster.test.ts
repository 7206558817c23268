import assert from "node:assert/strict";
import { afterEach, beforeEach, describe, it } from "node:test";
import { masterService } from "../../rpc/master-service.ts";
import { eventually, TestMaster } from "../../testing/fixtures/master.ts";
import { PausingClock } from "../../testing/memory/pausing-clock.ts";

const { methods } = masterService;
const hourMs = 3_600_000;

/** The clock of a machine whose wall clock can be set. */
class SettableClock extends PausingClock {
  offMs = 0;

  override wallMs(): number {
    return super.wallMs() + this.offMs;
  }
}

describe("a cluster that was paused, or whose clock is wrong", () => {
  let test: TestMaster;
  let clock: SettableClock;
  beforeEach(async () => {
    clock = new SettableClock();
    const housekeeping = { intervalMs: 10, sweepIntervalMs: 20, sessionTimeoutMs: 1000 };
    test = await TestMaster.start({ clock, limits: { housekeeping } });
  });
  afterEach(() => test.close());

  const restartAt = async (offMs: number): Promise<void> => {
    await test.close();
    clock.offMs = offMs;
    await test.open();
  };
  const ttlOf = async (path: string): Promise<number> => {
    const { status } = await test.client.call(methods.stat, { path });
    return (status.ttl?.expiresMs ?? Number.NaN) - test.namespace.nowMs;
  };
  /** Housekeeping has ended all that was over. */
  const swept = async (): Promise<void> => {
    await test.client.call(methods.create, { path: "/over" });
    await test.client.call(methods.ttl, { path: "/over", ttlMs: 1, action: "delete" });
    await eventually("it is over", () => test.namespace.find("/over" as never) === undefined || undefined);
  };

  it("counts only the time in which it ran: no TTL ends by the gap, and new files have the right time", async () => {
    test.memory.put("keep", new Uint8Array(5));
    await test.mount({ sync: "never" });
    await test.client.call(methods.stat, { path: "/m/keep" });
    await test.client.call(methods.create, { path: "/outside" });
    for (const path of ["/m/keep", "/outside"])
      await test.client.call(methods.ttl, { path, ttlMs: hourMs, action: "delete" });
    const { sessionId } = await test.client.call(methods.openSession, { client: "test" });
    await restartAt(30 * 24 * hourMs);
    const made = await test.client.call(methods.mkdir, { path: "/made" });
    assert.ok(made.inodeId > 0);
    const { status } = await test.client.call(methods.stat, { path: "/made" });
    assert.ok(Math.abs(status.createdMs - clock.wallMs()) < 60_000, "a new entry has the time of the wall clock");
    for (const path of ["/m/keep", "/outside"]) {
      const leftMs = await ttlOf(path);
      assert.ok(leftMs > hourMs - 60_000 && leftMs <= hourMs, `${path} has ${leftMs} ms left`);
    }
    await swept();
    assert.equal(test.memory.peek("keep")?.length, 5);
    await test.client.call(methods.keepSession, { sessionId, acknowledged: 0 });
  });

  it("a request id is retained for ten minutes, during which the time does not jump and a retry is applied once", async () => {
    const request = { path: "/once", exclusive: true, requestId: "r1" };
    const first = await test.client.call(methods.create, request);
    await test.client.call(methods.ttl, { path: "/once", ttlMs: hourMs, action: "delete" });
    await restartAt(5 * hourMs);
    await swept();
    assert.deepEqual(await test.client.call(methods.create, request), first);
    assert.ok(clock.wallMs() - test.namespace.nowMs > 4 * hourMs);
  });

  it("setting the wall clock while the master runs expires nothing", async () => {
    await test.client.call(methods.create, { path: "/file" });
    await test.client.call(methods.ttl, { path: "/file", ttlMs: hourMs, action: "delete" });
    await swept();
    clock.offMs = 5 * hourMs;
    await swept();
    assert.ok((await ttlOf("/file")) > hourMs - 60_000);
    assert.ok(clock.wallMs() - test.namespace.nowMs > 4 * hourMs);
  });
});
