/**
 * Runs the protocol code of a writable mount against models of the kernel and the cluster, from a seed. Processes write,
 * truncate, rename and remove, while the cluster fails and lags, and servers are stopped, or killed at any use of the
 * device, the spool, the cluster or their tables. No call may fail, a file is committed only whole, with its mode, and
 * when its writer asks for it, a spool that the cache has linked never changes, and nothing is left at the end.
 */

import assert from "node:assert/strict";
import { Random } from "../../base/random.ts";
import { readFully } from "../../io/disk/disk.ts";
import { ManualClock } from "../memory/manual-clock.ts";
import { opcodes, words } from "./sim-kernel.ts";
import { earlyUploadsMax, SimMount, spoolPath, type WriteFaults } from "./sim-mount.ts";
import { SimNamespace } from "./sim-namespace.ts";
import { SimWriter } from "./sim-writer.ts";

const writerCount = 4;
const filesPerWriter = 6;
const stepsMax = 20_000;

/** Throws if an invariant is violated. Returns how many servers were replaced. */
export function simulateWrites(seed: number, faults: WriteFaults): Promise<number> {
  return new WriteSimulation(seed, faults).run();
}

class WriteSimulation {
  readonly #random: Random;
  readonly #faults: WriteFaults;
  readonly #clock = new ManualClock();
  readonly #mount: SimMount;
  readonly #namespace: SimNamespace;
  readonly #writers: readonly SimWriter[];
  readonly #violations: string[] = [];

  constructor(seed: number, faults: WriteFaults) {
    const random = (this.#random = new Random(seed));
    this.#faults = faults;
    const namespace = (this.#namespace = new SimNamespace(random, (path, { bytes, mode }) => {
      const allowed = this.#writers[Number(path[1])]?.mayCommit;
      if (allowed?.bytes.equals(bytes) !== true || allowed.mode !== mode) this.#violations.push(path);
    }));
    this.#mount = new SimMount({ ...faults, id: "mount", clock: this.#clock, random, namespace, directWrites: true });
    const parts = { kernel: this.#mount.kernel, namespace, random, nextStep: () => this.#clock.sleep(1) };
    this.#writers = Array.from({ length: writerCount }, (_, i) => new SimWriter(parts, `${i}`));
  }

  async run(): Promise<number> {
    await this.#drive(Promise.all(this.#writers.map((writer) => writer.run(filesPerWriter))));
    this.#namespace.isCalm = true;
    await this.#drive(this.#mount.kernel.call(opcodes.getattr, 1, words(0, 0)));
    const { fileSystem, account, earlyUploads } = this.#mount.server ?? assert.fail("no server");
    await this.#drive(fileSystem.drafts.settled());
    assert.deepEqual([...this.#namespace.inodes.keys()], ["/"]);
    assert.deepEqual(
      [
        fileSystem.drafts.counts.handles,
        account.reservedBytes,
        earlyUploads.freeCount,
        await this.#mount.disk.list(spoolPath),
      ],
      [0, 0, earlyUploadsMax, []],
    );
    for (const [path, bytes] of this.#namespace.linked) {
      const cached = Buffer.alloc(bytes.length + 1);
      const count = await readFully(await this.#mount.disk.open(path, "read"), cached, 0);
      assert.ok(cached.subarray(0, count).equals(bytes), "a spool was changed after the cache had linked it");
    }
    // A server that is killed between its bookkeeping and its reply leaves a lookup behind.
    if (this.#faults.killChance === 0) assert.equal(fileSystem.reads.nodes.size, 1);
    return this.#mount.replacedCount;
  }

  async #drive(work: Promise<unknown>): Promise<void> {
    const random = this.#random;
    const { delayed } = this.#namespace;
    let isDone = false;
    const finish = (): boolean => (isDone = true);
    void work.then(finish, finish);
    for (let step = 0; !isDone; step++) {
      assert.ok(step < stepsMax, "a call never got its reply");
      assert.deepEqual(
        this.#violations,
        [],
        "a file was committed in part, without its mode, or when its writer had not asked for it",
      );
      await this.#mount.step();
      delayed.splice(random.uint32() % (delayed.length || 1), 1)[0]?.();
      await this.#clock.advance(10);
    }
    await work;
  }
}
