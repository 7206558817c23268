/**
 * Verifies the files of models that are about to be handed out, in the background, and reports the progress. The models
 * of a previous run take turns, so that each is available as early as possible. Any other pass starts at once.
 */

import { toHeadpondError } from "../../base/errors.ts";
import { forEachConcurrently } from "../../base/for-each-concurrently.ts";
import type { BlockIndex } from "../../base/ids.ts";
import { type ExportProblem, verifyingProblem } from "../../base/models/export-problems.ts";
import type { Path } from "../../base/path.ts";
import type { Clock, Timer } from "../../io/clock.ts";
import type { CachedFile } from "../cache/cached-file.ts";

/** The worker's read guard. With `sinceMs`, only checks after that monotonic time count. */
export type ExportGuard = {
  mayExpose(file: CachedFile, sinceMs?: number): boolean;
  verifyWhole(file: CachedFile, signal: AbortSignal, sinceMs?: number): Promise<void>;
};

export type VerificationPassLimits = {
  /** Files of one model that are verified at once. */
  readonly verifiedAtOnce: number;
  /** How long a model of a previous run waits for the one before it, which may be waiting for a repair. */
  readonly turnMs: number;
  /** A pass that takes longer is listed among the worker's problems, with its progress. */
  readonly reportAfterMs: number;
  /** Pause before a failed pass is tried again. */
  readonly retryMs: number;
};

export type PassRequest = {
  readonly root: Path;
  readonly files: readonly CachedFile[];
  readonly sinceMs?: number | undefined;
  readonly mayWait?: boolean;
};

type Pass = PassRequest & { readonly key: string; readonly requestedMs: number; error?: string };

export type VerificationPassDependencies = {
  readonly guard: ExportGuard;
  readonly clock: Clock;
  readonly limits: VerificationPassLimits;
  readonly onEnded: (key: string) => void;
};

export class VerificationPasses {
  readonly #deps: VerificationPassDependencies;
  readonly #passes = new Map<string, Pass>();
  readonly #waiting = new Set<Pass>();
  readonly #running = new Set<Promise<void>>();
  readonly #closing = new AbortController();
  #turn: { readonly pass: Pass; readonly timer: Timer } | undefined;

  constructor(dependencies: VerificationPassDependencies) {
    this.#deps = dependencies;
  }

  /** Does nothing if a pass with this key is running. */
  request(key: string, request: PassRequest): void {
    if (this.#closing.signal.aborted) return;
    const known = this.#passes.get(key);
    if (known !== undefined) {
      if (request.mayWait !== true && this.#waiting.delete(known)) this.#start(known);
      return;
    }
    const pass = { ...request, key, requestedMs: this.#deps.clock.monotonicMs() };
    this.#passes.set(key, pass);
    if (request.mayWait !== true) return this.#start(pass);
    this.#waiting.add(pass);
    if (this.#turn === undefined) this.#nextTurn();
  }

  /** Long and failed passes. A waiting model with suspect files is left out: it is not READY, and a load verifies it. */
  problems(): readonly ExportProblem[] {
    const oldMs = this.#deps.clock.monotonicMs() - this.#deps.limits.reportAfterMs;
    const listed = [...this.#passes.values()].filter(
      (pass) => pass.requestedMs <= oldMs && !(this.#waiting.has(pass) && pass.files.some((file) => file.isSuspect)),
    );
    const current = this.#turn?.pass;
    const behind = current && `, after ${current.root} (${progressOf(current)})`;
    return listed.map((pass) => {
      if (pass.error !== undefined) {
        return {
          code: "export-failed",
          path: pass.root,
          message: `${pass.root}: its files could not be verified: ${pass.error}`,
        };
      }
      return verifyingProblem(pass.root, progressOf(pass), this.#waiting.has(pass) ? behind : "");
    });
  }

  async close(): Promise<void> {
    this.#closing.abort(new Error("the worker is stopping"));
    this.#waiting.clear();
    this.#nextTurn();
    await Promise.all(this.#running);
  }

  #nextTurn(): void {
    const { clock, limits } = this.#deps;
    this.#turn?.timer.clear();
    const [pass] = this.#waiting;
    this.#turn = pass && { pass, timer: clock.timer(limits.turnMs, () => this.#nextTurn()) };
    if (pass !== undefined && this.#waiting.delete(pass)) this.#start(pass);
  }

  #start(pass: Pass): void {
    const work = this.#run(pass).finally(() => this.#running.delete(work));
    this.#running.add(work);
  }

  /** Never rejects. */
  async #run(pass: Pass): Promise<void> {
    const { guard, clock, limits, onEnded } = this.#deps;
    const { signal } = this.#closing;
    await forEachConcurrently(pass.files, limits.verifiedAtOnce, async (file) => {
      if (signal.aborted) return;
      await guard.verifyWhole(file, signal, pass.sinceMs).catch((error: unknown) => {
        if (!file.isGone) pass.error = toHeadpondError(error).message;
      });
    });
    if (this.#turn?.pass === pass) this.#nextTurn();
    if (pass.error !== undefined) await clock.sleep(limits.retryMs, signal).catch(() => {});
    this.#passes.delete(pass.key);
    if (!signal.aborted) onEnded(pass.key);
  }
}

/** Counts blocks, so that the text changes with any progress. */
export function progressOf({ files, sinceMs }: Pick<PassRequest, "files" | "sinceMs">): string {
  let verified = 0;
  let total = 0;
  for (const file of files) {
    total += file.blockCount;
    for (let block = 0 as BlockIndex; block < file.blockCount; block++) if (file.isVerified(block, sinceMs)) verified++;
  }
  return `${verified} of ${total} blocks`;
}
