/**
 * What a leader does about the time in which the whole cluster stood still. Its wall clock says that hours have passed since the last command:
 * that was a pause, or the clock is wrong, and nothing irreversible may follow from the difference alone. So the time in which nobody led
 * does not count: every TTL is put off by it and every session is renewed, and only then the cluster's time steps forwards. Stamps
 * are right again at once, and a clock that was wrong has deleted nothing.
 *
 * Request ids cannot be put off: while any is kept, the time goes on without the step, and leans towards the wall clock as always.
 *
 * A leader that knows how time ran, because it has followed or led, steps only when most machines agree that the state's time is behind.
 */

import { isHeadpondError } from "../../base/errors.ts";
import type { SessionId } from "../../base/ids.ts";
import { formatDuration } from "../../base/units.ts";
import type { Clock } from "../../io/clock.ts";
import type { Logger } from "../../io/logger.ts";
import type { CommandResults } from "../../namespace/command.ts";
import type { Namespace } from "../../namespace/namespace.ts";
import { type LeaderClock, pauseMsMin } from "../state/leader-clock.ts";
import type { MachineClocks } from "../state/machine-clocks.ts";
import type { Proposer } from "../state/proposer.ts";
import type { KnownWorkers } from "../workers/known-workers.ts";

/** Commands proposed at a time, and sessions in one of them. */
const commandsAtOnce = 1000;
const sessionsPerCommand = 10_000;

type Propose = Parameters<Parameters<Proposer["alone"]>[0]>[0];

export type PausesDependencies = {
  readonly namespace: Namespace;
  readonly proposer: Pick<Proposer, "alone">;
  readonly leaderClock: LeaderClock;
  readonly clocks: Pick<MachineClocks, "look">;
  /** Their clocks may contradict this machine's: they are waited for. */
  readonly workers: Pick<KnownWorkers, "load" | "missing">;
  readonly clock: Clock;
  readonly logger: Logger;
  /** So long at most. */
  readonly workersWaitMs: number;
};

export class Pauses {
  readonly #deps: PausesDependencies;
  #beganMs = 0;

  constructor(dependencies: PausesDependencies) {
    this.#deps = dependencies;
  }

  /** This master begins to lead, and answers nobody yet. Rejects as the journal. */
  async begin(): Promise<void> {
    this.#beganMs = this.#deps.clock.monotonicMs();
    this.#deps.workers.load();
    await this.look();
  }

  /** To be called about once a second while this master leads. Rejects as the journal. */
  async look(): Promise<void> {
    const { leaderClock, clocks, namespace, logger } = this.#deps;
    const verdict = clocks.look();
    const beforeMs = leaderClock.nowMs();
    const pauseMs = Math.floor(leaderClock.heldBackMs);
    if (pauseMs < pauseMsMin) {
      if (verdict.kind !== "unclear" && !this.#isWaiting()) leaderClock.watched();
      return;
    }
    const isConfirmed = verdict.kind === "others" || (verdict.kind === "own" && verdict.isConfirmed);
    const isBelieved = verdict.kind === "own" && !leaderClock.isWatched && !this.#isWaiting();
    if ((!isConfirmed && !isBelieved) || namespace.counters.requestIds > 0) return;
    await this.#deps.proposer.alone(async (propose) => {
      const putOff = await this.#putOffTtls(propose, pauseMs);
      const timeMs = beforeMs + pauseMs;
      leaderClock.step(timeMs);
      await this.#renewSessions(propose, timeMs);
      logger.warn("the cluster's time steps over a pause: TTLs and sessions go on from here", {
        pause: formatDuration(pauseMs),
        ttls: putOff,
      });
    });
  }

  #isWaiting(): boolean {
    const { clock, workers, workersWaitMs } = this.#deps;
    return workers.missing().length > 0 && clock.monotonicMs() - this.#beganMs < workersWaitMs;
  }

  /** What is over by the old time already stays so. */
  async #putOffTtls(propose: Propose, byMs: number): Promise<number> {
    const { namespace } = this.#deps;
    const timeMs = namespace.nowMs;
    const waiting = namespace.ttls().filter(({ expiresMs }) => expiresMs > timeMs);
    for (let at = 0; at < waiting.length; at += commandsAtOnce) {
      const proposals: Promise<CommandResults["ttl"] | undefined>[] = [];
      for (const { inodeId } of waiting.slice(at, at + commandsAtOnce)) {
        const status = namespace.get(inodeId);
        if (status?.ttl === undefined) continue;
        const { expiresMs, action } = status.ttl;
        const ttlMs = expiresMs - timeMs + byMs;
        proposals.push(propose({ kind: "ttl", path: status.path, ttlMs, action, timeMs }).catch(ignoreRefused));
      }
      await Promise.all(proposals);
    }
    return waiting.length;
  }

  async #renewSessions(propose: Propose, timeMs: number): Promise<void> {
    const ids = this.#deps.namespace.sessions().map(({ id }) => id as SessionId);
    for (let at = 0; at === 0 || at < ids.length; at += sessionsPerCommand) {
      await propose({ kind: "renew-sessions", sessionIds: ids.slice(at, at + sessionsPerCommand), timeMs });
    }
  }
}

/** A TTL that may not be set any more, e.g. above a mount that was made since, deletes nothing either when it is over. */
function ignoreRefused(error: unknown): undefined {
  if (!isHeadpondError(error, "invalid", "read-only", "not-found")) throw error as Error;
}
