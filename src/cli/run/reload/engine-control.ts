/** Starts, watches and stops the engine's process, with the deadlines. engine-switch.ts changes its weights. */

import { lstat, rm } from "node:fs/promises";
import { toHeadpondError } from "../../../base/errors.ts";
import { formatDuration } from "../../../base/units.ts";
import { timeoutSignal } from "../../../io/timeout-signal.ts";
import type { Context } from "../../core/context.ts";
import { type EngineChild, type Launch, startChild } from "./engine-child.ts";
import { EngineSwitch, notFinite } from "./engine-switch.ts";
import type { GateSettings } from "./gate.ts";
import type { Started } from "./machine.ts";
import { isFiniteScore } from "./scores.ts";
import { isListening, VllmApi } from "./vllm-api.ts";
import type { VllmCommand } from "./vllm-command.ts";

export type Timeouts = { readonly drainMs: number; readonly loadMs: number | undefined };

type Launched = { readonly suspected: string | undefined; readonly lacksAdapters: boolean };

const loadMsDefault = 10 * 60_000;
const probeMs = 250;
const watchMs = 5000;
const silentMsMax = 40_000;
const gateTimeoutMs = 1000;
const probeTimeoutMs = 30_000;
/** An engine in an unknown state may never react to SIGTERM. */
const stopMs = 30_000;

export class EngineControl {
  readonly switch: EngineSwitch;
  /** Or why it has none. */
  readonly #gate: GateSettings | string;
  readonly #context: Context;
  readonly #command: VllmCommand;
  readonly #timeouts: Timeouts;
  readonly #api: VllmApi;
  #child: EngineChild | undefined;
  #longestStartMs = 0;

  constructor(context: Context, command: VllmCommand, timeouts: Timeouts, gate: GateSettings | string) {
    this.#context = context;
    this.#command = command;
    this.#timeouts = timeouts;
    this.#api = new VllmApi(command, typeof gate === "string" ? "" : gate.secret);
    this.#gate = gate;
    this.switch = new EngineSwitch({
      ...timeouts,
      context,
      isSplit: command.isSplit,
      api: this.#api,
      deadlineMs: () => this.deadlineMs,
    });
  }

  /** For a start or a reload. */
  get deadlineMs(): number {
    return this.#timeouts.loadMs ?? Math.max(loadMsDefault, 1.5 * this.#longestStartMs);
  }

