/**
 * Lets a rename or a removal wait for an upload without the lock of its directory, which the kernel holds for as long as
 * such a request has no reply. The request gets ESTALE. The kernel then releases the lock and restarts the system call,
 * exactly once. It first walks the path again, with no lock, and that thread's next LOOKUP or GETATTR is kept waiting.
 * If the walk asks nothing, or the thread is unknown, the second request waits instead. Pure.
 */

import { untilAborted } from "../../../base/until-aborted.ts";
import type { Clock } from "../../../io/clock.ts";
import type { StateTables, Table } from "../mount-state.ts";
import { FuseError, type Request } from "../protocol.ts";
import type { CallContext } from "../session.ts";

/** The slow part of a call. */
export type Preparation = {
  /** Never rejects. */
  readonly ready: Promise<void>;
  /** The node of the draft that it uploads. */
  readonly draft?: number | undefined;
  /** The kernel will not restart the call. */
  abandon(): void;
};

export type RestartedCallsParts = {
  readonly state: StateTables;
  readonly clock: Clock;
  /** Makes the kernel ask for the node's attributes again. Never rejects. */
  readonly invalidate: (node: number) => Promise<void>;
};

type NameRequest = Request<"rename" | "unlink" | "rmdir">;

/** The `unique` numbers of a call's two requests. A second ESTALE would reach the program, so the next server needs them. */
type Row = { readonly first: string; readonly second?: string; readonly draft: number | undefined };

const restartLimits = {
  /** Maximum remembered calls that have ended, or that the kernel has not restarted. */
  rowsMax: 1024,
  /** A finished preparation waits this long for its call, which may have failed in the kernel. */
  returnMs: 30_000,
} as const;

export class RestartedCalls<Prepared extends Preparation> {
  readonly #parts: RestartedCallsParts;
  /** Oldest first. */
  readonly #rows: Table<string, Row>;
  readonly #active = new Map<string, { readonly request: NameRequest; readonly prepared: Prepared }>();
  /** Ends the wait of a preparation for its call. */
  readonly #timers = new Map<string, { clear(): void }>();

  constructor(parts: RestartedCallsParts) {
    this.#parts = parts;
    this.#rows = parts.state.table("restarted-calls");
  }

  /**
   * Runs `change` at once if `prepare` finds nothing to wait for, and otherwise for the call's second request. After a
   * change of servers, that gets the preparation's `draft` alone.
   */
  async run(
    request: NameRequest,
    prepare: () => Prepared | undefined,
    change: (prepared: Prepared | undefined, draft: number | undefined) => Promise<void>,
  ): Promise<void> {
    const key = keyOf(request);
    const unique = String(request.unique);
    const row = this.#rows.rows.get(key);
    if (row === undefined || row.first === unique || (row.second ?? unique) !== unique) {
      const prepared = prepare();
      // An earlier server may have begun a preparation that has failed its draft.
      if (prepared === undefined && row?.first !== unique) return change(undefined, undefined);
      this.#remember(key, { first: unique, draft: prepared?.draft ?? (row?.first === unique ? row.draft : undefined) });
      if (prepared !== undefined) this.#begin(key, request, prepared);
      // The walk checks the permissions of this directory, even if the path has no other component.
      await this.#parts.invalidate(request.node);
      throw new FuseError("ESTALE");
    }
    this.#rows.set(key, { ...row, second: unique });
    const prepared = this.#take(key);
    try {
      await prepared?.ready;
      await change(prepared, row.draft);
    } finally {
      prepared?.abandon();
    }
  }

  /** Runs a step of a path walk, after the preparation that its thread has begun, if any. */
  afterPreparation<T>(thread: number, call: CallContext, step: () => T | Promise<T>): T | Promise<T> {
    for (const [key, { request, prepared }] of this.#active) {
      if (request.pid !== thread || thread === 0) continue;
      call.joinChange();
      return untilAborted(prepared.ready, call.signal).then(step, (error: unknown) => {
        this.#take(key)?.abandon();
        throw error;
      });
    }
    return step();
  }

  /** Whether a call in this directory is about to walk its path. The kernel must not cache its attributes meanwhile. */
  isExpectedIn(directory: number): boolean {
    return [...this.#active.values()].some(({ request }) => request.node === directory);
  }

  stop(): void {
    for (const key of this.#active.keys()) this.#take(key)?.abandon();
  }

  #begin(key: string, request: NameRequest, prepared: Prepared): void {
    const giveUp = (): void => this.#take(key)?.abandon();
    this.#active.set(key, { request, prepared });
    void prepared.ready.then(() => {
      if (this.#active.get(key)?.prepared === prepared)
        this.#timers.set(key, this.#parts.clock.timer(restartLimits.returnMs, giveUp));
    });
  }

  #take(key: string): Prepared | undefined {
    const active = this.#active.get(key);
    this.#timers.get(key)?.clear();
    this.#timers.delete(key);
    this.#active.delete(key);
    return active?.prepared;
  }

  #remember(key: string, row: Row): void {
    const rows = this.#rows;
    this.#parts.state.atomically(() => {
      rows.delete(key);
      rows.set(key, row);
      if (rows.rows.size - this.#active.size <= restartLimits.rowsMax) return;
      rows.delete([...rows.rows.keys()].find((each) => !this.#active.has(each)) ?? "");
    });
  }
}

function keyOf(request: NameRequest): string {
  const target = request.op === "rename" ? [request.toParent, request.toName] : [];
  return [request.pid, request.op, request.node, request.name, ...target].join("/");
}
