/** One worker's view of the claims on a file version; pure. It may lag behind the coordinator. */

import type { WorkerId } from "../../base/ids.ts";
import type { ClaimUpdate } from "./report.ts";
import { claimRoute, type RingPlan } from "./route.ts";

export class ClaimView {
  readonly self: WorkerId;
  /** Undefined until the coordinator's first update. */
  pacer: ClaimUpdate["pacer"];
  hasHeadStart = false;
  readonly #claimants = new Map<number, WorkerId>();
  /** Claimed blocks in claim order, which is the order in which to fetch them. */
  readonly #order: number[] = [];
  readonly #ordered = new Set<number>();
  readonly #own = new Set<number>();
  /** Those of them that it has chosen by itself, and that the coordinator has not confirmed yet. */
  readonly #taken = new Set<number>();
  #waits: ReadonlySet<number> = new Set();
  #plan: RingPlan = { ring: [], rings: 1 };
  #outside: readonly WorkerId[] = [];
  #participants: readonly WorkerId[] | undefined;
  #runBlocks = 1;
  #isSettled = false;
  #version = 0;
  #claimsVersion = 0;
  #table: string | undefined;

  constructor(self: WorkerId) {
    this.self = self;
  }

  get table(): string | undefined {
    return this.#table;
  }

  get claimsVersion(): number {
    return this.#claimsVersion;
  }

  /** Another object whenever it has changed. */
  get plan(): RingPlan {
    return this.#plan;
  }

  /** The rings are complete: the coordinator has said so, or has sent claims. */
  get isPlaced(): boolean {
    return this.#claimsVersion > 0 || this.#isSettled;
  }

  /** Blocks that any participant has or has claimed, oldest claim first. */
  get claimed(): readonly number[] {
    return this.#order;
  }

  /** All unfinished participants, and some finished ones. */
  get participants(): readonly WorkerId[] {
    return (this.#participants ??= [...this.#plan.ring, ...(this.#plan.feeders ?? []), ...this.#outside]);
  }

  /** Unfinished participants that are in no ring. */
  get outside(): readonly WorkerId[] {
    return this.#outside;
  }

  get taken(): Iterable<number> {
    return this.#taken;
  }

  claimant(block: number): WorkerId | undefined {
    return this.#claimants.get(block);
  }

  /** This worker's claimed blocks that have not arrived. Blocks for which `isHeld` is true are dropped from now on. */
  own(isHeld: (block: number) => boolean): Iterable<number> {
    for (const block of this.#own) if (isHeld(block)) this.#own.delete(block);
    return this.#own;
  }

  /** Whether the next block belongs to the same run of this worker, and has not arrived yet. */
  continuesRun(block: number): boolean {
    return this.#runBlocks > 1 && this.#own.has(block + 1);
  }

  /** Groups consecutive blocks of one claimant, up to the length of the newest claims, or `lengthMin` if that is more. */
  *runs(blocks: Iterable<number>, lengthMin = 1): Generator<readonly number[]> {
    let run: number[] = [];
    for (const block of blocks) {
      const last = run.at(-1);
      const continuesRun = last === undefined || (block === last + 1 && this.claimant(block) === this.claimant(last));
      if (!continuesRun || run.length >= Math.max(lengthMin, this.#runBlocks)) {
        yield run;
        run = [];
      }
      run.push(block);
    }
    if (run.length > 0) yield run;
  }

  /** The claim is this worker's, and no other worker still reads the block. */
  mayRead(block: number): boolean {
    return this.#claimants.get(block) === this.self && !this.#waits.has(block);
  }

  /** Applies an update from `table`. An update from a new table replaces everything that a coordinator has said. */
  learn(table: string, update: ClaimUpdate): void {
    if (this.#table !== table) {
      this.#table = table;
      this.#claimsVersion = 0;
      this.#version = 0;
      this.#claimants.clear();
      this.#own.clear();
      for (const block of [...this.#taken]) this.take(block);
    }
    // Responses may arrive out of order.
    if (update.version < this.#version) return;
    this.#version = update.version;
    this.#claimsVersion = update.claimsVersion;
    this.#waits = new Set(update.waits);
    if (update.plan !== this.#plan) this.#participants = undefined;
    this.#outside = update.outside;
    this.#runBlocks = update.runBlocks;
    this.pacer = update.pacer;
    this.hasHeadStart = update.hasHeadStart === true;
    this.#isSettled = update.isSettled === true || update.isAlone === true;
    if (!isSame(update.plan, this.#plan)) this.#plan = update.plan;
    for (const [first, count, claimant] of update.claims) {
      for (let block = first; block < first + count; block++) this.#set(block, claimant);
    }
  }

  /** Makes a block without a claimant this worker's. Only for a worker that is alone in the table. */
  take(block: number): void {
    if (this.#claimants.has(block)) return;
    this.#set(block, this.self);
    this.#taken.add(block);
  }

  /** Records a claimant that a neighbour has named, which may be newer than this view. */
  receiveClaim(block: number, claimant: WorkerId): void {
    if (!this.#claimants.has(block) && claimant !== this.self) this.#set(block, claimant);
  }

  /** This worker's claim failed; the coordinator will name the next claimant. */
  forget(block: number): void {
    this.#claimants.delete(block);
    this.#own.delete(block);
    this.#taken.delete(block);
  }

  /** The peers to ask for a block, in order. Empty if the claim is this worker's; undefined if no claim is known. */
  route(block: number): readonly WorkerId[] | undefined {
    const claimant = this.#claimants.get(block);
    return claimant === undefined ? undefined : claimRoute(this.#plan, this.self, claimant, block);
  }

  #set(block: number, claimant: WorkerId): void {
    if (!this.#ordered.has(block)) {
      this.#ordered.add(block);
      this.#order.push(block);
    }
    this.#claimants.set(block, claimant);
    this.#taken.delete(block);
    if (claimant === this.self) this.#own.add(block);
    else this.#own.delete(block);
  }
}

function isSame(a: RingPlan, b: RingPlan): boolean {
  return (
    a === b ||
    (a.rings === b.rings && areSame(a.ring, b.ring) && areSame(a.feeders, b.feeders) && areSame(a.tail, b.tail))
  );
}

function areSame(a: readonly WorkerId[] = [], b: readonly WorkerId[] = []): boolean {
  return a.length === b.length && a.every((worker, i) => worker === b[i]);
}
