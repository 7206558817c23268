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
import { obstacleOfRelease, type VllmCommand } from "./vllm-command.ts";

export type Timeouts = { readonly drainMs: number; readonly loadMs: number | undefined };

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

  /** Waits for as long as it takes. */
  async untilReady(commit: string, isScored: boolean, signal: AbortSignal): Promise<Started> {
    const { clock } = this.#context;
    for (const beganMs = clock.monotonicMs(); ; await clock.sleep(probeMs, signal)) {
      using probe = timeoutSignal(clock, probeTimeoutMs, { signal });
      const [health] = await Promise.allSettled([this.#api.checkHealth(probe.signal)]);
      if (health.status === "rejected") continue;
      this.#longestStartMs = Math.max(this.#longestStartMs, clock.monotonicMs() - beganMs);
      const obstacles = await this.#obstacles(commit, probe.signal);
      const score = isScored ? await this.#api.score("finiteness", undefined, probe.signal).catch(() => "") : "";
      return typeof score === "string" || isFiniteScore(score) ? obstacles : { ...obstacles, defect: notFinite };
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
        using timeout = timeoutSignal(clock, gateTimeoutMs, { signal });
        const { calls = 0 } = (await this.#api.gate("status", timeout.signal).catch(() => undefined)) ?? {};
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
    using timeout = timeoutSignal(clock, gateTimeoutMs);
    // The server would wait for the requests that the gate holds.
    if (mayKill) await this.#api.gate("stop", timeout.signal).catch(() => {});
    child.kill("SIGTERM");
    const timer = mayKill ? clock.timer(stopMs, () => child.kill("SIGKILL")) : undefined;
    void child.exited.then(() => timer?.clear());
    return true;
  }

  async #obstacles(commit: string, signal: AbortSignal): Promise<Started> {
    const { obstacle, adapterObstacle } = this.#command;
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
      return { obstacle: obstacle ?? obstacleOfRelease(release), adapterObstacle };
    } catch (error) {
      return forAll(`the engine refuses its development routes: ${toHeadpondError(error).message}`);
    }
  }
}
