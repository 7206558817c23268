/**
 * The pool of I/O threads. The main thread decides what to move; an I/O thread moves it: it receives, decrypts, hashes,
 * writes and sends. All threads are alike and run any `Operation` that `io-thread.ts` lists. Without a thread the same
 * operation runs on the calling thread.
 *
 * A transfer cannot move to a thread that starts later, so `countMin` threads start with the pool and stay. Others start
 * when all are busy, and end with the demand, which returns their memory. If a thread dies, its calls fail with
 * `unavailable` and a new one replaces it.
 */

import { Worker } from "node:worker_threads";
import { type ErrorDocument, errorFromDocument, HeadpondError } from "../base/errors.ts";
import { untilAborted } from "../base/until-aborted.ts";
import { type Logger, silentLogger } from "./logger.ts";
import { testNodeFeatures } from "./system/node-self-test.ts";
import { type SharedMemory, sharedMemories } from "./system/shared-buffers.ts";
import { systemCalls } from "./system/system-calls.ts";

/** Work that can run on any thread. Its input, output, updates and replies must survive a structured clone. */
export type Operation<Input, Output, Update = never, Reply = void> = {
  readonly name: string;
  run(input: Input, call: Call<Update, Reply>): Output | Promise<Output>;
};

/** A running operation's link to its caller. */
export type Call<Update, Reply> = {
  /** The operation must settle soon after this fires. */
  readonly signal: AbortSignal;
  notify(update: Update): void;
  /** Resolves with the result of the caller's `onUpdate`. Rejects when `signal` fires. */
  ask(update: Update, transfer?: readonly ArrayBuffer[]): Promise<Reply>;
};

export type CallOptions<Update, Reply> = {
  readonly signal?: AbortSignal | undefined;
  /** If it throws, the call is aborted with that error. It still gets the notifications that follow an abort. */
  readonly onUpdate?: (update: Update) => Reply | Promise<Reply>;
  /** The call is a mostly idle connection, and does not make its thread busy. */
  readonly isConnection?: boolean;
};

/** A message to a thread. */
export type ThreadOrder =
  | { readonly kind: "run"; readonly id: number; readonly name: string; readonly input: unknown }
  | { readonly kind: "reply"; readonly id: number; readonly requestId: number; readonly reply: unknown }
  | { readonly kind: "abort"; readonly id: number }
  | { readonly kind: "memory"; readonly id: number; readonly memory: SharedMemory }
  /** Abort all calls, and exit when they have settled. */
  | { readonly kind: "stop" };

/** A message from a thread. */
export type ThreadReport =
  | { readonly kind: "ready" }
  | { readonly kind: "update"; readonly id: number; readonly update: unknown; readonly requestId?: number }
  | { readonly kind: "done"; readonly id: number; readonly output: unknown }
  | { readonly kind: "failed"; readonly id: number; readonly error: ErrorDocument; readonly errno: string | undefined };

/** How long a stopping thread may take, for example on a hanging disk, before it is terminated. */
const stopTimeoutMs = 5000;
/** A thread's garbage is small and short-lived. By default V8 would let it take several times this. */
const youngGenerationMb = 6;
/** The period over which the demand for threads is measured. An idle thread ends after one or two. */
const demandPeriodMs = 30_000;
/** This many transfers or connections saturate a thread. */
const saturatedCount = 16;

export class IoThreads {
  /** Runs every operation on the calling thread. */
  static readonly none = new IoThreads(0, silentLogger);
  readonly #logger: Logger;
  readonly #threads: IoThread[] = [];
  /** How long `assign` waits for new threads. */
  readonly #waitMs: number;
  /** Lowered if a thread fails to start. */
  #countMax: number;
  #countMin = 1;
  /** The most threads that were needed at once in this period. */
  #demand = 0;
  #periods: NodeJS.Timeout | undefined;

  private constructor(countMax: number, logger: Logger, waitMs = 1000) {
    this.#waitMs = waitMs;
    this.#countMax = countMax;
    this.#logger = logger;
  }

