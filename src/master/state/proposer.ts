/**
 * Proposes commands to the journal, which makes them durable and applies them. A command that fails when applied
 * rejects with its own error, and a journal failure with the journal's. `alone` blocks other proposals during an
 * exclusive change. A command waits until the read leases in its scope have ended (read-leases.ts), so later commands
 * can overtake it.
 */

import { errorFromDocument } from "../../base/errors.ts";
import type { Journal } from "../../journal/journal.ts";
import type { Command, CommandResult, CommandResults } from "../../namespace/command.ts";
import { encodeCommand } from "../../namespace/command-codec.ts";
import type { LeaderClock } from "./leader-clock.ts";
import type { ReadLeases } from "./read-leases.ts";

type Leases = Pick<ReadLeases, "isActive" | "track" | "recall">;

/** The numbers of the last proposal that was submitted to the journal in one term, and of the last committed one. */
export type Proposals = { submitted: number; committed: number };

export class Proposer {
  /** Replaced whenever this master is elected. */
  proposals: Proposals = { submitted: 0, committed: 0 };
  readonly #journal: Journal<CommandResult>;
  readonly #clock: LeaderClock;
  readonly #leases: Leases | undefined;
  /** Set during `alone`; other proposals wait for it. */
  #exclusive: Promise<void> | undefined;

  constructor(dependencies: {
    readonly journal: Journal<CommandResult>;
    readonly clock: LeaderClock;
    readonly leases?: Leases;
  }) {
    this.#journal = dependencies.journal;
    this.#clock = dependencies.clock;
    this.#leases = dependencies.leases;
    this.#journal.onRoleChange((role) => {
      if (role === "leader") this.proposals = { submitted: 0, committed: 0 };
    });
  }

  /** The time to stamp a command with. */
  nowMs(): number {
    return this.#clock.nowMs();
  }

  /** Upper bound on the age of a stamp in the state. */
  ageMs(stampMs: number): number {
    return this.#clock.ageMs(stampMs);
  }

  /** Time since the last step of cluster time. Nothing may expire by an age that this master has not observed. */
  get steadyMs(): number {
    return this.#clock.steadyMs;
  }

  propose<C extends Command>(command: C): Promise<CommandResults[C["kind"]]> {
    return this.#exclusive === undefined ? this.#propose(command) : this.#exclusive.then(() => this.propose(command));
  }

  /** Runs `work` exclusively: after all earlier proposals and before all later ones. */
  async alone(
    work: (propose: <C extends Command>(command: C) => Promise<CommandResults[C["kind"]]>) => Promise<void>,
  ): Promise<void> {
    while (this.#exclusive !== undefined) await this.#exclusive;
    const exclusive = Promise.withResolvers<void>();
    this.#exclusive = exclusive.promise;
    try {
      // A no-op: once it is applied, so are all earlier commands.
      await this.#propose({ kind: "renew-sessions", sessionIds: [], timeMs: 0 }, true);
      await work((command) => this.#propose(command, true));
    } finally {
      this.#exclusive = undefined;
      exclusive.resolve();
    }
  }

  async #propose<C extends Command>(command: C, isAlone = false): Promise<CommandResults[C["kind"]]> {
    const payload = encodeCommand(command);
    const leases = this.#journal.role === "leader" && this.#leases?.isActive === true ? this.#leases : undefined;
    const submit = () => this.#submit<CommandResults[C["kind"]]>(payload);
    return await (leases === undefined
      ? submit()
      : leases.track(command, async () => {
          const obstacle = () => leases.recall(command) ?? (isAlone ? undefined : this.#exclusive);
          for (let wait = obstacle(); wait !== undefined; wait = obstacle()) await wait;
          return submit();
        }));
  }

  #submit<Result>(payload: Uint8Array): Promise<Result> {
    const { proposals } = this;
    const number = ++proposals.submitted;
    return this.#journal.propose(payload).then(({ result }) => {
      proposals.committed = Math.max(proposals.committed, number);
      if (!result.ok) throw errorFromDocument(result.error);
      return result as Result;
    });
  }
}
