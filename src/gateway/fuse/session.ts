/**
 * Serves one FUSE connection: reads requests into shared memory, runs their handlers, and replies. A request stays in
 * its slot until its reply is written, so the next server runs whatever this one leaves unanswered. A request may
 * therefore run twice; the kernel takes the first reply, and the second run is undone. A change cannot be undone, so its
 * reply is stored before it is written: a change runs again only while its caller is still waiting.
 */

import { HeadpondError, toHeadpondError } from "../../base/errors.ts";
import type { FileDescriptor } from "../../base/file.ts";
import { KiB } from "../../base/units.ts";
import type { Clock, Timer } from "../../io/clock.ts";
import type { FuseDevice } from "../../io/fuse/device.ts";
import type { Watch } from "../../io/fuse/linux.ts";
import type { LogFields, Logger } from "../../io/logger.ts";
import type { PendingRead } from "../../io/read-waits.ts";
import { errnoFor, retrying } from "./failures.ts";
import type { FuseMetrics } from "./metrics.ts";
import { type Errno, FuseError, isChange, type Operation, parseRequest, type Request } from "./protocol.ts";
import { emptyReply, seal } from "./replies.ts";
import type { RequestSlots } from "./request-slots.ts";

/** A reply, with what to do once it is written. */
export type Answer = {
  readonly reply: Buffer;
  /** `isDelivered` is false if the kernel had its reply already: then the handler's effects must be undone. */
  readonly after?: (isDelivered: boolean) => void;
};

export type CallContext = {
  /** Fires when the reply is no longer wanted: the caller was interrupted, or the server stops. */
  readonly signal: AbortSignal;
  /** An earlier server has read this request, and may have executed it in part or in full. */
  readonly isReplay: boolean;
  /** The server is stopping, and the next one will run the request again. */
  readonly isStopping: boolean;
  /**
   * Marks the request as a step of a system call that makes a change, so it is aborted only where a change would be.
   */
  joinChange(): void;
  /** Repeats an idempotent step through outages, for the mount's timeout. `needs`: the byte that it reads. */
  retrying<T>(step: () => Promise<T>, needs?: { readonly file: FileDescriptor; readonly position: number }): Promise<T>;
};

type Handled = Exclude<Operation, "init" | "destroy" | "interrupt" | "forget" | "refused">;
type Result = Buffer | Answer;

/** A handler throws a `FuseError` or a `HeadpondError`. */
export type Handlers = {
  readonly [Op in Handled]: (request: Request<Op>, call: CallContext) => Result | Promise<Result>;
};

export type Operations = {
  /** A request without a handler fails with `EROFS`. */
  readonly handlers: Partial<Handlers>;
  forget(node: number, count: number): void;
  /** For messages. */
  pathOf(node: number): string | undefined;
};

export type ThreadInfo = {
  readonly name: string;
  /** The id of its process. */
  readonly process?: number;
  readonly isDying: boolean;
  /** It is closing its files because its process ends. */
  readonly isExiting?: boolean;
  /** A signal such as SIGINT waits for its handler. */
  readonly isAskedToStop?: boolean;
};

export type Problem = {
  readonly timeMs: number;
  readonly operation: string;
  readonly path: string;
  readonly message: string;
};

export type SessionParts = {
  readonly device: FuseDevice;
  readonly slots: RequestSlots;
  readonly operations: Operations;
  readonly clock: Clock;
  readonly logger: Logger;
  readonly metrics: Pick<FuseMetrics, "answered">;
  readonly timeoutMs: number;
  /** Registers a step that may wait for the cluster. Absent outside a worker. */
  readonly beginRead?: () => PendingRead | undefined;
  /** Undefined if the thread is not visible to the keeper. Rejects while there is no keeper. */
  readonly describeThread: (pid: number) => Promise<ThreadInfo | undefined>;
  /** The file system was unmounted, or its connection aborted. */
  readonly onEnded: () => void;
};

export const sessionLimits = {
  /** Requests that are read before other work gets a turn. */
  batchMax: 64,
  /** Larger replies are copied to the kernel by the thread pool. */
  inlineBytesMax: 132 * KiB,
  /** A request that waits longer is logged with its process and file. */
  slowMs: 1000,
  /** Slow requests are logged at most this often. */
  slowLogMs: 10_000,
  /** Interval between checks of waiting requests. */
  checkMs: 250,
  /** How long a process that exits waits for the files that it has not closed. Their uploads then continue without it. */
  exitMs: 10_000,
  /** Errors that `fuse status` shows. */
  problemsMax: 10,
} as const;

