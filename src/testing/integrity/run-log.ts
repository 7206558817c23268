/** Records everything that happens in one run of the checker, judges each read as it ends, and explains violations. */

import type { Change, Damage, History, Interval, Read, Rules, WorkerEvent } from "./oracle.ts";
import { judge } from "./oracle.ts";

type Line = { readonly atMs: number; readonly text: string; readonly file?: number | undefined };

export class RunLog implements History {
  readonly changes: Change[] = [];
  readonly damages: Damage[] = [];
  readonly wipes: WorkerEvent[] = [];
  readonly restarts: WorkerEvent[] = [];
  /**
   * Counts of successful reads by surface, acknowledged writes by path, faults that took effect, excuses and failures.
   */
  readonly counts = new Map<string, number>();
  /** The first one, with the history that explains it. */
  violation: string | undefined;
  readonly #rules: Rules;
  readonly #paths: readonly string[];
  readonly #reads: Read[] = [];
  readonly #notes: Line[] = [];
  readonly #startMs = performance.now();

  constructor(rules: Rules, paths: readonly string[]) {
    this.#rules = rules;
    this.#paths = paths;
  }

  now(): number {
    return performance.now() - this.#startMs;
  }

  get readCount(): number {
    return this.#reads.length;
  }

  /** An interval that begins now. */
  begin(): Interval {
    return { beganMs: this.now(), endedMs: Number.POSITIVE_INFINITY };
  }

  count(name: string, amount = 1): void {
    this.counts.set(name, (this.counts.get(name) ?? 0) + amount);
  }

  /** Adds a line to the history of one file, or of all. */
  note(text: string, file?: number): void {
    this.#notes.push({ atMs: this.now(), text, file });
  }

  /** Records a write or a delete before it is sent. Its outcome is unknown until the caller sets it. */
  beginChange(file: number, sizeBytes: number | undefined, by: string): Change {
    const change: Change = { ...this.begin(), file, version: this.changes.length, sizeBytes, by, outcome: "unknown" };
    this.changes.push(change);
    return change;
  }

  endChange(change: Change, outcome: Change["outcome"]): void {
    change.endedMs = this.now();
    change.outcome = outcome;
    // A read may have returned this version while its outcome was open.
    if (outcome !== "refused") return;
    for (const read of this.#reads) if (read.file === change.file && read.endedMs >= change.beganMs) this.#judge(read);
  }

  /** Records damage before it is done. */
  beginDamage(damage: Omit<Damage, keyof Interval>): Damage {
    const begun = { ...this.begin(), ...damage };
    this.damages.push(begun);
    return begun;
  }

  addRead(read: Read): void {
    this.#reads.push(read);
    const verdict = this.#judge(read);
    if (verdict.kind === "excused") this.count(`excused: ${verdict.excuse}`);
    else if (read.result !== "absent") this.count(`read: ${read.surface}`);
  }

  /** Ends the run. The explanation has the latest events, of one file if that is given. */
  violate(what: string, file?: number): void {
    if (this.violation !== undefined) return;
    const line = (event: Interval & { file: number }, text: string): Line => ({
      atMs: event.beganMs,
      text: `${text}, until ${seconds(event.endedMs)}`,
      file: event.file,
    });
    const changes = this.changes.map((change) => line(change, describeChange(change)));
    const damages = this.damages.map((damage) => line(damage, describeDamage(damage)));
    const reads = this.#reads.map((read) => line(read, describeRead(read)));
    const latest = (lines: readonly Line[], count: number): Line[] =>
      lines.filter((each) => file === undefined || (each.file ?? file) === file).slice(-count);
    const lines = [latest(changes, 6), latest(damages, 10), latest(reads, 20), latest(this.#notes, 35)]
      .flat()
      .sort((a, b) => a.atMs - b.atMs)
      .map(({ atMs, text }) => `  ${seconds(atMs).padStart(8)}  ${text}`);
    this.violation = [`${what} (at ${seconds(this.now())} s, ${new Date().toISOString()})`, ...lines].join("\n");
  }

  #judge(read: Read): ReturnType<typeof judge> {
    const verdict = judge(read, this, this.#rules);
    if (verdict.kind === "violation") {
      const what = `${this.#paths[read.file]}: ${read.surface} on w${read.worker}, begun at ${seconds(read.beganMs)} s`;
      this.violate(`${what}, returned ${verdict.why}`, read.file);
    }
    return verdict;
  }
}

function describeChange({ version, sizeBytes, by, outcome }: Change): string {
  return `CHANGE to version ${version} (${sizeBytes === undefined ? "deleted" : `${sizeBytes} bytes`}) by ${by}: ${outcome}`;
}

function describeDamage({ kind, version, range }: Damage): string {
  return `DAMAGE (${kind}) to version ${version} at ${range.start}-${range.end}`;
}

function describeRead({ surface, worker, range, result }: Read): string {
  const asked = `read by ${surface} on w${worker}${range === undefined ? "" : ` of ${range.start}-${range.end}`}`;
  if (result === "absent") return `${asked}: absent`;
  const { stamp, lengthBytes, wrong, foreign } = result;
  const ranges = wrong.slice(0, 4).map(({ start, end }) => `, WRONG at ${start}-${end}`);
  const origin = foreign === undefined ? "" : ` (these are ${JSON.stringify(foreign)})`;
  return `${asked}: ${lengthBytes} bytes of version ${stamp?.version}${ranges.join("")}${origin}`;
}

function seconds(ms: number): string {
  return Number.isFinite(ms) ? (ms / 1000).toFixed(3) : "now";
}
