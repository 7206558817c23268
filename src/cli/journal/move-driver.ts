/**
 * Drives the journal migration of a running cluster (docs/internals/migration.md) by sending each master its steps in order. All
 * state is in the masters, so it can be killed at any point and run again.
 */

import { HeadpondError, toHeadpondError } from "../../base/errors.ts";
import type { ConnectOptions, HeadpondClient } from "../../client/connect.ts";
import type { Clock } from "../../io/clock.ts";
import { type JournalType, type MoveMember, type MoveSettings, storeOf } from "../../journal/migration.ts";

export type MoveTargetMaster = {
  readonly id: string;
  /** `host:port` of its RPC. */
  readonly rpc: string;
  /** Its journal address, or empty if the new journal has no peer traffic. */
  readonly address: string;
  readonly settings: MoveSettings;
};

export type MoveDriverOptions = {
  readonly connect: (options: ConnectOptions) => HeadpondClient;
  readonly to: JournalType;
  readonly masters: readonly MoveTargetMaster[];
  /** Masters that are left out of the new journal. */
  readonly without: readonly string[];
  readonly newMove: () => string;
  readonly clock: Clock;
  readonly signal: AbortSignal;
  readonly note: (text: string) => void;
};

export type Moved = {
  readonly move: string;
  readonly from: JournalType;
  readonly to: JournalType;
  readonly index: number;
  readonly digest: string;
  readonly leader: string;
  readonly masters: readonly string[];
};

type Report = Awaited<ReturnType<HeadpondClient["membership"]["move"]>>;

const pollMs = 50;
/** Timeout of a status request. Steps have the longer one. */
const reportTimeoutMs = 2000;
const stepTimeoutMs = 60_000;

export class MoveDriver {
  readonly #options: MoveDriverOptions;
  readonly #clients = new Map<string, HeadpondClient>();
  /** Masters that an earlier migration left out of the cluster. */
  readonly #leftBehind = new Set<string>();

  constructor(options: MoveDriverOptions) {
    this.#options = options;
    for (const { id, rpc } of options.masters) {
      this.#clients.set(id, options.connect({ masters: [rpc], follow: false, clientName: "move" }));
    }
  }