/** Outcomes that are part of normal use. */
const ordinary: ReadonlySet<Errno> = new Set([
  ...(["ENOENT", "ENOTDIR", "EISDIR", "EEXIST", "ENOTEMPTY", "EXDEV", "ESTALE", "EINTR"] as const),
  ...(["ENOSYS", "EOPNOTSUPP"] as const),
]);
const stopping = new HeadpondError("cancelled", "the server of the mount is stopping");

class Call implements CallContext {
  readonly request: Request;
  readonly slot: number;
  readonly isReplay: boolean;
  readonly startMs: number;
  interruptedMs: number | undefined;
  /** The failure that the call is waiting out. */
  cause: unknown;
  isLogged = false;
  /** It has no timeout of its own, and its handler ends it. */
  isPartOfChange: boolean;
  readonly #parts: SessionParts;
  #aborter: AbortController | undefined;

  constructor(parts: SessionParts, request: Request, slot: number, isReplay: boolean) {
    this.#parts = parts;
    this.request = request;
    this.slot = slot;
    this.isReplay = isReplay;
    this.isPartOfChange = isChange(request);
    this.startMs = parts.clock.monotonicMs();
  }

  /** Created on demand: it costs more than the rest of a cached read. */
  get signal(): AbortSignal {
    return (this.#aborter ??= new AbortController()).signal;
  }

  get isStopping(): boolean {
    return this.#aborter?.signal.reason === stopping;
  }

  joinChange(): void {
    this.isPartOfChange = true;
  }

  abort(reason: unknown): void {
    (this.#aborter ??= new AbortController()).abort(reason);
  }

  async retrying<T>(step: () => Promise<T>, needs?: Parameters<CallContext["retrying"]>[1]): Promise<T> {
    const { clock, timeoutMs, beginRead } = this.#parts;
    const read = beginRead?.();
    if (read !== undefined) Object.assign(read, needs);
    const onRetry = (error: unknown): void => {
      this.cause = error;
      if (read !== undefined) read.error = error;
    };
    try {
      return await retrying(step, { clock, timeoutMs, signal: this.signal, onRetry });
    } catch (error) {
      onRetry(error);
      // A missing name is a normal result.
      read?.end(needs !== undefined || errnoFor(error) === "EIO");
      throw error;
    } finally {
      read?.end(false);
    }
  }
}

export class Session {
  /** The latest errors, oldest first. */
  readonly problems: Problem[] = [];
  readonly #parts: SessionParts;
  /** Requests without a reply, oldest first. */
  readonly #calls = new Map<bigint, Call>();
  /** Threads that are ending, which close their files one after the other: since when, and when they last waited. */
  readonly #ending = new Map<number, { readonly sinceMs: number; readonly seenMs: number }>();
  /** Handlers and writes that have not settled. */
  #running = 0;
  #onIdle: (() => void) | undefined;
  #watch: Watch | undefined;
  #check: Timer | undefined;
  #slowLoggedMs = Number.NEGATIVE_INFINITY;
  #isStopped = false;

  constructor(parts: SessionParts) {
    this.#parts = parts;
  }

  /** Runs the requests that earlier servers left, in the kernel's order, and then new ones. */
  start(): void {
    const { slots, device } = this.#parts;
    for (const slot of slots.inherited) {
      const kept = slots.keptReply(slot);
      const isReplay = !slots.isUnstarted(slot);
      slots.setUnstarted(slot, false);
      if (kept === undefined) this.#begin(slot, isReplay);
      else {
        device.write(kept);
        slots.release(slot);
      }
    }
    this.#listen();
  }

  get waitingCount(): number {
    return this.#calls.size;
  }

  /** The request that has waited longest, if it is slow. */
  slowest(): Problem | undefined {
    const { clock } = this.#parts;
    const [call] = this.#calls.values();
    const waitedMs = clock.monotonicMs() - (call?.startMs ?? Number.POSITIVE_INFINITY);
    if (call === undefined || waitedMs < sessionLimits.slowMs) return undefined;
    return { ...this.#describe(call, call.cause ?? "waiting for the cluster"), timeMs: clock.wallMs() - waitedMs };
  }

  /** Leaves the unanswered requests to the next server. Resolves when the state and the device are no longer used. */
  async stop(): Promise<void> {
    this.#isStopped = true;
    this.#pause();
    this.#check?.clear();
    for (const call of this.#calls.values()) call.abort(stopping);
    if (this.#running > 0) await new Promise<void>((resolve) => (this.#onIdle = resolve));
  }

  /** Logs an error, and shows it in `fuse status`. */
  report(problem: Omit<Problem, "timeMs">): void {
    const last = this.problems.at(-1);
    if (last?.path === problem.path && last.message === problem.message) this.problems.pop();
    else this.#parts.logger.warn("a call to a FUSE mount failed", logFieldsOf(problem));
    this.problems.push({ ...problem, timeMs: this.#parts.clock.wallMs() });
    if (this.problems.length > sessionLimits.problemsMax) this.problems.shift();
  }

  #listen(): void {
    if (!this.#isStopped) this.#watch ??= this.#parts.device.watch(() => this.#readRequests());
  }

  #pause(): void {
    this.#watch?.close();
    this.#watch = undefined;
  }

  #readRequests(): void {
    const { device, slots } = this.#parts;
    for (let count = 0; count < sessionLimits.batchMax && !this.#isStopped; count++) {
      const slot = slots.receive(device);
      if (slot === "none") return;
      if (slot === "full") return this.#pause();
      if (slot === "ended") {
        this.#pause();
        return this.#parts.onEnded();
      }
      this.#begin(slot, false);
    }
  }

  #begin(slot: number, isReplay: boolean): void {
    const { slots, operations, clock } = this.#parts;
    const request = parseRequest(slots.buffer(slot));
    if (request === undefined || request.op === "forget" || request.op === "interrupt") {
      // Released first: forgetting twice would drop a node that the kernel still uses.
      slots.release(slot);
      if (request?.op === "forget") for (const { node, count } of request.nodes) operations.forget(node, count);
      const interrupted = request?.op === "interrupt" ? this.#calls.get(request.target) : undefined;
      if (interrupted !== undefined) interrupted.interruptedMs ??= clock.monotonicMs();
      return;
    }
    const call = new Call(this.#parts, request, slot, isReplay);
    this.#calls.set(request.unique, call);
    let result: Result | Promise<Result>;
    try {
      result = this.#handle(request, call);
    } catch (error) {
      return this.#fail(call, error);
    }
    if (!(result instanceof Promise)) return this.#answer(call, result);
    this.#check ??= clock.timer(sessionLimits.checkMs, () => this.#checkWaiting());
    if (this.#ending.has(request.pid)) void this.#considerInterrupt(call, call.startMs);
    this.#track(
      result.then(
        (answer) => this.#answer(call, answer),
        (error: unknown) => this.#fail(call, error),
      ),
    );
  }

  #handle(request: Request, call: Call): Result | Promise<Result> {
    if (request.op === "destroy") return emptyReply();
    if (request.op === "refused") throw new FuseError(request.errno);
    const handler = this.#parts.operations.handlers[request.op as Handled];
    if (handler === undefined) throw new FuseError("EROFS");
    return handler(request as never, call);
  }

  #answer(call: Call, result: Result, error?: Errno): void {
    const { reply, after } = result instanceof Uint8Array ? { reply: result, after: undefined } : result;
    const { device, slots, metrics, clock } = this.#parts;
    const { unique, op } = call.request;
    // The call has been abandoned meanwhile.
    if (!this.#calls.delete(unique)) return after?.(false);
    const finish = (isDelivered: boolean): void => {
      slots.release(call.slot);
      after?.(isDelivered);
      metrics.answered(op, clock.monotonicMs() - call.startMs, error);
      this.#listen();
    };
    seal(reply, unique, error);
    if (isChange(call.request)) slots.keepReply(call.slot, reply);
    if (reply.length <= sessionLimits.inlineBytesMax) finish(device.write(reply));
    else this.#track(device.writeAsync(reply).then(finish));
  }

  #fail(call: Call, error: unknown): void {
    // The failure may be an effect of the shutdown, so the next server tries again.
    if (this.#isStopped || !this.#calls.has(call.request.unique)) return;
    const errno = errnoFor(error);
    const isOrdinary = ordinary.has(errno) && (call.request.op !== "read" || errno === "EINTR");
    // Git tries a hard link for every object before it renames it, which would push the real errors out of the list.
    const isProbe = call.request.op === "refused" && errno === "EPERM";
    if (!isOrdinary && !isProbe) this.report(this.#describe(call, error));
    this.#answer(call, emptyReply(), isOrdinary || call.request.op !== "read" ? errno : "EIO");
  }

  #track(work: Promise<void>): void {
    this.#running++;
    void work
      .catch((error: unknown) => this.#parts.logger.error("failed to finish a FUSE request", { error }))
      .then(() => {
        if (--this.#running === 0) this.#onIdle?.();
      });
  }

  #checkWaiting(): void {
    const { clock, timeoutMs } = this.#parts;
    const nowMs = clock.monotonicMs();
    for (const call of this.#calls.values()) {
      if (nowMs - call.startMs >= sessionLimits.slowMs) this.#logSlow(call, nowMs);
      // A change may be an upload that takes longer. Each of its steps has the timeout.
      if (nowMs - call.startMs >= timeoutMs && !call.isPartOfChange) {
        const cause = call.cause === undefined ? "" : `: ${toHeadpondError(call.cause).message}`;
        this.#abandon(
          call,
          new FuseError("EIO", `no reply within the mount's timeout of ${timeoutMs / 1000} s${cause}`),
        );
      } else if (call.interruptedMs !== undefined || call.isReplay || call.request.op === "flush") {
        void this.#considerInterrupt(call, nowMs);
      }
    }
    for (const [pid, { seenMs }] of this.#ending) if (nowMs - seenMs > sessionLimits.exitMs) this.#ending.delete(pid);
    this.#check =
      this.#calls.size + this.#ending.size === 0
        ? undefined
        : clock.timer(sessionLimits.checkMs, () => this.#checkWaiting());
  }

  /**
   * The kernel sends INTERRUPT for every signal, and only once. EINTR would turn a page fault into SIGBUS, and programs do
   * not repeat a close, so reads and changes are abandoned only for a dying thread. Other calls are abandoned if they
   * stay slow and the thread is asked to stop, or its signals are unknown. SA_RESTART does not apply to a reply of EINTR, so
   * a timer or a child's exit must not cause one.
   *
   * The kernel discards every signal to a process that has begun to exit, even SIGKILL, so that wait needs a time limit.
   */
  async #considerInterrupt(call: Call, nowMs: number): Promise<void> {
    const { op, pid } = call.request;
    const isOverdue = nowMs - (call.interruptedMs ?? nowMs) >= sessionLimits.slowMs;
    const thread = await this.#parts.describeThread(pid).catch((): ThreadInfo => ({ name: "", isDying: false }));
    const mayFail = !call.isPartOfChange && (op !== "read" || thread === undefined);
    const sinceMs = this.#ending.get(pid)?.sinceMs ?? call.startMs;
    if (thread?.isDying === true || thread?.isExiting === true) this.#ending.set(pid, { sinceMs, seenMs: nowMs });
    else this.#ending.delete(pid);
    const mustEnd = thread?.isDying === true || (thread?.isExiting === true && nowMs - sinceMs >= sessionLimits.exitMs);
    if (mustEnd || (isOverdue && mayFail && thread?.isAskedToStop !== false))
      this.#abandon(call, new FuseError("EINTR"));
  }

  #abandon(call: Call, error: FuseError): void {
    // The handler of a change may be using the slot, so it ends the call itself.
    if (!call.isPartOfChange) this.#fail(call, error);
    call.abort(error);
  }

  #logSlow(call: Call, nowMs: number): void {
    if (call.isLogged || nowMs - this.#slowLoggedMs < sessionLimits.slowLogMs) return;
    call.isLogged = true;
    this.#slowLoggedMs = nowMs;
    const { pid } = call.request;
    const problem = this.#describe(call, call.cause ?? "waiting for the cluster");
    const fields = { ...logFieldsOf(problem), pid, waiting: this.#calls.size };
    void this.#parts
      .describeThread(pid)
      .catch(() => undefined)
      .then((thread) =>
        this.#parts.logger.warn("a call to a FUSE mount is slow", { ...fields, process: thread?.name }),
      );
  }

  #describe({ request }: Call, error: unknown): Omit<Problem, "timeMs"> {
    const parent = this.#parts.operations.pathOf(request.node) ?? `node ${request.node}`;
    const path = "name" in request ? `${parent.replace(/\/$/, "")}/${request.name}` : parent;
    return { operation: request.op, path, message: toHeadpondError(error).message };
  }
}

/** A log line has a `message` of its own. */
function logFieldsOf({ message, ...rest }: Omit<Problem, "timeMs">): LogFields {
  return { ...rest, cause: message };
}
