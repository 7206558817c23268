/**
 * The changes that programs made to the files of two mounts, and their reads. Times count events, so they only order them.
 * `model.ts` judges a history.
 */

/** Where a program runs. `store` stands for programs that use the under store directly. */
export type Site = "A" | "B" | "store";

/** `ended` is infinite while it lasts, and for good if its process was killed. */
export type Span = { readonly began: number; ended: number };

/** The life of a descriptor that can write. */
export type Writer = Span & { readonly site: Site; readonly path: string };

/** From the call that makes a change to the call that acknowledges it. */
export type Change = Span & {
  readonly site: Site;
  readonly path: string;
  /** Absent for a change that is one call, such as a rename. */
  readonly writer: Writer | undefined;
  /** The record that is appended to a log, or the new content of any other path. Undefined removes the path. */
  readonly content: string | undefined;
  outcome: "unknown" | "acknowledged" | "failed";
};

/** From an open to the end of one read of the whole file. */
export type Read = Span & {
  readonly site: Site;
  readonly path: string;
  /** Undefined: there is no such file. */
  readonly content: string | undefined;
  /** The previous read of the same descriptor. */
  readonly previous?: Read;
  /** The reader has waited for the records that were acknowledged by this time. */
  readonly awaited?: number;
};

/** A call that returned an error. It begins with the open of its descriptor. */
export type Failure = Span & {
  readonly site: Site;
  readonly path: string;
  readonly call: string;
  readonly errno: string;
  readonly isWriting: boolean;
};

type Line = { readonly time: number; readonly path: string | undefined; readonly text: string };

const shownLinesMax = 70;

export class History {
  readonly writers: Writer[] = [];
  readonly changes: Change[] = [];
  readonly reads: Read[] = [];
  readonly failures: Failure[] = [];
  readonly faults: Span[] = [];
  readonly counts: Record<string, number> = {};
  readonly #lines: Line[] = [];
  #time = 0;

  get time(): number {
    return this.#time;
  }

  now(): number {
    return ++this.#time;
  }

  begin(): Span {
    return { began: this.now(), ended: Number.POSITIVE_INFINITY };
  }

  count(name: string): void {
    this.counts[name] = (this.counts[name] ?? 0) + 1;
  }

  /** A line without a path concerns all files. */
  note(path: string | undefined, text: string): void {
    this.#lines.push({ time: this.now(), path, text });
  }

  async fault(name: string, during: () => Promise<void>): Promise<void> {
    const span = this.begin();
    this.faults.push(span);
    this.count(`fault: ${name}`);
    this.note(undefined, `fault: ${name}`);
    await during();
    this.note(undefined, `end of the fault: ${name}`);
    span.ended = this.now();
  }

  /** The last lines about a path, or about all paths, up to a time. */
  describe(path: string | undefined, until = this.#time): string {
    const lines = this.#lines.filter((line) => line.time <= until && (line.path ?? path) === (path ?? line.path));
    return lines
      .slice(-shownLinesMax)
      .map(({ time, text }) => `${String(time).padStart(7)}  ${text}`)
      .join("\n");
  }
}

/** One line that names its change, padded to a size. */
export function contentOf(name: string, sizeBytes: number): string {
  return `${`${name} `.padEnd(sizeBytes - 1, `${name}.`)}\n`;
}

/** The name and size of each line. */
export function summarize(content: string | undefined): string {
  if (content === undefined) return "no file";
  const lines = linesOf(content).map((line) => `${JSON.stringify(line.split(" ")[0]?.slice(0, 12))}:${line.length}`);
  return `[${lines.join(" ").replaceAll(/"|:64\b/g, "")}]`;
}

export function linesOf(content: string | undefined): string[] {
  return content?.match(/[^\n]*\n|[^\n]+/g) ?? [];
}
