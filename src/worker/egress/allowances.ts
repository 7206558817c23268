/**
 * Enforces hard egress budgets on this worker. Every cross-region read first calls `enter`, which waits briefly for an
 * allowance from the masters or rejects because the budget is spent. Bytes are deducted as they move, so no allowance
 * is used twice, whatever fails.
 */

import {
  amountOf,
  type BudgetAllowance,
  type BudgetDemand,
  countsFor,
  type EgressBudget,
} from "../../base/egress/budget.ts";
import type { EgressWay } from "../../base/egress/egress.ts";
import { type PriceLocation, type PriceView, regionOf } from "../../base/egress/prices.ts";
import { HeadpondError } from "../../base/errors.ts";
import type { FileDescriptor } from "../../base/file.ts";
import { untilAborted } from "../../base/until-aborted.ts";
import { type Priority, readerPriority } from "../../base/urgency.ts";
import type { Clock } from "../../io/clock.ts";
import { timeoutSignal } from "../../io/timeout-signal.ts";

type CountedFile = Pick<FileDescriptor, "mountId" | "path">;

export type AllowanceLimits = {
  /** How long a read waits for an allowance. */
  readonly waitMsMax: number;
  /** An allowance that is unused for this long is returned. */
  readonly idleMs: number;
  /** How long a refusal is cached before the masters are asked again. */
  readonly refusedMs: number;
  /** Request this multiple of the immediate need, so that reads rarely wait. */
  readonly aheadFactor: number;
};

export const allowanceLimits: AllowanceLimits = {
  waitMsMax: 10_000,
  idleMs: 30_000,
  refusedMs: 3000,
  aheadFactor: 8,
};

export type AllowancesDependencies = {
  readonly clock: Clock;
  readonly prices: PriceView;
  readonly self: PriceLocation;
  readonly mountPath: (id: CountedFile["mountId"]) => string;
  readonly limits: AllowanceLimits;
  /** Called when the masters should be asked soon. */
  readonly onDemand: () => void;
};

/** A running read, with the unused part of its reservation. */
type Read = { left: number };

type Account = {
  readonly budget: EgressBudget;
  /** The allowance granted to this worker, less what has moved since. */
  left: number;
  /** Expiry of the allowance, in cluster time. */
  untilMs: number;
  /** The part of `left` that running reads have reserved. */
  reserved: number;
  readonly reads: Map<object, Read>;
  /** The allowance is no longer needed, and the masters have not been notified yet. */
  isGivenBack: boolean;
  /** Moved since the close of the report that the masters' figures are based on. */
  movedSince: number;
  /** The smallest amount that a read waits for; 0 if none waits. */
  least: number;
  usedMs: number;
  refusal: { readonly message: string; readonly atMs: number } | undefined;
};

/** The accounts that a transfer is charged to. */
type Found = {
  readonly all: readonly Account[];
  readonly from: PriceLocation;
  readonly to: PriceLocation;
  readonly accounts: readonly Account[];
};

type Transfer = { readonly from: PriceLocation; readonly to: PriceLocation; readonly way: EgressWay };

export type Entry = {
  readonly file: CountedFile;
  readonly from: PriceLocation;
  /** Default: this worker's region. */
  readonly to?: PriceLocation;
  readonly bytes: number;
  /** Identifies the read in `moved`. */
  readonly read: object;
  readonly priority: () => Priority;
  readonly signal: AbortSignal;
};

/** Whether a read failed because its budget is spent. It can succeed in a later period. */
export function isOverBudget(error: HeadpondError): boolean {
  return error.details?.["budget"] !== undefined;
}

const nothing = (): void => {};

export class Allowances {
  readonly #deps: AllowancesDependencies;
  #accounts: readonly Account[] = [];
  readonly #last = new WeakMap<CountedFile, Found>();
  #aheadMs = 0;
  #update = Promise.withResolvers<void>();

  constructor(dependencies: AllowancesDependencies) {
    this.#deps = dependencies;
  }

