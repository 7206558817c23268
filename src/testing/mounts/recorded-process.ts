/** A process whose calls enter the history, with the changes that they acknowledge and the contents that they read. */

import { type Change, type History, type Read, summarize, type Writer } from "./history.ts";
import { type CallName, type MountName, openFlags, type Process, type SystemCalls, SystemError } from "./stage.ts";

export type Descriptor = {
  readonly number: number;
  /** The path that the history knows it by. For a temporary file it is the final one. */
  readonly path: string;
  readonly flags: number;
  readonly opened: number;
  readonly writer: Writer | undefined;
  /** The next publish acknowledges these. */
  readonly pending: Change[];
  lastRead?: Read;
};

/** What a call belongs to. */
type Subject = { readonly path: string; readonly opened?: number; readonly isWriting?: boolean };

export type RecordedParts = {
  readonly history: History;
  readonly process: Process;
  readonly site: MountName;
  readonly name: string;
  /** Runs a call that concerns this path. */
  readonly admit: <T>(path: string, call: () => Promise<T>) => Promise<T>;
};

export class RecordedProcess {
  readonly site: MountName;
  readonly #parts: RecordedParts;
  readonly #open = new Set<Descriptor>();

  constructor(parts: RecordedParts) {
    this.#parts = parts;
    this.site = parts.site;
  }

  /** Records an error as a failure, unless it is ENOENT and `mayBeMissing`, and throws it. */
  async call<Name extends CallName>(
    subject: Subject & { readonly mayBeMissing?: boolean },
    name: Name,
    ...args: Parameters<SystemCalls[Name]>
  ): Promise<ReturnType<SystemCalls[Name]>> {
    const { history, process, site, admit } = this.#parts;
    const { path, opened: began = history.now(), isWriting = false } = subject;
    const call = `${this.#parts.name} ${name}(${args.map((each, index) => describe(name, index, each)).join(", ")})`;
    history.note(path, `${call} ...`);
    try {
      const result = await admit(path, () => process.call(name, ...args));
      history.note(path, `${call} = ${typeof result === "string" ? summarize(result) : (result ?? "ok")}`);
      history.count(`call: ${name}`);
      return result;
    } catch (error) {
      if (!(error instanceof SystemError)) throw error;
      const { errno } = error;
      history.note(path, `${call} = ${errno}`);
      history.count(`error: ${errno} at ${name}`);
      const span = { site, path, began, ended: history.now() };
      if (errno === "ENOENT" && subject.mayBeMissing === true) history.reads.push({ ...span, content: undefined });
      else history.failures.push({ ...span, call: name, errno, isWriting });
      throw error;
    }
  }

  /** With `content`, the open begins a change that replaces the file. */
  async open(path: string, flags: number, content?: string): Promise<Descriptor> {
    const { history, site } = this.#parts;
    const span = history.begin();
    const writer = flags === openFlags.readOnly ? undefined : { ...span, site, path };
    if (writer !== undefined) history.writers.push(writer);
    const pending = content === undefined ? [] : [this.begin(path, content, writer)];
    const subject = { path, isWriting: writer !== undefined, mayBeMissing: (flags & openFlags.create) === 0 };
    try {
      const number = await this.call(subject, "open", path, flags);
      const descriptor = { number, path, flags, opened: span.began, writer, pending };
      this.#open.add(descriptor);
      return descriptor;
    } catch (error) {
      this.#settle(pending, "failed");
      if (writer !== undefined) writer.ended = history.now();
      throw error;
    }
  }

  /** Opens a file of which the history knows nothing but its calls. */
  async openTemporary(name: string, flags: number, path: string): Promise<Descriptor> {
    const opened = this.#parts.history.now();
    const number = await this.call({ path }, "open", name, flags);
    const descriptor = { number, path, flags, opened, writer: undefined, pending: [] };
    this.#open.add(descriptor);
    return descriptor;
  }

  async read(file: Descriptor, awaited?: number): Promise<string> {
    const { history, site } = this.#parts;
    const { path, opened: began, lastRead: previous } = file;
    const content = await this.call(subjectOf(file), "read", file.number);
    const times = { began, ended: history.now(), ...(awaited !== undefined && { awaited }) };
    file.lastRead = { site, path, content, ...times, ...(previous && { previous }) };
    history.reads.push(file.lastRead);
    return content;
  }

  append(file: Descriptor, record: string): Promise<void> {
    file.pending.push(this.begin(file.path, record, file.writer));
    return this.write(file, record);
  }

  write(file: Descriptor, text: string): Promise<void> {
    const writing = this.call(subjectOf(file), "write", file.number, text);
    return (file.flags & openFlags.dataSync) === 0 ? writing : this.acknowledging(file.pending, writing);
  }

  fsync(file: Descriptor): Promise<void> {
    return this.acknowledging(file.pending, this.call(subjectOf(file), "fsync", file.number));
  }

  async close(file: Descriptor): Promise<void> {
    this.#open.delete(file);
    try {
      await this.acknowledging(file.pending, this.call(subjectOf(file), "close", file.number));
    } finally {
      if (file.writer !== undefined) file.writer.ended = this.#parts.history.now();
    }
  }

  /** After an error, which has told the program that its changes are lost. */
  async closeAll(): Promise<void> {
    for (const file of this.#open) {
      const lost = file.pending.splice(0);
      await this.close(file).catch(unlessSystemError);
      this.#settle(lost, "failed");
    }
  }

  /** The outcome of its pending changes stays unknown. */
  async kill(signal: Parameters<Process["kill"]>[0]): Promise<void> {
    const { history, process, name } = this.#parts;
    history.note(undefined, `${name} gets ${signal} ...`);
    await process.kill(signal);
    history.note(undefined, `${name} has ended`);
  }

  begin(path: string, content: string | undefined, writer?: Writer): Change {
    const { history, site } = this.#parts;
    const change: Change = { ...history.begin(), site, path, content, writer, outcome: "unknown" };
    history.changes.push(change);
    return change;
  }

  async acknowledging(changes: Change[], call: Promise<void>): Promise<void> {
    try {
      await call;
      this.#settle(changes, "acknowledged");
    } finally {
      this.#settle(changes, "failed");
    }
  }

  #settle(changes: Change[], outcome: Change["outcome"]): void {
    const { history } = this.#parts;
    for (const change of changes.splice(0)) {
      Object.assign(change, { outcome, ended: history.now() });
      history.count(`change: ${outcome}`);
    }
  }
}

export function unlessSystemError(error: unknown): void {
  if (!(error instanceof SystemError)) throw error;
}

function subjectOf({ path, opened, writer }: Descriptor): Subject {
  return { path, opened, isWriting: writer !== undefined };
}

function describe(name: CallName, index: number, argument: string | number): string {
  if (index === 1 && name === "write") return summarize(`${argument}`);
  if (index === 0 || name !== "open") return `${argument}`;
  const flags = Object.entries(openFlags).filter(([, flag]) => (Number(argument) & flag) !== 0);
  return flags.map(([flag]) => flag).join("|") || "readOnly";
}