  /** Whether it can start without its adapters, as far as its command shows. */
  get loadsAdapters(): boolean {
    return typeof this.#gate !== "string" && this.#command.adapterObstacle === undefined;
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
    this.#child = startChild(
      typeof this.#gate === "string" ? launch : { ...launch, gate: this.#gate },
      this.#context.clock,
    );
    return this.#child.exited.finally(() => {
      this.#child = undefined;
    });
  }

  /**
   * Waits for as long as it takes. It then opens the gate, unless the weights are defective or adapters are still to be
   * loaded. `suspected`: the defect that samples of the weights have shown, which counts if there is no score.
   */
  async untilReady(commit: string, { suspected, lacksAdapters }: Launched, signal: AbortSignal): Promise<Started> {
    const { clock } = this.#context;
    const isClosed = typeof this.#gate !== "string" && this.#gate.startsClosed === true;
    for (const beganMs = clock.monotonicMs(); ; await clock.sleep(probeMs, signal)) {
      using probe = timeoutSignal(clock, probeTimeoutMs, { signal });
      const [health] = await Promise.allSettled([this.#api.checkHealth(probe.signal)]);
      if (health.status === "rejected") continue;
      this.#longestStartMs = Math.max(this.#longestStartMs, clock.monotonicMs() - beganMs);
      const obstacles = await this.#obstacles(commit, probe.signal);
      // The first request may compile kernels. But without a closed gate, it may wait behind others, or for a pause.
      using scoring = timeoutSignal(clock, Math.max(probeTimeoutMs, isClosed ? this.deadlineMs : 0), { signal });
      const score = await this.#api.score("finiteness", undefined, scoring.signal).catch(() => undefined);
      // It is probably exiting, and must not count as ready.
      if (score === undefined && isClosed) continue;
      const defect = typeof score !== "object" ? suspected : isFiniteScore(score) ? undefined : notFinite;
      if (isClosed && (defect !== undefined || !lacksAdapters))
        await this.#api.gate(defect === undefined ? "open" : "refuse", signal);
      return { ...obstacles, defect, lacksAdapters };
    }
  }

  /**
   * Resolves when the engine hangs. `/health` does not ask its core, but `/is_paused` is answered between two steps,
   * however many requests wait. One step can be long, so a silent engine is first only reported.
   */
  async untilHung(onSilence: (isSilent: boolean) => void, signal: AbortSignal): Promise<string> {
    const { clock } = this.#context;
    const hungMs = Math.max(silentMsMax, this.deadlineMs);
    const within = <T>(work: Promise<T>) => Promise.race([work, clock.sleep(watchMs, signal)]);
    for (;;) {
      await clock.sleep(watchMs, signal);
      const answered = Promise.allSettled([this.#api.isPaused(signal)]);
      let [waitedMs, silentMs, isSilent] = [0, 0, false];
      while ((await within(answered)) === undefined) {
        const { calls = 0 } = (await this.#askGate("status")) ?? {};
        if (calls === 0) silentMs += watchMs;
        waitedMs += watchMs;
        // Another program's call explains a silence, but may itself be waiting for a hung core.
        isSilent = silentMs >= silentMsMax || waitedMs >= hungMs;
        if (isSilent) onSilence(true);
        if (silentMs >= hungMs) return `it has not answered for ${formatDuration(silentMs)} (--reload-timeout)`;
      }
      if (isSilent) onSilence(false);
    }
  }

  /** Returns false if there was no process. Without `mayKill`, the engine takes as long as it needs. */
  async stop(mayKill: boolean): Promise<boolean> {
    const { clock } = this.#context;
    const child = this.#child;
    if (child === undefined) return false;
    // The server would wait for the requests that the gate holds.
    let gate = mayKill ? await this.#askGate("stop") : undefined;
    // A drain does not wait for slow clients, whose answers would end with the process.
    const untilMs = clock.monotonicMs() + this.#timeouts.drainMs;
    while ((gate?.readers ?? 0) > 0 && !this.#context.signal.aborted && clock.monotonicMs() < untilMs) {
      await clock.sleep(probeMs);
      gate = await this.#askGate("status");
    }
    child.kill("SIGTERM");
    const timer = mayKill ? clock.timer(stopMs, () => child.kill("SIGKILL")) : undefined;
    void child.exited.then(() => timer?.clear());
    return true;
  }

  async #askGate(command: "status" | "stop"): ReturnType<VllmApi["gate"]> {
    using timeout = timeoutSignal(this.#context.clock, gateTimeoutMs);
    return await this.#api.gate(command, timeout.signal).catch(() => undefined);
  }

  /** A user's middleware may have credentials of its own. */
  async #adapterObstacle(signal: AbortSignal): Promise<string | undefined> {
    const { adapters, adapterObstacle } = this.#command;
    if (adapterObstacle !== undefined || adapters.length === 0) return adapterObstacle;
    return this.#api.unloadAdapter("headpond-probe", signal).then(
      () => undefined,
      (error: unknown) => `the engine refuses its routes for adapters: ${toHeadpondError(error).message}`,
    );
  }

  async #obstacles(commit: string, signal: AbortSignal): Promise<Started> {
    const { obstacle } = this.#command;
    const forAll = (reason: string): Started => ({ obstacle: reason, adapterObstacle: reason });
    try {
      const api = this.#api;
      const [gate, release] = await Promise.all([
        api.gate("status", signal),
        api.release(signal),
        api.setVersion(commit, signal),
      ]);
      if (gate === undefined)
        return forAll(typeof this.#gate === "string" ? this.#gate : "the engine has not loaded Headpond's middleware");
      return { obstacle, release, adapterObstacle: await this.#adapterObstacle(signal) };
    } catch (error) {
      return forAll(`the engine refuses its development routes: ${toHeadpondError(error).message}`);
    }
  }
}