  /** Replaces all hard budgets. */
  setBudgets(budgets: readonly EgressBudget[]): void {
    const known = new Map(this.#accounts.map((account) => [JSON.stringify(account.budget), account]));
    this.#accounts = budgets.map((budget) => known.get(JSON.stringify(budget)) ?? newAccount(budget));
    this.#wake();
  }

  learnTime(clusterMs: number): void {
    this.#aheadMs = clusterMs - this.#deps.clock.wallMs();
  }

  /** Whether reading the file from that location is charged to a hard budget. */
  concerns(file: CountedFile, from: PriceLocation, to = this.#deps.self): boolean {
    return this.#accounts.length > 0 && this.#of(file, from, to).length > 0;
  }

  /**
   * Resolves with a function to call when the read ends, however it ends; undefined if no budget applies. Rejects with
   * `denied` and `details.budget` if a budget is spent or no master grants an allowance.
   */
  enter(entry: Entry): Promise<() => void> | undefined {
    return this.concerns(entry.file, entry.from, entry.to) ? this.#enter(entry) : undefined;
  }

  /** Charges transferred bytes; `read` identifies a read that has entered. */
  moved(file: CountedFile, { from, to, way }: Transfer, bytes: number, read?: object): void {
    if (this.#accounts.length === 0) return;
    for (const account of this.#of(file, from, to)) {
      const amount = charge(account, bytes, this.#deps.prices.current.dollarsPerGb(from, to, way));
      account.left -= amount;
      if (read !== undefined) useReserved(account, read, amount);
      account.movedSince += amount;
      account.usedMs = this.#deps.clock.monotonicMs();
    }
  }

  /** Allowances granted from now on cover what moves after the report. */
  noteReportClosed(): void {
    for (const account of this.#accounts) account.movedSince = 0;
  }

  /** The allowances to request from the masters. Unused ones are returned. */
  releaseIdleAndDemand(): BudgetDemand[] {
    const { clock, limits } = this.#deps;
    return this.#accounts.flatMap((account) => {
      const { least, left, reserved, reads, isGivenBack, usedMs, budget } = account;
      if (least > 0) {
        const all = Math.ceil(reserved + least);
        return [
          {
            budget: budget.name,
            least: all,
            wanted: Math.ceil(Math.max(all, limits.aheadFactor * least, 2 * account.movedSince)),
          },
        ];
      }
      const isIdle = left > 0 && reads.size === 0 && clock.monotonicMs() - usedMs >= limits.idleMs;
      if (!isIdle && !isGivenBack) return [];
      account.left = 0;
      account.isGivenBack = true;
      return [{ budget: budget.name, least: 0, wanted: 0 }];
    });
  }

  /** Whether `demands` has anything to send. */
  get isDue(): boolean {
    const idleSinceMs = this.#deps.clock.monotonicMs() - this.#deps.limits.idleMs;
    return this.#accounts.some(
      ({ least, left, reads, isGivenBack, usedMs }) =>
        least > 0 || isGivenBack || (left > 0 && reads.size === 0 && usedMs < idleSinceMs),
    );
  }

  /** Applies the response to `demands`. */
  allowed(allowances: readonly BudgetAllowance[]): void {
    const atMs = this.#deps.clock.monotonicMs();
    for (const account of this.#accounts) account.isGivenBack = false;
    for (const { budget, amount, untilMs, refusal } of allowances) {
      const account = this.#accounts.find(({ budget: { name } }) => name === budget);
      if (account === undefined) continue;
      account.left = amount - account.movedSince;
      account.untilMs = untilMs;
      account.refusal = refusal === undefined ? undefined : { message: refusal, atMs };
    }
    this.#wake();
  }

  async #enter({ file, from, to = this.#deps.self, bytes, read, priority, signal }: Entry): Promise<() => void> {
    const { clock, limits, onDemand } = this.#deps;
    const deadlineMs = clock.monotonicMs() + limits.waitMsMax;
    for (;;) {
      const accounts = this.#of(file, from, to);
      const nowMs = clock.monotonicMs();
      const short = accounts.filter((account) => this.#freeOf(account) < this.#amount(account, from, to, bytes));
      const mayOverdraw = priority() === readerPriority && short.every(({ budget }) => budget.readers === "continue");
      if (short.length === 0 || mayOverdraw) return this.#reserve(accounts, read, from, to, bytes);
      for (const { budget, refusal } of short) {
        if (refusal !== undefined && nowMs - refusal.atMs < limits.refusedMs)
          throw overBudget(budget.name, refusal.message);
      }
      if (nowMs >= deadlineMs) {
        const { name } = (short[0] as Account).budget;
        throw overBudget(
          name,
          `budget ${name}: no master has granted this worker an allowance: check that the cluster has a leader`,
        );
      }
      for (const account of short) account.least = Math.max(account.least, this.#amount(account, from, to, bytes));
      onDemand();
      using deadline = timeoutSignal(clock, deadlineMs - nowMs, { signal });
      await untilAborted(this.#update.promise, deadline.signal).catch(nothing);
      signal.throwIfAborted();
    }
  }

  #reserve(
    accounts: readonly Account[],
    key: object,
    from: PriceLocation,
    to: PriceLocation,
    bytes: number,
  ): () => void {
    const reads = accounts.map((account) => {
      const read: Read = { left: this.#amount(account, from, to, bytes) };
      account.reads.set(key, read);
      account.reserved += read.left;
      account.usedMs = this.#deps.clock.monotonicMs();
      return { account, read };
    });
    return () => {
      for (const { account, read } of reads) {
        if (account.reads.get(key) === read) account.reads.delete(key);
        account.reserved = account.reads.size === 0 ? 0 : account.reserved - read.left;
        read.left = 0;
      }
    };
  }

  #freeOf({ left, reserved, untilMs }: Account): number {
    return this.#deps.clock.wallMs() + this.#aheadMs < untilMs ? left - reserved : 0;
  }

  /** Called for every chunk. */
  #of(file: CountedFile, from: PriceLocation, to: PriceLocation): readonly Account[] {
    const last = this.#last.get(file);
    if (last?.all === this.#accounts && last.from === from && last.to === to) return last.accounts;
    const accounts = this.#find(file, from, to);
    this.#last.set(file, { all: this.#accounts, from, to, accounts });
    return accounts;
  }

  #find({ mountId, path }: CountedFile, from: PriceLocation, to: PriceLocation): readonly Account[] {
    const directory = path.slice(0, Math.max(1, path.lastIndexOf("/")));
    const moved = { directory, mount: this.#deps.mountPath(mountId), from: regionOf(from), to };
    return this.#accounts.filter(({ budget }) => countsFor(budget, moved));
  }

  /** The most that a read can cost, whether `from` is a store or a worker. */
  #amount(account: Account, from: PriceLocation, to: PriceLocation, bytes: number): number {
    const { prices } = this.#deps;
    const store = prices.current.dollarsPerGb(from, to, "store");
    const peer = prices.current.dollarsPerGb(from, to, "region");
    return charge(account, bytes, Math.max(store, peer));
  }

  #wake(): void {
    for (const account of this.#accounts) account.least = 0;
    this.#update.resolve();
    this.#update = Promise.withResolvers();
  }
}

function newAccount(budget: EgressBudget): Account {
  const none = { left: 0, untilMs: 0, reserved: 0, movedSince: 0, least: 0, usedMs: 0 };
  return { budget, ...none, reads: new Map(), isGivenBack: false, refusal: undefined };
}

function useReserved(account: Account, key: object, amount: number): void {
  const read = account.reads.get(key);
  if (read === undefined) return;
  const used = Math.min(amount, read.left);
  read.left -= used;
  account.reserved -= used;
}

function overBudget(budget: string, message: string): HeadpondError {
  return new HeadpondError("denied", message, { details: { budget } });
}

function charge({ budget }: Account, bytes: number, dollarsPerGb: number): number {
  return amountOf(budget, { bytes, microDollars: (bytes / 1000) * dollarsPerGb });
}
