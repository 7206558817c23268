/** The steps of a switch in a running engine, from closing its gate to opening it. A rejection means that it has failed. */

import { HeadpondError, isHeadpondError } from "../../../base/errors.ts";
import { formatDuration } from "../../../base/units.ts";
import { timeoutSignal } from "../../../io/timeout-signal.ts";
import type { Context } from "../../core/context.ts";
import type { HeldVersion } from "./followed-alias.ts";
import type { Event, Load, Refusal } from "./machine.ts";
import { isFiniteScore, isWithinNoise, type Score, type ScoreUse, testScores } from "./scores.ts";
import type { VllmApi } from "./vllm-api.ts";

type Parts = {
  readonly context: Context;
  readonly api: VllmApi;
  readonly isSplit: boolean;
  readonly drainMs: number;
  readonly deadlineMs: () => number;
};

/** `onPaused` follows each change of `isPausedByOthers`. */
type Drain = { readonly isNeeded: () => boolean; readonly onPaused: () => void };

const pollMs = 250;
/** For aborted requests to send their last tokens. */
const abortedMs = 2000;
export const notFinite = "its output for a test input is not finite, as after diverged training";

export class EngineSwitch {
  /** Whether the drain waits for another program to resume the engine. */
  isPausedByOthers = false;
  readonly #parts: Parts;
  /** Whether this switch has paused the engine. Any other pause is not ours to end. */
  #hasPaused = false;

  constructor(parts: Parts) {
    this.#parts = parts;
  }

  /** Leaves the engine empty and paused. Returns false instead after a rollback. */
  async drain(drain: Drain, signal: AbortSignal): Promise<boolean> {
    const { context, api, drainMs } = this.#parts;
    const { clock, output } = context;
    const endsWithin = (work: Promise<unknown>, durationMs: number) =>
      Promise.race([work.then(() => true), clock.sleep(durationMs, signal)]);
    this.#hasPaused = false;
    this.isPausedByOthers = false;
    const untilMs = clock.monotonicMs() + drainMs;
    const closed = this.#gate("close", signal);
    let isClosed = false;
    do {
      isClosed = (await endsWithin(closed, pollMs)) === true;
      if (await this.#isPaused(signal)) return (await this.#outlastPause(drain, signal)) && this.drain(drain, signal);
      if (!drain.isNeeded()) return false;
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
      // Such as a WebSocket that is in use.
      while (!(await endsWithin(closed, abortedMs))) await api.gate("cut", call);
      await api.pause("abort", call);
    });
    return true;
  }

  /**
   * Erases the weights and reloads them. Returns why the engine must not reload any, unless that restores it. Then, as
   * after a rejection, its weights are unknown. Checksums cover the parameters that the score does not use, such as a
   * vision encoder, and the score covers what vLLM derives from them.
   */
  async test({ held }: HeldVersion, signal: AbortSignal): Promise<string | undefined> {
    const { api } = this.#parts;
    const score = () => this.#inTime(signal, (call) => this.#score("comparison", undefined, call));
    const before: Score[] = [];
    while (before.length < testScores.before) {
      const each = await score();
      if (typeof each === "string") return `a reload cannot be tested, because ${each}`;
      if (!isFiniteScore(each)) throw new HeadpondError("corrupt", notFinite);
      before.push(each);
    }
    const erased = await this.#inTime(signal, async (call) => {
      try {
        const checksums = await api.checksums(call);
        await api.eraseWeights(call);
        return checksums;
      } catch (error) {
        return this.#refusalIn(error, call);
      }
    });
    if (typeof erased === "string")
      return `a reload cannot be tested, because the engine cannot erase its weights: ${erased}`;
    await this.#inTime(signal, (call) => api.reloadWeights(held.model.directory ?? "", call));
    const restored = await this.#inTime(signal, (call) => api.checksums(call));
    const lost = Object.keys(erased).find((name) => erased[name] !== restored[name]);
    for (let tries = 0; lost === undefined && tries < testScores.afterMax; tries++) {
      const after = await score();
      if (typeof after === "string" || !isFiniteScore(after)) break;
      if (isWithinNoise(before, after)) return undefined;
    }
    return `in a test, erasing and reloading the same weights changed ${lost ?? "the engine's output"}`;
  }

  /** An adapter that vLLM refuses is replaced with its fallback. `isStart`: a restart would not make it take that. */
  load(loads: readonly Load<HeldVersion>[], isStart: boolean, signal: AbortSignal): Promise<Event<HeldVersion>> {
    // Each score ends with a pause.
    this.#hasPaused = true;
    return this.#inTime(signal, async (call) => {
      const refusals: Refusal<HeldVersion>[] = [];
      for (const { index, choices } of loads) {
        for (const part of choices) {
          const reason = part.defect ?? (await this.#load(part, call));
          if (reason === undefined) break;
          if (part !== choices[0] && !isStart)
            return { kind: "failed", reason: `it could not return to ${part.label}: ${reason}`, refusals };
          refusals.push({ index, part, reason });
          if (reason === notFinite)
            return { kind: "failed", reason: "NaN from that test would stay in the engine", refusals };
        }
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

  /** Holds inference until the pause ends, since a trainer may be using the engine's memory. False after a rollback. */
  async #outlastPause({ isNeeded, onPaused }: Drain, signal: AbortSignal): Promise<boolean> {
    const { clock, output } = this.#parts.context;
    do {
      // Each time, because the command to close may arrive after this one.
      await this.#inTime(signal, (call) => this.#gate("hold", call));
      if (!this.isPausedByOthers) {
        output.note("headpond: another program has paused the engine: waiting until it resumes it");
        this.isPausedByOthers = true;
        onPaused();
      }
      await clock.sleep(pollMs, signal);
    } while (isNeeded() && (await this.#isPaused(signal)));
    this.isPausedByOthers = false;
    onPaused();
    return isNeeded();
  }

  #isPaused(signal: AbortSignal): Promise<boolean | undefined> {
    return this.#inTime(signal, (call) => this.#parts.api.isPaused(call));
  }

  /** Of several gates, the one that was closed might never be opened. */
  async #gate(command: "hold" | "close", signal: AbortSignal): Promise<void> {
    if (!this.#parts.isSplit) await this.#parts.api.gate(command, signal);
  }

  /** Returns what is wrong with the version. */
  async #load({ alias, held }: HeldVersion, signal: AbortSignal): Promise<string | undefined> {
    const { api } = this.#parts;
    const { adapters } = alias.terms;
    const { directory = "", commit } = held.model;
    try {
      for (const adapter of adapters) await api.replaceAdapter(adapter, directory, signal);
    } catch (error) {
      return `vLLM refuses the adapter: ${await this.#refusalIn(error, signal)}`;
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

  /** The message of an error response. Throws for any other error, and if the core has died: then every call is refused. */
  async #refusalIn(error: unknown, signal: AbortSignal): Promise<string> {
    if (signal.aborted || !isHeadpondError(error)) throw error;
    await this.#parts.api.checkHealth(signal);
    return error.message;
  }

  async #inTime<T>(signal: AbortSignal, work: (signal: AbortSignal) => Promise<T>): Promise<T> {
    const deadlineMs = this.#parts.deadlineMs();
    const message = `no response within ${formatDuration(deadlineMs)} (--reload-timeout)`;
    using timeout = timeoutSignal(this.#parts.context.clock, deadlineMs, { signal, message });
    return await work(timeout.signal);
  }
}
