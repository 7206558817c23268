/**
 * Delegates to the active journal and migrates to another one online (docs/internals/migration.md). The mark, an entry of the old
 * journal, commits the migration: later entries of the old journal are void (`gate.ts`), and the new journal continues
 * with the same state.
 */

import { HeadpondError, toHeadpondError } from "../../base/errors.ts";
import type { MasterHealth } from "../../base/status/master-health.ts";
import type { Clock } from "../../io/clock.ts";
import type { Disk } from "../../io/disk/disk.ts";
import type { Logger } from "../../io/logger.ts";
import type {
  Entry,
  Journal,
  JournalCluster,
  JournalMoves,
  JournalStatus,
  Proposed,
  Role,
  SavedCheckpoint,
  StateMachine,
} from "../journal.ts";
import {
  forgetPrepared,
  type JournalType,
  type MovedFile,
  type MoveMark,
  type MoveMarks,
  type MoveMember,
  type MovePlan,
  type MoveReport,
  type MoveSettings,
  type PreparedFile,
  readMoved,
  readPrepared,
  storeOf,
  targetDirectory,
  writeCurrent,
  writeMoved,
  writePrepared,
} from "../migration.ts";
import { MoveArrivals } from "./arrivals.ts";
import { defaultMoveCopyLimits, MoveCopy, type MoveCopyLimits } from "./copy.ts";
import { closeJournal, FormerJournals, type OpenJournal } from "./former-journals.ts";
import { type MoveCut, MoveGate } from "./gate.ts";
import type { MoveTarget } from "./target.ts";

/** A journal as a master's directory and configuration have it. */
export type JournalPlace = {
  readonly type: JournalType;
  readonly directory: string;
  readonly generation: number;
  /** Over the configuration's; empty unless a move brought it. */
  readonly settings: MoveSettings;
  /** Set if it is replacing a journal that this master led or followed; `undefined` at process start. */
  readonly succession: "led" | "followed" | undefined;
};

export type InnerJournal<Result> = OpenJournal<Result> & {
  /** Why it must not be relied on; undefined: it can. */
  readonly alarm: () => string | undefined;
};

type MovingJournalOptions<Result> = {
  readonly disk: Disk;
  readonly clock: Clock;
  readonly logger: Logger;
  readonly id: string;
  /** The master's directory. */
  readonly master: string;
  readonly machine: StateMachine<Result>;
  readonly marks: MoveMarks;
  /** The result of an entry that came after the mark and so had no effect. */
  readonly voidResult: Result;
  readonly current: JournalPlace;
  /** Makes a journal over `machine`; it is not started. */
  readonly open: (place: JournalPlace, machine: StateMachine<Result>) => Promise<InnerJournal<Result>>;
  /** Opens the target in which a new journal's log is built. Throws if the plan is invalid on this master. */
  readonly openTarget: (plan: PreparedFile, directory: string) => Promise<MoveTarget>;
  readonly newIncarnation: () => string;
  readonly limits?: Partial<MovingJournalLimits>;
  readonly onFatal: (error: HeadpondError) => void;
};

type MovingJournalLimits = {
  /** How long the old journal stays open for lagging masters. */
  readonly lingerMs: number;
  /** The same, while a member of the new journal is known to lag. */
  readonly lingerForAbsentMs: number;
  /** A copy counts as caught up within this many entries. */
  readonly caughtUpEntries: number;
  /** Maximum proposals held while the mark's outcome is pending. More are refused. */
  readonly heldMax: number;
  /** Polling interval. */
  readonly pollMs: number;
  readonly copy: MoveCopyLimits;
};

const defaultMovingJournalLimits: MovingJournalLimits = {
  lingerMs: 30_000,
  lingerForAbsentMs: 60 * 60_000,
  caughtUpEntries: 1000,
  heldMax: 65_536,
  pollMs: 50,
  copy: defaultMoveCopyLimits,
};

type LeaderEpoch<Result> = InnerJournal<Result> & {
  readonly place: JournalPlace;
  readonly gate: MoveGate<Result>;
  /** The move that brought it. */
  readonly moved: MovedFile | undefined;
};

