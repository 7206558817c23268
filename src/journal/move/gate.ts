/**
 * Wraps the state machine for one journal generation. Applies entries up to the mark that ends this journal and voids
 * all later ones. Void entries appear applied to the journal, so that it keeps serving masters that lag.
 */

import { HeadpondError } from "../../base/errors.ts";
import type { Entry, StateMachine } from "../journal.ts";
import type { MoveMark, MoveMarks } from "../migration.ts";

export type MoveCut = {
  readonly mark: MoveMark;
  readonly index: number;
  readonly term: number;
  readonly digest: string;
};

export type MoveGateOptions<Result> = {
  readonly machine: StateMachine<Result>;
  readonly marks: MoveMarks;
  /** Generation of the journal that this gate serves. */
  readonly generation: number;
  /** The index at which that journal began; 0 if no move created it. */
  readonly beganIndex: number;
  /** The result of void entries. */
  readonly voidResult: Result;
  /** Called once, in the turn in which the mark was applied. */
  readonly onCut: (cut: MoveCut) => void;
};

export class MoveGate<Result> implements StateMachine<Result> {
  readonly #options: MoveGateOptions<Result>;
  readonly #closing = new AbortController();
  #cut: MoveCut | undefined;
  #position: { readonly index: number; readonly term: number } = { index: 0, term: 0 };
  #isChecked = false;

  constructor(options: MoveGateOptions<Result>) {
    this.#options = options;
  }

  /** Where this journal ended. */
  get cut(): MoveCut | undefined {
    return this.#cut;
  }

  /**
   * Detects a state that already contains the mark, from an earlier run or another master's checkpoint. Such a state
   * ends at the mark, because later entries would have been applied under the new journal. Call this after recovery,
   * which may replace the state.
   */
  checkRecoveredState(): void {
    if (this.#isChecked) return;
    this.#isChecked = true;
    const { marks, generation } = this.#options;
    const mark = marks.newest();
    if (mark !== undefined && mark.generation > generation) this.#close(mark);
  }

  /** Hands the state to the next journal. Until then it stays at the cut, and a restarted copy can use it. */
  leave(): void {
    if (this.#cut !== undefined) this.#closing.abort(ended(this.#cut));
  }

  get applied(): { readonly index: number; readonly term: number } {
    return this.#cut === undefined ? this.#options.machine.applied : this.#position;
  }

  apply(entries: readonly Entry[]): Result[] {
    const { machine, marks, generation } = this.#options;
    this.checkRecoveredState();
    if (this.#cut === undefined) {
      const at = entries.findIndex(({ payload }) => marks.read(payload)?.generation === generation + 1);
      if (at < 0) return machine.apply(entries);
      const results = machine.apply(at + 1 === entries.length ? entries : entries.slice(0, at + 1));
      const mark = marks.newest();
      if (mark?.generation !== generation + 1) {
        throw new HeadpondError("internal", `the mark at ${entries[at]?.index} was applied and is not in the state`);
      }
      this.#close(mark);
      return at + 1 === entries.length ? results : [...results, ...this.#void(entries.slice(at + 1))];
    }
    return this.#void(entries);
  }

  digest(): string {
    return this.#cut?.digest ?? this.#options.machine.digest();
  }

  /** No checkpoint at the journal's starting index, whose term differs between logs. The arrival follows at once. */
  async writeCheckpoint(path: string, signal?: AbortSignal): ReturnType<StateMachine<Result>["writeCheckpoint"]> {
    const { machine, beganIndex } = this.#options;
    this.#closing.signal.throwIfAborted();
    const both = signal === undefined ? this.#closing.signal : AbortSignal.any([signal, this.#closing.signal]);
    if (beganIndex > 0 && machine.applied.index <= beganIndex) throw tooEarly(beganIndex);
    const made = await machine.writeCheckpoint(path, both);
    // The state may include entries of the new journal by now.
    this.#closing.signal.throwIfAborted();
    if (beganIndex > 0 && made.index <= beganIndex) throw tooEarly(beganIndex);
    return made;
  }

  get flushError(): unknown {
    return this.#options.machine.flushError;
  }

  backPressure(): Promise<void> | undefined {
    return this.#options.machine.backPressure?.();
  }

  async flush(): Promise<void> {
    await this.#options.machine.flush?.();
  }

  async reset(path: string | undefined): Promise<void> {
    if (this.#cut !== undefined) throw ended(this.#cut);
    this.#isChecked = false;
    await this.#options.machine.reset(path);
    this.checkRecoveredState();
  }

  #close(mark: MoveMark): void {
    const { machine, onCut } = this.#options;
    const { index, term } = machine.applied;
    this.#position = { index, term };
    this.#cut = { mark, index, term, digest: machine.digest() };
    // Wait until the journal knows that the mark is applied.
    const cut = this.#cut;
    queueMicrotask(() => onCut(cut));
  }

  #void(entries: readonly Entry[]): Result[] {
    const last = entries.at(-1);
    if (last !== undefined) this.#position = { index: last.index, term: last.term };
    return entries.map(() => this.#options.voidResult);
  }
}

function ended({ index }: MoveCut): HeadpondError {
  return new HeadpondError("unavailable", `this journal ended at entry ${index}: the cluster has moved`);
}

function tooEarly(index: number): HeadpondError {
  return new HeadpondError(
    "unavailable",
    `the journal begins at entry ${index}, and nothing is in it yet: ask again in a moment`,
  );
}
