/** The steps of a switch in a running engine, from closing its gate to opening it. A rejection means that it has failed. */

import { HeadpondError, isHeadpondError } from "../../../base/errors.ts";
import { formatDuration } from "../../../base/units.ts";
import { timeoutSignal } from "../../../io/timeout-signal.ts";
import type { Context } from "../../core/context.ts";
import type { HeldVersion } from "./followed-alias.ts";
import type { Event, Refusal } from "./machine.ts";
import { isFiniteScore, isWithinNoise, type Score, type ScoreUse } from "./scores.ts";
import type { VllmApi } from "./vllm-api.ts";

type Parts = {
  readonly context: Context;
  readonly api: VllmApi;
  readonly isSplit: boolean;
  readonly drainMs: number;
  readonly deadlineMs: () => number;
};

type Drain = { readonly isNeeded: () => boolean; readonly onPaused: () => void };

const pollMs = 250;
/** For aborted requests to send their last tokens. */
const abortedMs = 2000;
/** Their differences are the engine's noise. */
const scoresBeforeTest = 3;
export const notFinite = "its output for a test input is not finite, as after diverged training";

export class EngineSwitch {
  /** Whether the drain waits for another program to resume the engine. */
  isPausedByOthers = false;
  readonly #parts: Parts;
  /** Whether the last drain has paused the engine. Any other pause is not ours to end. */
  #hasPaused = false;

  constructor(parts: Parts) {
    this.#parts = parts;
  }

  /** Leaves the engine empty and paused. Returns false instead after a rollback or another program's pause. */
  async drain({ isNeeded, onPaused }: Drain, signal: AbortSignal): Promise<boolean> {
    const { context, api, drainMs, isSplit } = this.#parts;
    const { clock, output } = context;
    const endsWithin = (work: Promise<unknown>, durationMs: number) =>
      Promise.race([work.then(() => true), clock.sleep(durationMs, signal)]);
    // A trainer that has put the engine to sleep may be using its memory.
    const isPaused = () => this.#inTime(signal, (call) => api.isPaused(call));
    this.#hasPaused = false;
    this.isPausedByOthers = false;
    if (await isPaused()) {
      output.note("headpond: another program has paused the engine: waiting until it resumes it");
      this.isPausedByOthers = true;
      onPaused();
      while (await isPaused()) await clock.sleep(pollMs, signal);
      return false;
    }
    const untilMs = clock.monotonicMs() + drainMs;
    // Of several gates, the one that was closed might never be opened.
    const closed = isSplit ? Promise.resolve() : api.gate("close", signal);
    let isClosed = false;
    do {
      isClosed = (await endsWithin(closed, pollMs)) === true;
      if ((await isPaused()) || !isNeeded()) return false;
    } while (!isClosed && clock.monotonicMs() < untilMs);
    this.#hasPaused = true;
    // The gate does not see a response that runs in the background.
    const isDrained =
      isClosed && (await endsWithin(api.pause("wait", signal), Math.max(abortedMs, untilMs - clock.monotonicMs())));
    if (!isDrained)
      output.note(`headpond: aborting the requests that remain after ${formatDuration(drainMs)} (--drain-timeout)`);
    await this.#inTime(signal, async (call) => {
      await api.pause("abort", call);
      if (isClosed) return;
      // Such as a client that does not read, or a WebSocket.
      while (!(await endsWithin(closed, abortedMs))) await api.gate("cut", call);
      await api.pause("abort", call);
    });
    return true;
  }

  /** Reloads the weights that the engine has. Returns why it must not reload any, if that changes its output. */
  test({ held }: HeldVersion, signal: AbortSignal): Promise<string | undefined> {
    const { api } = this.#parts;
    return this.#inTime(signal, async (call) => {
      const before: Score[] = [];
      while (before.length < scoresBeforeTest) {
        const score = await this.#score("comparison", undefined, call);
        if (typeof score === "string") return `a reload cannot be tested, because ${score}`;
        if (!isFiniteScore(score)) throw new HeadpondError("corrupt", notFinite);
        before.push(score);
      }
      await api.reloadWeights(held.model.directory ?? "", call);
      const after = await this.#score("comparison", undefined, call);
      if (typeof after !== "string" && isWithinNoise(before, after)) return undefined;
      return "in a test, reloading the same weights changed the engine's output";
    });
  }

  /** Loads each changed version. An adapter that vLLM refuses is replaced with the previous one again. */
  reload(
    previous: readonly HeldVersion[],
    next: readonly HeldVersion[],
    signal: AbortSignal,
  ): Promise<Event<HeldVersion>> {
    return this.#inTime(signal, async (call) => {
      const refusals: Refusal<HeldVersion>[] = [];
      for (const [index, part] of next.entries()) {
        const before = previous[index] ?? part;
        const reason = before.commit === part.commit ? undefined : await this.#load(part, call);
        if (reason === undefined) continue;
        refusals.push({ index, part, reason });
        if (reason === notFinite)
          return { kind: "failed", reason: "NaN from that test would stay in the engine", refusals };
        const again = await this.#load(before, call);
        if (again !== undefined)
          return { kind: "failed", reason: `it could not return to ${before.label}: ${again}`, refusals };
      }
      return { kind: "done", refusals };
    });
  }

  resume(signal: AbortSignal): Promise<void> {
    const { api } = this.#parts;
    return this.#inTime(signal, async (call) => {
      if (this.#hasPaused) await api.resume(call);
      await api.gate("open", call);
    });
  }

  /** Returns what is wrong with the version. */
  async #load({ alias, held }: HeldVersion, signal: AbortSignal): Promise<string | undefined> {
    const { api } = this.#parts;
    const { adapters } = alias.terms;
    const { directory = "", commit } = held.model;
    try {
      for (const adapter of adapters) await api.replaceAdapter(adapter, directory, signal);
    } catch (error) {
      if (signal.aborted || !isHeadpondError(error)) throw error;
      return `vLLM refuses the adapter: ${error.message}`;
    }
    if (adapters.length === 0) {
      // It would outlast the reload, and be blamed on this version.
      const before = await this.#score("finiteness", undefined, signal);
      if (typeof before !== "string" && !isFiniteScore(before))
        throw new HeadpondError("corrupt", "an earlier request has left NaN in the engine");
      await api.reloadWeights(directory, signal);
    }
    const score = await this.#score("finiteness", adapters[0]?.name, signal);
    if (typeof score !== "string" && !isFiniteScore(score)) return notFinite;
    if (adapters.length > 0) return undefined;
    // It gave one in its test.
    if (typeof score === "string") throw new HeadpondError("unavailable", score);
    await api.setVersion(commit, signal);
    return undefined;
  }

  /** The pause afterwards empties the prefix cache. */
  async #score(use: ScoreUse, adapter: string | undefined, signal: AbortSignal): Promise<Score | string> {
    const { api } = this.#parts;
    await api.resume(signal);
    const score = await api.score(use, adapter, signal);
    await api.pause("abort", signal);
    return score;
  }

  async #inTime<T>(signal: AbortSignal, work: (signal: AbortSignal) => Promise<T>): Promise<T> {
    const deadlineMs = this.#parts.deadlineMs();
    const message = `no response within ${formatDuration(deadlineMs)} (--reload-timeout)`;
    using timeout = timeoutSignal(this.#parts.context.clock, deadlineMs, { signal, message });
    return await work(timeout.signal);
  }
}
