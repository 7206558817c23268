import assert from "node:assert/strict";
import { test } from "node:test";
import type { FileDescriptor } from "../../base/file.ts";
import type { FileVersionId, InodeId, WorkerId } from "../../base/ids.ts";
import { ManualClock } from "../../testing/memory/manual-clock.ts";
import { TimeSlices } from "../state/time-slices.ts";
import type { MappedVersion } from "../workers/block-map.ts";
import { PinSync } from "./pin-sync.ts";

class Stage {
  readonly clock = new ManualClock();
  readonly pinned = new Set<number>([1]);
  readonly sent: string[] = [];
  checks = 0;
  /** Called while a file is being checked. */
  onCheck: () => void = () => {};
  readonly pins: PinSync;

  constructor() {
    const held = [1, 2, 3].map((inodeId): MappedVersion => {
      return { id: `${inodeId}-1` as FileVersionId, inodeId: inodeId as InodeId, contentVersion: 1, blockCount: 1 };
    });
    this.pins = new PinSync({
      blockMap: { heldBy: () => held },
      files: {
        current: (inodeId) => {
          this.checks++;
          const isPinned = this.pinned.has(inodeId);
          this.onCheck();
          // The third is no file's content any more.
          return inodeId === 3 ? undefined : ({ pinned: isPinned } as FileDescriptor);
        },
      },
      slices: new TimeSlices({ clock: this.clock }),
      orders: {
        pin: (byWorker, pinned) => {
          for (const [worker, versions] of byWorker) this.sent.push(`${worker} ${versions.join()} ${pinned}`);
        },
      },
      clock: this.clock,
    });
  }

  async syncPins(...workers: readonly string[]): Promise<void> {
    const { signal } = new AbortController();
    await Promise.all(workers.map((worker) => this.pins.send(worker as WorkerId, signal)));
  }
}

test("workers that return together get their pins, and each file is checked once for all of them", async () => {
  const stage = new Stage();
  await stage.syncPins("w1", "w2");
  assert.deepEqual(stage.sent, ["w1 1-1 true", "w1 2-1 false", "w2 1-1 true", "w2 2-1 false"]);
  assert.equal(stage.checks, 3);
});

test("a pin that changes while a worker is being synced is not undone by the older state", async () => {
  const stage = new Stage();
  await stage.syncPins("w1");
  stage.sent.length = 0;
  await stage.clock.advance(2000);
  stage.checks = 0;
  stage.onCheck = () => {
    if (stage.checks !== 2) return;
    stage.pinned.delete(1);
    stage.pins.noteChange();
  };
  await stage.syncPins("w1");
  assert.deepEqual(stage.sent, ["w1 1-1,2-1 false"]);
});
