/**
 * The mount checker in the simulator: the workload on two simulated mounts of one simulated cluster. A seed determines
 * the history. With faults, calls to the cluster fail before or after they take effect, and servers are stopped and
 * killed.
 */

import assert from "node:assert/strict";
import { Random } from "../../base/random.ts";
import type { ThreadInfo } from "../../gateway/fuse/session.ts";
import type { MountAccess } from "../../gateway/fuse/tree.ts";
import { type KernelName, kernels } from "../fuse/kernels.ts";
import { type MountProduct, SimMount } from "../fuse/sim-mount.ts";
import { SimNamespace } from "../fuse/sim-namespace.ts";
import { ManualClock } from "../memory/manual-clock.ts";
import { History } from "./history.ts";
import { findViolation, type Verdict } from "./model.ts";
import { unlessSystemError } from "./recorded-process.ts";
import { type Caller, type OpenFile, SimVfs } from "./sim-vfs.ts";
import type { CallName, MountName, Process, Stage, SystemCalls } from "./stage.ts";
import { Workload } from "./workload.ts";

export type SimulationOptions = {
  readonly seed: number;
  readonly kernel: KernelName;
  readonly hasFaults: boolean;
  readonly programs?: RegExp | undefined;
  /** A copy with a planted bug. */
  readonly product?: MountProduct;
};

type Calls = {
  readonly [Name in CallName]: (
    caller: Caller,
    ...args: Parameters<SystemCalls[Name]>
  ) => Promise<ReturnType<SystemCalls[Name]>>;
};

const stepMs = 10;
/** Steps without any call's beginning or end. They last far longer than any wait that the rules allow. */
const idleStepsMax = 6000;
/** Thread ids are the process's id and the numbers that follow it. */
const threadsMax = 100;
/** FUSE_DIRECT_IO_ALLOW_MMAP. */
const mapDirectHandlesBit = 36;

export function simulateMounts(options: SimulationOptions): Promise<Verdict> {
  return new Simulation(options).run();
}

function processOf(thread: number): number {
  return thread - (thread % threadsMax);
}

/** A cluster whose uploads can be made to wait. */
class SlowNamespace extends SimNamespace {
  uploadsResumed: Promise<void> | undefined;

  override accessFor(survives: () => boolean): MountAccess {
    const access = super.accessFor(survives);
    const write = access.client.write.bind(access.client);
    access.client.write = async (...args) => {
      await this.uploadsResumed;
      return write(...args);
    };
    return access;
  }
}

class Simulation implements Stage {
  readonly #options: SimulationOptions;
  readonly #random: Random;
  readonly #clock = new ManualClock();
  readonly #history = new History();
  readonly #namespace: SlowNamespace;
  readonly #mounts: Readonly<Record<MountName, { readonly mount: SimMount; readonly vfs: SimVfs }>>;
  /** By process. */
  readonly #endings = new Map<number, Partial<ThreadInfo>>();
  #processCount = 0;
  #isDown = false;

  constructor(options: SimulationOptions) {
    this.#options = options;
    this.#random = new Random(options.seed);
    this.#namespace = new SlowNamespace(this.#random, () => {});
    this.#mounts = { A: this.#mount("A"), B: this.#mount("B") };
  }

  async run(): Promise<Verdict> {
    const { hasFaults, programs } = this.#options;
    const history = this.#history;
    const random = this.#random;
    const workload = new Workload({ stage: this, history, random, programs, sizesBytes: [20, 9000], programCount: 12 });
    const check = async (): Promise<void> => {
      this.#namespace.isCalm = !hasFaults;
      await (hasFaults
        ? history.fault("lost requests, lost replies and restarts", () => workload.run())
        : workload.run());
      this.#namespace.isCalm = true;
      await workload.createBesideUpload();
      await workload.readAll();
      await workload.killInOutage();
    };
    const hasEnded = await this.#drive(check());
    const hang = hasEnded ? undefined : `a call or a killed process never ended\n${history.describe(undefined)}`;
    return { violation: findViolation(history) ?? hang, counts: history.counts };
  }