  /** Resolves when the first thread is ready or has failed. With `countMax` 0, operations run on the calling thread. */
  static async open(options: {
    readonly countMax: number;
    /** Threads that are kept ready. Default: 1. */
    readonly countMin?: number;
    readonly logger: Logger;
    readonly waitMs?: number;
    /** False saves the self-test of Node, which threads that only send do not need. */
    readonly testsNode?: boolean;
  }): Promise<IoThreads> {
    const threads = new IoThreads(options.countMax, options.logger, options.waitMs);
    // Threads inherit the result when they start.
    const { features, failures = [] } = options.testsNode === false ? {} : await testNodeFeatures();
    if (failures.length > 0) {
      const fields = { node: process.version, features, failures };
      options.logger.warn(
        "this Node release failed a self-test: transfers use more CPU time, but stay correct",
        fields,
      );
    }
    // Native code is loaded by one thread at a time.
    if (options.countMax > 0) await systemCalls();
    threads.#countMin = options.countMin ?? 1;
    await threads.#grow()?.started;
    if (options.countMax > 1) threads.#periods = setInterval(() => threads.endSurplus(), demandPeriodMs).unref();
    return threads;
  }

  get countMax(): number {
    return this.#countMax;
  }

  /** Threads that are ready. */
  get count(): number {
    return this.#threads.filter(({ isReady }) => isReady).length;
  }

  /** Running calls, without connections. */
  get activeCalls(): number {
    return this.#threads.reduce((sum, thread) => sum + thread.activeCalls, 0);
  }

  get connectionCount(): number {
    return this.#threads.reduce((sum, thread) => sum + thread.connectionCount, 0);
  }

  /** The thread with the lowest `cost`; among equals, the one that has worked least. Undefined if none is ready. */
  pick(cost: (thread: IoThread) => number = ({ activeCalls }) => activeCalls): IoThread | undefined {
    let best: IoThread | undefined;
    let needed = 1;
    for (const thread of this.#threads) {
      if (!thread.isReady) continue;
      if (!thread.isIdle) needed++;
      if (best === undefined || (cost(thread) - cost(best) || thread.busyMs - best.busyMs) < 0) best = thread;
    }
    this.#demand = Math.max(this.#demand, needed);
    if (best === undefined || cost(best) > 0) this.#grow();
    return best;
  }

