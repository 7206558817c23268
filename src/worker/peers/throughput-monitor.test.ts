import assert from "node:assert/strict";
import { test } from "node:test";
import type { FileVersionId, WorkerId } from "../../base/ids.ts";
import { Random } from "../../base/random.ts";
import { ManualClock } from "../../testing/memory/manual-clock.ts";
import { ThroughputMonitor } from "./throughput-monitor.ts";

const MB = 1e6;
const file = "2-1" as FileVersionId;

/** A worker among peers with the given throughputs, by address. Undefined means that the peer does not respond. */
function setUp(
  others: (number | undefined)[],
  theirs = file,
): {
  monitor: ThroughputMonitor;
  pass: (bytesPerSecond: number, seconds: number) => Promise<void>;
} {
  const clock = new ManualClock();
  let receivedBytes = 0;
  const monitor = new ThroughputMonitor({
    clock,
    random: new Random(1),
    members: { peers: () => others.map((_, index) => `${index}` as WorkerId), address: (worker) => worker },
    peers: {
      throughputOf: async (address) => {
        const bytesPerSecond = others[Number(address)];
        return bytesPerSecond === undefined ? undefined : { bytesPerSecond, file: theirs };
      },
    },
    receivedBytes: () => receivedBytes,
  });
  const pass = async (bytesPerSecond: number, seconds: number): Promise<void> => {
    for (let i = 0; i < 10 * seconds; i++) {
      receivedBytes += bytesPerSecond / 10;
      await clock.advance(100);
    }
  };
  return { monitor, pass };
}

test("a worker that receives at less than half the rate of others is slow, until it keeps up again", async () => {
  const others = [20 * MB, 22 * MB, 18 * MB, 20 * MB, undefined, 0];
  const { monitor, pass } = setUp(others);
  const end = monitor.wait(file);
  await pass(5 * MB, 1.5);
  assert.equal(monitor.isSlow, false, "one second tells nothing");
  await pass(5 * MB, 2);
  assert.equal(monitor.isSlow, true);
  assert.equal(Math.round(monitor.own.bytesPerSecond / MB), 5);
  assert.match(monitor.problems().join(), /4\.8 MiB\/s, other workers at 21 MiB\/s/);
  await pass(12 * MB, 3);
  assert.equal(monitor.isSlow, true, "more than half is not enough to be fast again");
  await pass(20 * MB, 2);
  assert.equal(monitor.isSlow, false);
  assert.deepEqual(monitor.problems(), []);
  end();
});

test("one that waits for others is not slow: its best second counts", async () => {
  const { monitor, pass } = setUp([20 * MB, 20 * MB, 20 * MB]);
  const end = monitor.wait(file);
  await pass(19 * MB, 3);
  await pass(0, 6);
  assert.equal(monitor.isSlow, false);
  end();
});

test("a slow reader does not mark its worker as slow, nor does a comparison with too few peers", async () => {
  const idle = setUp([20 * MB, 20 * MB, 20 * MB]);
  for (let i = 0; i < 20; i++) {
    const end = idle.monitor.wait(file);
    await idle.pass(5 * MB, 0.1);
    end();
    await idle.pass(0, 0.4);
  }
  assert.equal(idle.monitor.own.bytesPerSecond, 0);
  assert.equal(idle.monitor.isSlow, false);
  const few = setUp([20 * MB, 20 * MB]);
  few.monitor.wait(file);
  await few.pass(1 * MB, 10);
  assert.equal(few.monitor.isSlow, false);
});

test("a worker that receives another file is not compared: its store may be faster", async () => {
  const { monitor, pass } = setUp([20 * MB, 20 * MB, 20 * MB], "3-1" as FileVersionId);
  monitor.wait(file);
  await pass(1 * MB, 10);
  assert.equal(monitor.isSlow, false);
});

test("a slow worker is tried again after an idle period", async () => {
  const { monitor, pass } = setUp([20 * MB, 20 * MB, 20 * MB]);
  const end = monitor.wait(file);
  await pass(5 * MB, 4);
  end();
  assert.equal(monitor.isSlow, true);
  await pass(0, 12);
  assert.equal(monitor.isSlow, false);
});