  spawn(name: MountName): Process {
    const { vfs } = this.#mounts[name];
    const id = ++this.#processCount * threadsMax;
    const files = new Map<number, OpenFile>();
    const file = (descriptor: number): OpenFile => files.get(descriptor) ?? assert.fail("it is not open");
    let callCount = 0;
    let lastDescriptor = 2;
    const nextCaller = (): Caller => ({ pid: id + (++callCount % threadsMax), owner: BigInt(id) });
    const calls: Calls = {
      open: async (caller, path, flags) => {
        const opened = await vfs.open(caller, path, flags);
        files.set(++lastDescriptor, opened);
        return lastDescriptor;
      },
      read: (caller, descriptor) => vfs.read(caller, file(descriptor)),
      write: (caller, descriptor, text) => vfs.write(caller, file(descriptor), text),
      fsync: (caller, descriptor) => vfs.fsync(caller, file(descriptor)),
      close: (caller, descriptor) => vfs.close(caller, file(descriptor)).finally(() => files.delete(descriptor)),
      rename: (caller, from, to) => vfs.rename(caller, from, to),
      unlink: (caller, path) => vfs.unlink(caller, path),
      mkdir: (caller, path) => vfs.mkdir(caller, path),
      list: (caller, path) => vfs.list(caller, path),
    };
    return {
      call: (call, ...args) => calls[call](nextCaller(), ...args),
      kill: async (signal) => {
        // The SIGKILL that follows a SIGTERM comes too late to be delivered.
        this.#endings.set(id, { isExiting: true, isDying: signal === "SIGKILL" });
        const caller = nextCaller();
        for (const open of files.values()) await vfs.close(caller, open).catch(unlessSystemError);
      },
    };
  }

  pause(calls: number): Promise<void> {
    return this.#clock.sleep(calls * 5 * stepMs);
  }

  async outage(during: () => Promise<void>): Promise<void> {
    this.#isDown = true;
    await during();
    this.#isDown = false;
  }

  readonly holdUploads = (during: () => Promise<void>): Promise<void> => {
    const { promise, resolve } = Promise.withResolvers<void>();
    this.#namespace.uploadsResumed = promise;
    return during().finally(resolve);
  };

  async readStored(path: string): Promise<string | undefined> {
    return this.#namespace.inodes.get(`/${path}`)?.bytes?.toString();
  }

  readonly appendToStored = async (path: string, text: string): Promise<() => Promise<void>> => {
    const old = this.#namespace.inodes.get(`/${path}`)?.bytes ?? "";
    this.#namespace.put(`/${path}`, Buffer.from(`${old.toString()}${text}`));
    return async () => {};
  };

  #mount(id: MountName): { readonly mount: SimMount; readonly vfs: SimVfs } {
    const { kernel, product } = this.#options;
    const mount = new SimMount({
      ...{ id, product, clock: this.#clock, random: this.#random, namespace: this.#namespace, killChance: 0.002 },
      directWrites: kernels[kernel].flagBits > mapDirectHandlesBit,
      describeThread: (pid) => ({ name: "trainer", isDying: false, ...this.#endings.get(processOf(pid)) }),
      keeper: { processOf: async (pid) => processOf(pid), invalidate: async (node) => vfs.invalidate(node) },
      expire: (parent, name) => vfs.expire(parent, name),
    });
    const vfs = new SimVfs(mount.kernel, this.#clock, kernels[kernel].minor);
    return { mount, vfs };
  }

  /** False if the work hangs. */
  async #drive(work: Promise<void>): Promise<boolean> {
    const random = this.#random;
    const { delayed } = this.#namespace;
    let isDone = false;
    const finish = (): boolean => (isDone = true);
    void work.then(finish, finish);
    for (let idleSteps = 0, seen = 0; !isDone; idleSteps++) {
      if (seen !== this.#history.time) [idleSteps, seen] = [0, this.#history.time];
      if (idleSteps > idleStepsMax) return false;
      for (const { mount, vfs } of Object.values(this.#mounts)) {
        await mount.step();
        if (random.chance(0.02)) vfs.shrink();
        if (!this.#isDown) delayed.splice(random.uint32() % (delayed.length || 1), 1)[0]?.();
      }
      await this.#clock.advance(stepMs);
    }
    await work;
    return true;
  }
}