  /**
   * Picks the thread for a call or connection, which cannot move later, and calls `begin` in the same tick. While
   * all threads are saturated it waits for new ones, because the burst at the start of a load would otherwise stay on
   * the one thread of an idle worker.
   */
  async assign<T>(
    kind: "activeCalls" | "connectionCount",
    begin: (thread: IoThread | undefined) => Promise<T>,
  ): Promise<T> {
    let timeout: AbortSignal | undefined;
    for (;;) {
      const thread = this.pick((each) => each[kind]);
      const starting = this.#threads.find(({ isStarting }) => isStarting);
      if (starting === undefined || (thread?.[kind] ?? 0) < saturatedCount || timeout?.aborted) return begin(thread);
      await untilAborted(starting.started, (timeout ??= AbortSignal.timeout(this.#waitMs))).catch(() => {});
    }
  }

  /**
   * Retains a thread for long work that cannot move, such as the SHA-256 of a file. Rather than share one with other
   * such work, it waits for a new thread if the pool may still grow.
   */
  async retainOne(): Promise<{ readonly thread: IoThread; readonly release: () => void } | undefined> {
    for (;;) {
      const thread = this.pick(({ retainCount }) => retainCount);
      const starting = this.#threads.find(({ isStarting }) => isStarting);
      if (thread === undefined) return undefined;
      if (thread.retainCount === 0 || starting === undefined) return { thread, release: thread.retain() };
      await starting.started;
    }
  }

  /** Like `IoThread.run`, on the least busy thread or else on this one. */
  run<Input, Output, Update, Reply>(
    operation: Operation<Input, Output, Update, Reply>,
    input: Input,
    options: CallOptions<Update, Reply> = {},
  ): Promise<Output> {
    return this.assign(
      "activeCalls",
      (thread) => thread?.run(operation, input, options) ?? runInline(operation, input, options),
    );
  }

  /**
   * Ends the idle threads beyond the demand since the last call. It uses the pool's demand and not each thread's idle
   * time, because `pick` spreads even a trickle of calls over all threads.
   */
  endSurplus(): void {
    const surplus = this.#threads.length - Math.max(this.#countMin, this.#demand);
    this.#demand = 0;
    this.#growToMin();
    // A thread must not exit while another loads native code.
    if (surplus <= 0 || this.count < this.#threads.length) return;
    for (const thread of this.#threads.filter(({ isIdle }) => isIdle).slice(-surplus)) void thread.stop();
  }

  /** Aborts all calls. */
  async close(): Promise<void> {
    clearInterval(this.#periods);
    this.#countMax = 0;
    await Promise.all(this.#threads.map((thread) => thread.stop()));
  }

  #growToMin(): void {
    if (this.#threads.length < this.#countMin) this.#grow();
  }

  #grow(): IoThread | undefined {
    // One at a time: a thread that is starting will take the next call, and one that is ending must be gone first.
    if (this.#threads.length >= this.#countMax || this.#threads.some(({ isReady }) => !isReady)) return undefined;
    try {
      const thread: IoThread = new IoThread((error, wasReady) => {
        this.#threads.splice(this.#threads.indexOf(thread), 1);
        if (!thread.isStopped) this.#noteFailure(error, wasReady);
      });
      this.#threads.push(thread);
      void thread.started.then(() => this.#growToMin());
      return thread;
    } catch (error) {
      this.#noteFailure(error, false);
      return undefined;
    }
  }

  #noteFailure(error: unknown, wasReady: boolean): void {
    if (this.#countMax === 0) return;
    // The machine may be at its thread limit, so stop trying.
    if (!wasReady) this.#countMax = this.#threads.length;
    this.#logger.error("an I/O thread has failed: other threads take over", { error, threads: this.#countMax });
  }
}

type Pending = {
  readonly options: CallOptions<never, unknown>;
  readonly abort: (reason: unknown) => void;
  readonly settle: (outcome: { readonly output: unknown } | { readonly error: unknown }) => void;
};

/** The main thread's handle of one thread. It keeps the process alive only while it starts or has calls. */
export class IoThread {
  /** Resolves when the thread is ready or has failed. */
  readonly started: Promise<void>;
  isStopped = false;
  connectionCount = 0;
  readonly #worker: Worker;
  readonly #calls = new Map<number, Pending>();
  readonly #exited = Promise.withResolvers<void>();
  #hasStarted = false;
  #retainCount = 0;
  #lastId = 0;
  #memoriesSent = 0;
  #failure: HeadpondError | undefined;

  constructor(onExit: (error: unknown, wasReady: boolean) => void) {
    const started = Promise.withResolvers<void>();
    this.started = started.promise;
    // The entry file has the same extension as this one: .ts, or .js when built.
    const suffix = import.meta.url.slice(import.meta.url.lastIndexOf("."));
    const resourceLimits = { maxYoungGenerationSizeMb: youngGenerationMb };
    this.#worker = new Worker(new URL(`./io-thread${suffix}`, import.meta.url), { name: "io", resourceLimits });
    let cause: unknown;
    this.#worker.on("message", (report: ThreadReport) => {
      if (report.kind !== "ready") return this.#handle(report);
      this.#hasStarted = true;
      this.#updateRef();
      return started.resolve();
    });
    this.#worker.on("error", (error) => (cause = error));
    // Only at "exit" has the thread delivered all its messages and stopped using shared memory.
    this.#worker.on("exit", () => {
      const error = new HeadpondError("unavailable", "the I/O thread has ended", { cause });
      this.#failure ??= error;
      onExit(cause, this.#hasStarted);
      for (const { settle } of [...this.#calls.values()]) settle({ error });
      started.resolve();
      this.#exited.resolve();
    });
  }

  get isReady(): boolean {
    return this.#hasStarted && this.#failure === undefined;
  }

  get isStarting(): boolean {
    return !this.#hasStarted && this.#failure === undefined;
  }

  get retainCount(): number {
    return this.#retainCount;
  }

  /** It has no calls, no accepted connections and no state that a caller needs. */
  get isIdle(): boolean {
    return this.#calls.size + this.#retainCount === 0;
  }

  /** Keeps the thread from ending between calls, until the returned function is called. */
  retain(): () => void {
    this.#retainCount++;
    return () => void this.#retainCount--;
  }

  get activeCalls(): number {
    return this.#calls.size - this.connectionCount;
  }

  /** The time in which its event loop has not been idle. */
  get busyMs(): number {
    return this.#worker.performance.eventLoopUtilization().active;
  }

  /**
   * Settles only when the operation has, also after an abort, so its buffers and descriptors are free then. Rejects
   * with the operation's error, or with the reason of an abort.
   */
  run<Input, Output, Update, Reply>(
    operation: Operation<Input, Output, Update, Reply>,
    input: Input,
    options: CallOptions<Update, Reply> = {},
  ): Promise<Output> {
    return new Promise((resolve, reject) => {
      const { signal, isConnection = false } = options;
      signal?.throwIfAborted();
      if (this.#failure !== undefined) throw this.#failure;
      const id = ++this.#lastId;
      this.#post({ kind: "run", id, name: operation.name, input });
      let aborted: { readonly reason: unknown } | undefined;
      const abort = (reason: unknown): void => {
        if (aborted === undefined) this.#post({ kind: "abort", id });
        aborted ??= { reason };
      };
      const onAbort = (): void => abort(signal?.reason);
      signal?.addEventListener("abort", onAbort, { once: true });
      const settle: Pending["settle"] = (outcome) => {
        signal?.removeEventListener("abort", onAbort);
        this.#calls.delete(id);
        if (isConnection) this.connectionCount--;
        this.#updateRef();
        if ("output" in outcome && aborted === undefined) resolve(outcome.output as Output);
        else reject((aborted?.reason ?? (outcome as { readonly error: unknown }).error) as Error);
      };
      this.#calls.set(id, { options, abort, settle });
      if (isConnection) this.connectionCount++;
      this.#updateRef();
    });
  }

  /** Lets the thread exit by itself: terminating it while native code loads or runs can crash the process. */
  async stop(): Promise<void> {
    this.isStopped = true;
    this.#failure ??= new HeadpondError("cancelled", "the I/O thread is stopping");
    for (const { abort } of this.#calls.values()) abort(this.#failure);
    this.#post({ kind: "stop" });
    await this.started;
    const timer = setTimeout(() => void this.#worker.terminate(), stopTimeoutMs);
    await this.#exited.promise;
    clearTimeout(timer);
  }

  #handle(report: Exclude<ThreadReport, { readonly kind: "ready" }>): void {
    const call = this.#calls.get(report.id);
    if (call === undefined) return;
    if (report.kind === "done") call.settle(report);
    else if (report.kind === "failed") call.settle({ error: errorOf(report) });
    else {
      const { id, update, requestId } = report;
      new Promise((resolve) => resolve(call.options.onUpdate?.(update as never)))
        .then((reply) => requestId !== undefined && this.#post({ kind: "reply", id, requestId, reply }))
        .catch(call.abort);
    }
  }

  #post(order: ThreadOrder): void {
    for (const memory of sharedMemories.slice(this.#memoriesSent)) {
      this.#worker.postMessage({ kind: "memory", id: this.#memoriesSent++, memory } satisfies ThreadOrder);
    }
    this.#worker.postMessage(order);
  }

  #updateRef(): void {
    if (this.#calls.size > 0) this.#worker.ref();
    else this.#worker.unref();
  }
}

/** Runs an operation on the calling thread. Its input need not be cloneable. */
export async function runInline<Input, Output, Update, Reply>(
  operation: Operation<Input, Output, Update, Reply>,
  input: Input,
  { signal: given, onUpdate }: CallOptions<Update, Reply> = {},
): Promise<Output> {
  given?.throwIfAborted();
  const aborter = new AbortController();
  const { signal } = aborter;
  const onAbort = (): void => aborter.abort(given?.reason);
  given?.addEventListener("abort", onAbort, { once: true });
  const deliver = (update: Update): Promise<Reply> => {
    const reply = new Promise<Reply>((resolve) => resolve(onUpdate?.(update) as Reply));
    reply.catch((error: unknown) => aborter.abort(error));
    return reply;
  };
  try {
    const output = await operation.run(input, {
      signal,
      notify: (update) => void deliver(update),
      ask: (update) => untilAborted(deliver(update), signal),
    });
    signal.throwIfAborted();
    return output;
  } catch (error) {
    throw signal.aborted ? signal.reason : error;
  } finally {
    given?.removeEventListener("abort", onAbort);
  }
}

/** A system error keeps its `code`, such as `ENOSPC`. */
function errorOf({ error, errno }: ThreadReport & { readonly kind: "failed" }): Error {
  return errno === undefined ? errorFromDocument(error) : Object.assign(new Error(error.message), { code: errno });
}