  async close(): Promise<void> {
    await Promise.all([...this.#clients.values()].map((client) => client.close()));
  }

  /** Returns the report of each master that responds. */
  async reports(): Promise<Map<string, Report>> {
    const found = new Map<string, Report>();
    await Promise.all(
      [...this.#clients].map(async ([id, client]) => {
        const report = await client.membership
          .move({ step: "report" }, { timeoutMs: reportTimeoutMs, signal: this.#options.signal })
          .catch(() => undefined);
        if (report !== undefined) found.set(id, report);
      }),
    );
    this.#options.signal.throwIfAborted();
    return found;
  }

  /** Throws if the journal cannot be migrated, or another migration is in progress. */
  async run(): Promise<Moved> {
    const { to, note, newMove } = this.#options;
    const reports = await this.reports();
    const newest = Math.max(...[...reports.values()].map(({ generation }) => generation));
    for (const { id, phase, generation } of reports.values()) {
      if (phase === "left-behind" && generation < newest) this.#leftBehind.add(id);
    }
    const open = [...reports.values()].find(({ phase }) => phase === "preparing" || phase === "ready");
    if (open !== undefined && open.to !== to) {
      throw new HeadpondError(
        "already-exists",
        `a move to ${open.to} (${open.move}) is prepared: continue it with --to ${open.to}, or cancel it with --abort`,
      );
    }
    const cut = [...reports.values()].find((report) => report.to === to && ["moving", "moved"].includes(report.phase));
    if (open === undefined && cut?.move !== undefined) {
      const wanted = this.#members().map(({ settings }) => storeOf(settings))[0];
      if (cut.store !== undefined && wanted !== undefined && cut.store !== wanted) {
        throw new HeadpondError(
          "invalid",
          `the journal is ${to} already, in ${cut.store}: to get it to ${wanted}, move it to raft or local first`,
        );
      }
      note(`the move ${cut.move} to ${to} is decided already`);
      return this.#awaitCompletion(cut.move, cut.generation);
    }
    const move = open?.move ?? newMove();
    note(
      `move ${move} to ${to}: ${this.#members()
        .map(({ id }) => id)
        .join(", ")}`,
    );
    const generation = await this.#commit(move);
    return this.#awaitCompletion(move, generation);
  }

  /** Aborts a prepared migration, on the leader first so that it can no longer commit. */
  async abort(): Promise<string | undefined> {
    const reports = await this.reports();
    const move = [...reports.values()].find(({ phase }) => phase === "preparing" || phase === "ready")?.move;
    if (move === undefined) return undefined;
    const order = [...reports.values()].sort((a, b) => Number(b.leads) - Number(a.leads));
    for (const { id } of order) await this.#send(id, { step: "abort", move });
    return move;
  }

  /** Prepares the reachable masters that have not started. The others are prepared when they return. */
  async #prepare(move: string, reports: ReadonlyMap<string, Report>): Promise<void> {
    const { to } = this.#options;
    for (const { id, address, settings } of this.#members()) {
      const report = reports.get(id);
      if (report === undefined || (report.move === move && report.phase !== "moved")) continue;
      await this.#send(id, { step: "prepare", move, to, address, settings: JSON.stringify(settings) });
    }
  }

  /** Commits once all masters have caught up. Returns the generation of the new journal. */
  async #commit(move: string): Promise<number> {
    const { note, clock, signal } = this.#options;
    let lastNote = "";
    for (;;) {
      const reports = await this.reports();
      const arrived = [...reports.values()].find((report) => report.move === move && report.phase === "moved");
      if (arrived !== undefined) return arrived.generation;
      await this.#prepare(move, reports);
      const waiting = this.#members().flatMap(({ id }) => {
        const report = reports.get(id);
        if (report?.phase === "ready" && report.move === move) return [];
        return [`${id} ${report === undefined ? "does not answer" : (report.problem ?? report.phase)}`];
      });
      const leader = [...reports.values()].find(({ leads }) => leads);
      if (waiting.length === 0 && leader !== undefined) {
        const outcome = await this.#tryCommit(leader, move, reports);
        if (outcome !== undefined) return outcome;
      }
      const text = waiting.length > 0 ? waiting.join("; ") : "no leader";
      if (text !== lastNote) note(`waiting: ${text}`);
      lastNote = text;
      await clock.sleep(pollMs, signal);
    }
  }

  /** Returns `undefined` if the caller should poll again. */
  async #tryCommit(leader: Report, move: string, reports: ReadonlyMap<string, Report>): Promise<number | undefined> {
    const { to, note } = this.#options;
    const ids = to === "local" ? [leader.id] : this.#members().map(({ id }) => id);
    const members: Record<string, MoveMember> = {};
    for (const id of ids) {
      const member = reports.get(id)?.member;
      if (member === undefined) return undefined;
      members[id] = member;
    }
    try {
      const { generation } = await this.#send(leader.id, { step: "commit", move, members: JSON.stringify(members) });
      return generation;
    } catch (error) {
      note(`${leader.id} could not commit: ${toHeadpondError(error).message}`);
      return undefined;
    }
  }

  /** Waits until the new journal has a leader and all members have opened it. */
  async #awaitCompletion(move: string, generation: number): Promise<Moved> {
    const { clock, signal, note } = this.#options;
    let lastNote = "";
    for (;;) {
      const reports = await this.reports();
      const members = [...reports.values()].filter(({ phase }) => phase !== "left-behind");
      const moved = members.filter((report) => report.generation >= generation && report.phase === "moved");
      const leader = moved.find(({ leads }) => leads);
      const missing = members.filter((report) => !moved.includes(report)).map(({ id, phase }) => `${id} is ${phase}`);
      if (leader?.cut !== undefined && missing.length === 0) {
        for (const { id, cut } of moved) {
          if (cut?.digest === leader.cut.digest && cut.index === leader.cut.index) continue;
          throw new HeadpondError(
            "corrupt",
            `the state of ${id} at entry ${cut?.index} had digest ${cut?.digest}, that of ${leader.id} at ${leader.cut.index} had ${leader.cut.digest}`,
          );
        }
        const { index, digest } = leader.cut;
        const { to } = this.#options;
        return {
          move,
          from: leader.from ?? to,
          to,
          index,
          digest,
          leader: leader.id,
          masters: moved.map(({ id }) => id),
        };
      }
      const text = missing.length > 0 ? missing.join("; ") : "no leader yet";
      if (text !== lastNote) note(`decided; ${text}`);
      lastNote = text;
      await clock.sleep(pollMs, signal);
    }
  }

  #members(): readonly MoveTargetMaster[] {
    const { masters, without } = this.#options;
    return masters.filter(({ id }) => !without.includes(id) && !this.#leftBehind.has(id));
  }

  #send(id: string, request: Parameters<HeadpondClient["membership"]["move"]>[0]): Promise<Report> {
    const client = this.#clients.get(id);
    if (client === undefined) throw new HeadpondError("not-found", `no master ${id}`);
    return client.membership.move(request, { timeoutMs: stepTimeoutMs, signal: this.#options.signal });
  }
}