export class MovingJournal<Result> implements Journal<Result>, JournalMoves {
  readonly #options: MovingJournalOptions<Result>;
  readonly #limits: MovingJournalLimits;
  readonly #logger: Logger;
  readonly #closing = new AbortController();
  readonly #roleListeners: ((role: Role) => void)[] = [];
  readonly #memberListeners: (() => void)[] = [];
  readonly #former: FormerJournals;
  readonly #arrivals: MoveArrivals;
  #leaderEpoch: LeaderEpoch<Result> | undefined;
  #role: Role = "standby";
  #copy: MoveCopy | undefined;
  /** Set from the mark's proposal until its outcome is known. */
  #seal: PromiseWithResolvers<void> | undefined;
  #held = 0;
  /** Set from the cut until the new journal is open. */
  #moving: Promise<void> | undefined;
  #leftBehind: string | undefined;
  /** Resolves once this master's prepared move is known. The log may deliver the mark while it is being opened. */
  readonly #resumed = Promise.withResolvers<void>();

  constructor(options: MovingJournalOptions<Result>) {
    this.#options = options;
    this.#limits = { ...defaultMovingJournalLimits, ...options.limits };
    this.#logger = options.logger.child({ part: "move" });
    this.#former = new FormerJournals({ ...options, logger: this.#logger, limits: this.#limits });
    this.#arrivals = new MoveArrivals({
      ...options,
      logger: this.#logger,
      pollMs: this.#limits.pollMs,
      onDiffers: () => this.#setRole("standby"),
    });
  }

  async start(): Promise<void> {
    try {
      await this.#open(this.#options.current);
      const prepared = await readPrepared(this.#options.disk, this.#options.master);
      if (prepared !== undefined) await this.#resume(prepared);
    } catch (error) {
      this.#resumed.promise.catch(() => {});
      this.#resumed.reject(error);
      throw error;
    }
    this.#resumed.resolve();
    this.#current().gate.checkRecoveredState();
    // Finishes the work of an earlier run, starting in a microtask. The state must not be read before.
    await Promise.resolve();
    await this.#moving;
  }

  get role(): Role {
    return this.#role;
  }

  onRoleChange(listener: (role: Role) => void): void {
    this.#roleListeners.push(listener);
  }

  get leaderAddress(): string | undefined {
    return this.#leaderEpoch?.journal.leaderAddress;
  }

  health(): MasterHealth | undefined {
    return this.#leaderEpoch?.journal.health();
  }

  get cluster(): JournalCluster | undefined {
    return this.#leaderEpoch?.journal.cluster;
  }

  /** Like `JournalCluster.onMembersChange`, for this journal and all later ones. */
  onMembersChange(listener: () => void): void {
    this.#memberListeners.push(listener);
  }

  get moves(): JournalMoves {
    return this;
  }

  propose(payload: Uint8Array): Promise<Proposed<Result>> {
    if (this.#seal !== undefined || this.#leftBehind !== undefined) return this.#proposeLater(payload);
    return this.#current().journal.propose(payload);
  }

  get mayRead(): boolean {
    const leaderEpoch = this.#leaderEpoch;
    if (this.#seal !== undefined || this.#moving !== undefined || this.#arrivals.differs !== undefined) return false;
    return leaderEpoch?.gate.cut === undefined && leaderEpoch?.journal.mayRead === true;
  }

  async readBarrier(): Promise<void> {
    for (;;) {
      await this.#seal?.promise;
      await this.#moving;
      this.#requireHere();
      const leaderEpoch = this.#current();
      if (leaderEpoch.gate.cut === undefined) await leaderEpoch.journal.readBarrier();
      // If the mark arrived meanwhile, later acknowledged commands are in the new journal.
      if (leaderEpoch.gate.cut === undefined) return;
      await this.#passed(leaderEpoch);
    }
  }

  async *committed(fromIndex: number, signal: AbortSignal): AsyncIterable<Entry> {
    for (let next = fromIndex; !signal.aborted && !this.#closing.signal.aborted;) {
      const leaderEpoch = this.#current();
      const last = (): number => leaderEpoch.gate.cut?.index ?? Number.POSITIVE_INFINITY;
      for await (const entry of leaderEpoch.journal.committed(next, signal)) {
        if (entry.index > last()) break;
        yield entry;
        next = entry.index + 1;
        if (next > last()) break;
      }
      if (leaderEpoch.gate.cut === undefined) return;
      await this.#passed(leaderEpoch);
    }
  }

  get checkpoints(): readonly SavedCheckpoint[] {
    return this.#leaderEpoch?.journal.checkpoints ?? [];
  }

  checkpoint(): ReturnType<Journal<Result>["checkpoint"]> {
    return this.#current().journal.checkpoint();
  }

  status(): JournalStatus {
    const status = this.#leaderEpoch?.journal.status();
    if (status !== undefined) return { ...status, role: this.#role };
    const { index, term } = this.#options.machine.applied;
    const { type } = this.#options.current;
    const nothing = { firstIndex: index + 1, lastIndex: index, commitIndex: index, checkpointIndex: 0, bytes: 0 };
    return { type, role: "standby", term, appliedIndex: index, ...nothing };
  }

  async close(): Promise<void> {
    if (this.#closing.signal.aborted) return;
    this.#closing.abort(new HeadpondError("unavailable", "the journal was closed"));
    this.#unseal();
    await this.#moving?.catch(() => {});
    await this.#arrivals.close();
    await this.#copy?.close();
    if (this.#leaderEpoch !== undefined) await closeJournal(this.#leaderEpoch);
    await this.#former.close();
    this.#setRole("standby");
  }

  /** The location of the active journal. */
  get place(): JournalPlace {
    return this.#leaderEpoch?.place ?? this.#options.current;
  }

  /** Why nothing here must be relied on; undefined: it can. */
  get alarm(): string | undefined {
    return this.#leftBehind ?? this.#arrivals.differs ?? this.#leaderEpoch?.alarm();
  }

  // The state of the move, for its driver.

  report(): MoveReport {
    const { id, machine, marks } = this.#options;
    const { place, gate, moved } = this.#current();
    const { type, generation } = place;
    const copy = this.#copy;
    const plan = copy?.plan;
    const arrived = generation > 0 ? marks.newest() : undefined;
    const cut = gate.cut ?? moved;
    return {
      id,
      type,
      generation,
      leads: this.#role === "leader",
      phase: this.#phase(),
      move: plan?.move ?? arrived?.move,
      from: plan === undefined ? arrived?.from : type,
      to: plan?.to ?? arrived?.to,
      appliedIndex: machine.applied.index,
      copiedIndex: copy?.copiedIndex ?? 0,
      member: plan === undefined ? undefined : { address: plan.address, incarnation: plan.incarnation },
      cut: cut === undefined ? undefined : { index: cut.index, digest: cut.digest },
      store: moved === undefined ? undefined : storeOf(moved.settings),
      problem: this.#leftBehind ?? copy?.problem,
    };
  }

  #phase(): MoveReport["phase"] {
    const { machine, marks } = this.#options;
    const { place, gate } = this.#current();
    const copy = this.#copy;
    if (this.#leftBehind !== undefined) return "left-behind";
    if (gate.cut !== undefined) return "moving";
    if (copy === undefined) return place.generation > 0 && marks.newest() !== undefined ? "moved" : "none";
    const lag = machine.applied.index - copy.copiedIndex;
    return copy.problem === undefined && lag <= this.#limits.caughtUpEntries ? "ready" : "preparing";
  }

  async prepare(plan: MovePlan): Promise<MoveReport> {
    const { type, generation } = this.#current().place;
    const before = this.#copy?.plan;
    if (before !== undefined && before.move === plan.move) return this.report();
    if (before !== undefined) {
      throw new HeadpondError(
        "already-exists",
        `a move to ${before.to} (${before.move}) is prepared already: finish it, or cancel it with --abort`,
      );
    }
    if (this.#moving !== undefined || this.#leftBehind !== undefined) {
      throw new HeadpondError("unavailable", this.#leftBehind ?? "this master is moving: ask again in a moment");
    }
    if (plan.to === type) throw new HeadpondError("invalid", `the journal of this master is ${type} already`);
    await this.#former.close(); // At the cut nothing is to wait for their end.
    const incarnation = this.#options.newIncarnation();
    const prepared = { ...plan, generation: generation + 1, incarnation };
    const target = await this.#options.openTarget(prepared, this.#pathOf(plan.move));
    await writePrepared(this.#options.disk, this.#options.master, prepared);
    this.#follow(prepared, target);
    return this.report();
  }

  async commit(move: string, members: Readonly<Record<string, MoveMember>>): Promise<MoveReport> {
    const { id, marks } = this.#options;
    const leaderEpoch = this.#current();
    const plan = this.#copy?.plan;
    if (this.#role !== "leader") throw this.#notLeader("only the leader can end it");
    if (plan === undefined || plan.move !== move) {
      throw new HeadpondError("not-found", `the move ${move} is not prepared here: run the command again`);
    }
    if (this.#phase() !== "ready") {
      throw new HeadpondError(
        "unavailable",
        `the journal copy has not caught up yet: ${this.#copy?.problem ?? "it follows"}`,
      );
    }
    if (members[id]?.incarnation !== plan.incarnation) {
      throw new HeadpondError("invalid", `the members of the new journal do not include ${id} as it is prepared`);
    }
    if (this.#seal !== undefined) throw new HeadpondError("overloaded", "the move is being committed already");
    const { type: from, generation } = leaderEpoch.place;
    this.#seal = Promise.withResolvers<void>();
    try {
      await leaderEpoch.journal.propose(
        marks.encode({ move, generation: generation + 1, from, to: plan.to, leader: id, members }),
      );
    } catch (error) {
      if (leaderEpoch.gate.cut === undefined) {
        await this.#resolveOutcome(leaderEpoch, toHeadpondError(error));
        if (leaderEpoch.gate.cut === undefined) throw error;
      }
    } finally {
      if (leaderEpoch.gate.cut === undefined) this.#unseal();
    }
    await this.#moving;
    return this.report();
  }

  async abort(move: string): Promise<MoveReport> {
    if (this.#role === "leader") await this.readBarrier();
    const copy = this.#copy;
    if (this.#current().place.generation > 0 && this.#options.marks.newest()?.move === move) {
      throw new HeadpondError("invalid", `the move ${move} is done: to go back, start a new move`);
    }
    if (this.#moving !== undefined) throw new HeadpondError("invalid", `the move ${move} is committed already`);
    if (this.#seal !== undefined) throw new HeadpondError("overloaded", "the move is being committed: ask again");
    if (copy === undefined || copy.plan.move !== move) return this.report();
    await this.#forget();
    return this.report();
  }

  async #forget(): Promise<void> {
    const copy = this.#copy;
    if (copy === undefined) return;
    this.#copy = undefined;
    await copy.close();
    await forgetPrepared(this.#options.disk, this.#options.master);
    await this.#options.disk.removeTree(this.#pathOf(copy.plan.move));
  }

  // Opening.

  async #open(place: JournalPlace): Promise<void> {
    const { generation } = place;
    const moved = await readMoved(this.#options.disk, place.directory);
    const about = { generation, beganIndex: moved?.index ?? 0 };
    const gate = new MoveGate<Result>({ ...this.#options, ...about, onCut: (cut) => this.#onCut(cut) });
    const inner = await this.#options.open(place, gate);
    const leaderEpoch = { ...inner, place, gate, moved };
    inner.journal.onRoleChange((role) => this.#onRole(leaderEpoch, role));
    this.#leaderEpoch = leaderEpoch;
    inner.journal.cluster?.onMembersChange(() => {
      if (this.#leaderEpoch === leaderEpoch) for (const listener of this.#memberListeners) listener();
    });
    await inner.journal.start();
    if (moved !== undefined) this.#arrivals.compare(moved);
  }

  async #resume(prepared: PreparedFile): Promise<void> {
    if (prepared.generation !== this.#current().place.generation + 1) {
      await forgetPrepared(this.#options.disk, this.#options.master);
      return;
    }
    this.#follow(prepared, await this.#options.openTarget(prepared, this.#pathOf(prepared.move)));
  }

  #follow(plan: PreparedFile, target: MoveTarget): void {
    const { clock, marks } = this.#options;
    const { journal } = this.#current();
    const { copy: limits } = this.#limits;
    this.#copy = new MoveCopy({ plan, target, journal, marks, clock, logger: this.#logger, limits });
    this.#copy.start();
  }

  // The cut.

  #onCut(cut: MoveCut): void {
    this.#setRole("standby");
    const { mark, index } = cut;
    this.#logger.info("the journal ends here", { move: mark.move, index, digest: cut.digest, to: mark.to });
    this.#moving = this.#resumed.promise
      .then(() => this.#move(cut))
      .catch((error: unknown) => {
        if (!this.#closing.signal.aborted) this.#options.onFatal(toHeadpondError(error));
      })
      .finally(() => {
        this.#moving = undefined;
        this.#unseal();
      });
  }

  async #move(cut: MoveCut): Promise<void> {
    const { disk, id, master } = this.#options;
    const { mark } = cut;
    const copy = this.#copy;
    const former = this.#current();
    if (copy?.plan.move !== mark.move || mark.members[id]?.incarnation !== copy.plan.incarnation) {
      former.gate.leave();
      this.#stay(mark);
      await this.#forget();
      // Lagging masters find the log in the store. The new journal may use the same election, and would wait for this
      // one.
      if (former.place.type === "zookeeper") await former.journal.close();
      return;
    }
    const { to: type, settings, generation, move, address, incarnation } = copy.plan;
    const { index, term, digest } = cut;
    const { from } = mark;
    const about = { move, generation, from, to: type, settings, address, incarnation, index, term, digest };
    const directory = this.#pathOf(move);
    await copy.finish(cut, () => writeMoved(disk, directory, about), this.#closing.signal);
    await copy.close();
    await writeCurrent(disk, master, targetDirectory(move));
    // Close the journals of earlier moves, because the new one may need their ports.
    await this.#former.close();
    const succession = mark.leader === id ? "led" : "followed";
    this.#former.add(former, cut);
    this.#copy = undefined;
    former.gate.leave();
    await this.#open({ type, directory, generation, settings, succession });
    this.#logger.info("moved", { move: mark.move, journal: type, index: cut.index });
  }

  #stay(mark: MoveMark): void {
    this.#leftBehind = leftBehindBy(mark, this.#options.id);
    this.#logger.error(this.#leftBehind);
  }

  // Roles.

  #onRole(leaderEpoch: LeaderEpoch<Result>, role: Role): void {
    if (leaderEpoch !== this.#leaderEpoch || leaderEpoch.gate.cut !== undefined) return;
    const { moved, journal } = leaderEpoch;
    if (role === "standby" || moved === undefined || this.#arrivals.isIn(moved)) return this.#setRole(role);
    // The new journal's first leader has all masters compare their states before it accepts proposals.
    this.#arrivals.propose(moved, journal, () => {
      if (this.#leaderEpoch === leaderEpoch && journal.role === "leader") this.#setRole("leader");
    });
  }

  #setRole(role: Role): void {
    if (this.#role === role || (role === "leader" && this.#arrivals.differs !== undefined)) return;
    this.#role = role;
    for (const listener of this.#roleListeners) listener(role);
  }

  // Waiting.

  async #proposeLater(payload: Uint8Array): Promise<Proposed<Result>> {
    if (this.#held >= this.#limits.heldMax) {
      throw new HeadpondError("overloaded", `${this.#held} commands wait for a move of the journal: retry later`, {
        details: { retryAfterMs: this.#limits.pollMs },
      });
    }
    this.#held++;
    try {
      await this.#seal?.promise;
    } finally {
      this.#held--;
    }
    this.#requireHere();
    if (this.#role !== "leader") throw this.#notLeader("ask again in a moment");
    return this.#current().journal.propose(payload);
  }

  /** Waits for the successor of the ended journal. Throws `unavailable` if this master will not get one. */
  async #passed(leaderEpoch: LeaderEpoch<Result>): Promise<void> {
    await Promise.resolve();
    await this.#moving;
    this.#requireHere();
    if (this.#leaderEpoch === leaderEpoch)
      throw new HeadpondError("unavailable", "this master could not follow the cluster to its new journal");
  }

  /** The mark's proposal failed, and the mark may be committed all the same. */
  async #resolveOutcome({ journal, gate }: LeaderEpoch<Result>, error: HeadpondError): Promise<void> {
    const { clock } = this.#options;
    if (error.outcome === "none") return;
    while (gate.cut === undefined && !this.#closing.signal.aborted) {
      try {
        await journal.readBarrier();
        return;
      } catch (failure) {
        this.#logger.warn("it is not known yet whether the journal ends", { error: toHeadpondError(failure).message });
        await clock.sleep(this.#limits.pollMs, this.#closing.signal).catch(() => {});
      }
    }
  }

  #unseal(): void {
    this.#seal?.resolve();
    this.#seal = undefined;
  }

  #requireHere(): void {
    this.#closing.signal.throwIfAborted();
    const alarm = this.#leftBehind ?? this.#arrivals.differs;
    if (alarm !== undefined) throw new HeadpondError("unavailable", alarm);
  }

  #notLeader(what: string): HeadpondError {
    const leader = this.leaderAddress;
    return new HeadpondError("not-leader", `this master does not lead the journal: ${what}`, {
      details: leader === undefined ? {} : { leader },
    });
  }

  #current(): LeaderEpoch<Result> {
    if (this.#leaderEpoch === undefined) throw new HeadpondError("unavailable", "the journal is not started yet");
    return this.#leaderEpoch;
  }

  #pathOf(move: string): string {
    return `${this.#options.master}/${targetDirectory(move)}`;
  }
}

/** The error of a master that the migration left out of the cluster. */
function leftBehindBy({ to, move, members }: MoveMark, id: string): string {
  const where = `the cluster has moved to a ${to} journal with ${Object.keys(members).join(", ")} (move ${move}), and ${id} is not among them`;
  if (to === "local") return `${where}: stop it`;
  const joinAdvice = to === "raft" ? ", a new master.id and --join HOST:PORT" : "";
  return `${where}: stop it, empty its directory, and start it with the configuration of the others${joinAdvice}`;
}
