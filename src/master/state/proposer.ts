/**
 * How the master changes the state: a command with the leader's time on it, made durable and applied by the journal. What
 * was applied and failed comes back as the error that it carries; what the journal could not do, as the journal's error. What not
 * all masters understand is refused as `unsupported` (feature-levels.ts).
 *
 * `alone` lets nobody else propose for a moment: for changes that must not be mixed with others.
 */

import { errorFromDocument } from "../../base/errors.ts";
import type { Journal } from "../../journal/journal.ts";
import type { Command, CommandResult, CommandResults } from "../../namespace/command.ts";
import { encodeCommand } from "../../namespace/command-codec.ts";
import type { FeatureLevels } from "./feature-levels.ts";
import type { LeaderClock } from "./leader-clock.ts";

export class Proposer {
  readonly #journal: Journal<CommandResult>;
  readonly #clock: LeaderClock;
  readonly #features: Pick<FeatureLevels, "check" | "allow">;
  /** While somebody proposes alone: what all others wait for. */
  #turn: Promise<void> | undefined;

  constructor(dependencies: {
    readonly journal: Journal<CommandResult>;
    readonly clock: LeaderClock;
    readonly features: Pick<FeatureLevels, "check" | "allow">;
  }) {
    this.#journal = dependencies.journal;
    this.#clock = dependencies.clock;
    this.#features = dependencies.features;
  }

  /** The time to stamp a command with. */
  nowMs(): number {
    return this.#clock.nowMs();
  }

  /** How long ago a stamp of the state may have been, at most. */
  ageMs(stampMs: number): number {
    return this.#clock.ageMs(stampMs);
  }

  /** How long this master has seen the cluster's time run steadily: nothing ends by its age alone that it has not seen grow old. */
  get steadyMs(): number {
    return this.#clock.steadyMs;
  }

  propose<C extends Command>(command: C): Promise<CommandResults[C["kind"]]> {
    return this.#turn === undefined ? this.#propose(command) : this.#turn.then(() => this.propose(command));
  }

  /** Runs `work` behind all that was proposed before, and before all that is proposed meanwhile. One at a time. */
  async alone(
    work: (propose: <C extends Command>(command: C) => Promise<CommandResults[C["kind"]]>) => Promise<void>,
  ): Promise<void> {
    while (this.#turn !== undefined) await this.#turn;
    const turn = Promise.withResolvers<void>();
    this.#turn = turn.promise;
    try {
      // It changes nothing; once it is applied, so is all that came before it.
      await this.#propose({ kind: "renew-sessions", sessionIds: [], timeMs: 0 });
      await work((command) => this.#propose(command));
    } finally {
      this.#turn = undefined;
      turn.resolve();
    }
  }

  async #propose<C extends Command>(command: C): Promise<CommandResults[C["kind"]]> {
    this.#features.check(command);
    const { result } = await this.#journal.propose(encodeCommand(command));
    if (!result.ok) throw errorFromDocument(result.error);
    return result as CommandResults[C["kind"]];
  }

  /** As `propose`; after a first start or an update it waits a moment until all masters are known to understand the command. */
  async proposeWhenUnderstood<C extends Command>(command: C): Promise<CommandResults[C["kind"]]> {
    await this.#features.allow(command);
    return this.propose(command);
  }

  /** As `propose`, with one promise less and the reply made in the same turn: for the hottest of all commands. */
  proposeWith<C extends Command, R>(command: C, reply: (result: CommandResults[C["kind"]]) => R): Promise<R> {
    if (this.#turn !== undefined) return this.propose(command).then(reply);
    this.#features.check(command);
    return this.#journal.propose(encodeCommand(command)).then(({ result }) => {
      if (!result.ok) throw errorFromDocument(result.error);
      return reply(result as CommandResults[C["kind"]]);
    });
  }
}
