/** The work of each phase on the engine's process and its API, with the deadlines. A rejection means that it has failed. */

import { lstat, rm } from "node:fs/promises";
import { toHeadpondError } from "../../../base/errors.ts";
import { formatDuration } from "../../../base/units.ts";
import { timeoutSignal } from "../../../io/timeout-signal.ts";
import type { Context } from "../../core/context.ts";
import { type EngineChild, type Launch, startChild } from "./engine-child.ts";
import type { HeldVersion } from "./followed-alias.ts";
import { isListening, VllmApi } from "./vllm-api.ts";
import type { VllmCommand } from "./vllm-command.ts";

export type Timeouts = { readonly drainMs: number; readonly loadMs: number | undefined };

const loadMsDefault = 10 * 60_000;
const probeMs = 250;
const probeTimeoutMs = 30_000;
/** An engine in an unknown state may never react to SIGTERM. */
const stopMs = 30_000;

export class EngineControl {
  /** Whether the drain waits for another program to resume the engine. */
  isPausedByOthers = false;
  readonly #context: Context;
  readonly #command: VllmCommand;
  readonly #timeouts: Timeouts;
  readonly #api: VllmApi;
  #child: EngineChild | undefined;
  #longestStartMs = 0;

  constructor(context: Context, command: VllmCommand, timeouts: Timeouts) {
    this.#context = context;
    this.#command = command;
    this.#timeouts = timeouts;
    this.#api = new VllmApi(command);
  }

  /** For a start or a reload. */
  get deadlineMs(): number {
    return this.#timeouts.loadMs ?? Math.max(loadMsDefault, 1.5 * this.#longestStartMs);
  }

  /** Another server at the address would be taken for the engine. vLLM also leaves its socket's file behind. */
  async untilAddressIsFree(signal: AbortSignal): Promise<void> {
    const { address } = this.#command;
    for (let probes = 0; await isListening(address); probes++) {
      if (probes === 0)
        this.#context.output.note("headpond: waiting for another program to leave the engine's address");
      await this.#context.clock.sleep(probeMs, signal);
    }
    if ("socketPath" in address && (await lstat(address.socketPath).catch(() => undefined))?.isSocket() === true)
      await rm(address.socketPath).catch(() => {});
  }

  launch(launch: Launch): EngineChild["exited"] {
    this.#child = startChild(launch, this.#context.clock);
    return this.#child.exited.finally(() => {
      this.#child = undefined;
    });
  }

  /** Waits for as long as it takes. Returns why the engine cannot reload, if it cannot. */
  async untilReady(commit: string, signal: AbortSignal): Promise<string | undefined> {
    const { clock } = this.#context;
    for (const beganMs = clock.monotonicMs(); ; await clock.sleep(probeMs, signal)) {
      using probe = timeoutSignal(clock, probeTimeoutMs, { signal });
      const [health] = await Promise.allSettled([this.#api.checkHealth(probe.signal)]);
      if (health.status === "rejected") continue;
      this.#longestStartMs = Math.max(this.#longestStartMs, clock.monotonicMs() - beganMs);
      return await this.#api.setVersion(commit, probe.signal).then(
        () => this.#command.obstacle,
        (error: unknown) => `the engine refuses its development routes: ${toHeadpondError(error).message}`,
      );
    }
  }

  async drain(signal: AbortSignal): Promise<void> {
    const { clock, output } = this.#context;
    const { drainMs } = this.#timeouts;
    // A trainer that has put the engine to sleep may be using its memory.
    for (this.isPausedByOthers = false; await this.#inTime(signal, (call) => this.#api.isPaused(call)); ) {
      if (!this.isPausedByOthers)
        output.note("headpond: another program has paused the engine: waiting until it resumes it");
      this.isPausedByOthers = true;
      await clock.sleep(probeMs, signal);
    }
    this.isPausedByOthers = false;
    const drained = this.#api.pause("wait", signal);
    if (await Promise.race([drained.then(() => true), clock.sleep(drainMs, signal)])) return;
    output.note(`headpond: aborting the requests that remain after ${formatDuration(drainMs)} (--drain-timeout)`);
    await this.#inTime(signal, (call) => this.#api.pause("abort", call));
  }

  reload(changed: readonly HeldVersion[], signal: AbortSignal): Promise<void> {
    return this.#inTime(signal, async (call) => {
      for (const { alias, held } of changed) {
        const { directory = "", commit } = held.model;
        for (const adapter of alias.terms.adapters) await this.#api.replaceAdapter(adapter, directory, call);
        if (alias.terms.adapters.length > 0) continue;
        await this.#api.reloadWeights(directory, call);
        await this.#api.setVersion(commit, call);
      }
    });
  }

  resume(signal: AbortSignal): Promise<void> {
    return this.#inTime(signal, (call) => this.#api.resume(call));
  }

  /** Returns false if there was no process. Without `mayKill`, the engine takes as long as it needs. */
  stop(mayKill: boolean): boolean {
    const child = this.#child;
    if (child === undefined) return false;
    child.kill("SIGTERM");
    const timer = mayKill ? this.#context.clock.timer(stopMs, () => child.kill("SIGKILL")) : undefined;
    void child.exited.then(() => timer?.clear());
    return true;
  }

  async #inTime<T>(signal: AbortSignal, work: (signal: AbortSignal) => Promise<T>): Promise<T> {
    const message = `no response within ${formatDuration(this.deadlineMs)} (--reload-timeout)`;
    using timeout = timeoutSignal(this.#context.clock, this.deadlineMs, { signal, message });
    return await work(timeout.signal);
  }
}
