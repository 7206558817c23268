import assert from "node:assert/strict";
import { test } from "node:test";
import { untilAborted } from "../../base/until-aborted.ts";
import { silentLogger } from "../../io/logger.ts";
import { memoryOf, smallLayout } from "../../testing/fuse/mount-simulator.ts";
import { type KernelReply, opcodes, SimKernel, words } from "../../testing/fuse/sim-kernel.ts";
import { ManualClock } from "../../testing/memory/manual-clock.ts";
import { stateBytes } from "./mount-state.ts";
import { errno } from "./protocol.ts";
import { RequestSlots } from "./request-slots.ts";
import { Session, sessionLimits, type ThreadInfo } from "./session.ts";

const { exitMs, checkMs } = sessionLimits;

/** Returns a function that closes a file whose publish never ends, and gives the reply after the given time, if any. */
function closer(thread: Partial<ThreadInfo>): (waitMs: number) => Promise<KernelReply | undefined> {
  const [clock, kernel] = [new ManualClock(), new SimKernel()];
  new Session({
    ...{ clock, device: kernel.device(), logger: silentLogger, timeoutMs: 600_000, onEnded: () => {} },
    slots: new RequestSlots(memoryOf(Buffer.alloc(stateBytes(smallLayout))), smallLayout),
    operations: {
      handlers: { flush: (_, call) => untilAborted(new Promise<Buffer>(() => {}), call.signal) },
      forget: () => {},
      pathOf: () => "/log",
    },
    metrics: { answered: () => {} },
    describeThread: async () => ({ name: "trainer", isDying: false, ...thread }),
  }).start();
  return async (waitMs) => {
    let reply: KernelReply | undefined;
    void kernel.call(opcodes.flush, 2, words(1, 0, 0), (given) => (reply = given));
    kernel.poll();
    await clock.advance(waitMs);
    return reply;
  };
}

test("a process that exits waits for its files for a limited time in all, although it gets no interrupt", async () => {
  assert.equal(await closer({ isExiting: true })(exitMs - checkMs), undefined);
  const close = closer({ isExiting: true });
  assert.equal(await close(exitMs + checkMs), errno.EINTR);
  assert.equal(await close(0), errno.EINTR);
});

test("a killed process waits for none of its files", async () => {
  const close = closer({ isExiting: true, isDying: true });
  assert.equal(await close(checkMs), errno.EINTR);
  assert.equal(await close(0), errno.EINTR);
});

test("the close of a running process waits as long as its publish takes", async () => {
  assert.equal(await closer({ isAskedToStop: true })(10 * exitMs), undefined);
});
