/**
 * `fs cp`: copies files and trees between Headpond, the local disk and standard input or output. A download is written
 * to a temporary name and renamed when complete.
 */

import { createReadStream, existsSync } from "node:fs";
import { lstat, mkdir, open, rename, stat, unlink } from "node:fs/promises";
import { homedir } from "node:os";
import { dirname, join, resolve } from "node:path";
import { fileURLToPath } from "node:url";
import { HeadpondError, isHeadpondError, partlyDone } from "../../base/errors.ts";
import type { FileStatus } from "../../base/file.ts";
import { markerRank } from "../../base/marker-files.ts";
import { baseName, isWithin, joinPath, type Path, parsePath, relativePath } from "../../base/path.ts";
import { explainSystemError } from "../../base/system-errors.ts";
import type { HeadpondClient, HeadpondFile } from "../../client/connect.ts";
import { SourceFile } from "../../io/disk/source-file.ts";
import { localTree } from "../../io/disk/walk-tree.ts";
import { type Commands, compatibilityFlag, leaf } from "../core/command.ts";
import type { Context } from "../core/context.ts";
import { downloadOptions } from "../core/download.ts";
import { namedPaths } from "../core/path-arguments.ts";
import { ProgressBar } from "../core/progress.ts";
import { type Pause, readWithDeadline, transferWithDeadline } from "../core/wait-deadline.ts";
import { createLink, createLocalLink, printFile } from "./links.ts";

export function addFsCopy({ fs, signal }: Commands): void {
  leaf(fs, "cp", "Copy files to, from or within Headpond", "headpond fs cp -r ./model /models/org/name", {
    details:
      "/path is a Headpond path. ./path and file:/path are local, and - is standard input or output. A symbolic link that you name is followed; those inside a Headpond tree are copied as links.",
  })
    .argument("<from-and-to...>", "One or more sources, followed by the destination")
    .option("-r, --recursive", "Copy directories with their contents")
    .option("--exclusive", "Fail if the target exists")
    .addOption(compatibilityFlag("-R", "as -r"))
    .addOption(compatibilityFlag("-a", "as -r"))
    .addOption(compatibilityFlag("-p", "times and modes are the copy's own"))
    .addOption(compatibilityFlag("-f", "what is there is replaced"))
    .run(signal, async (context, flags, words: readonly string[]) => {
      const [to, ...reversed] = words.toReversed();
      if (to === undefined || reversed.length === 0) {
        throw new HeadpondError("invalid", "cp needs two paths: a source and a destination");
      }
      const copy = new Copy(context, {
        recursive: ["recursive", "R", "a"].some((flag) => flags[flag] === true),
        exclusive: flags["exclusive"] === true,
      });
      const target = parseLocation(to);
      const sources = await sourcesOf(context, reversed.toReversed());
      if (sources.length > 1) await copy.needDirectory(target, to);
      await copy.run(sources, target);
      return copy.finish();
    });
}

/** Copies one file or creates one directory. The size is undefined for standard input. A higher `rank` comes later. */
type Step = { readonly sizeBytes: number | undefined; readonly rank?: number; readonly run: () => Promise<unknown> };

type Body = (signal: AbortSignal, pause: Pause) => AsyncIterable<Uint8Array>;

class Copy {
  readonly #context: Context;
  readonly #client: HeadpondClient;
  readonly #options: { readonly recursive: boolean; readonly exclusive: boolean };
  readonly #bar: ProgressBar;
  #beganMs = 0;
  #files = 0;
  #bytes = 0;
  #bytesTotal: number | undefined;
  readonly #leftOut: string[] = [];
  /** The source of each planned file. */
  readonly #sources = new Map<string, string>();

  constructor(context: Context, options: { readonly recursive: boolean; readonly exclusive: boolean }) {
    this.#context = context;
    this.#client = context.client();
    this.#options = options;
    this.#bar = new ProgressBar(context.output, () => context.clock.monotonicMs());
  }

  /** Lists all sources before it copies, so that the progress bar has the total from the start. */
  async run(sources: readonly Location[], to: Location): Promise<void> {
    const steps: Step[] = [];
    try {
      for (const source of sources) for (const step of await Array.fromAsync(this.#plan(source, to))) steps.push(step);
    } catch (error) {
      // As with `cp`, the sources before a missing one are still copied.
      steps.push({ sizeBytes: 0, rank: Infinity, run: () => Promise.reject(error as Error) });
    }
    // Readers and archives must not see a marker or an index before its shards.
    steps.sort((a, b) => (a.rank ?? 0) - (b.rank ?? 0));
    const isTotalKnown = steps.every(({ sizeBytes }) => sizeBytes !== undefined);
    this.#bytesTotal = isTotalKnown ? steps.reduce((total, { sizeBytes = 0 }) => total + sizeBytes, 0) : undefined;
    this.#beganMs = this.#context.clock.monotonicMs();
    try {
      for (const step of steps) await step.run();
    } finally {
      this.#bar.clear();
    }
  }

  #plan(from: Location, to: Location): AsyncIterable<Step> | Iterable<Step> {
    if (from.kind === "headpond" && to.kind === "local") return this.#download(parsePath(from.path), to.path);
    if (from.kind === "local" && to.kind === "headpond") return this.#upload(from.path, parsePath(to.path));
    if (from.kind === "headpond" && to.kind === "headpond")
      return this.#within(parsePath(from.path), parsePath(to.path));
    if (from.kind === "headpond" && to.kind === "standard")
      return [{ sizeBytes: undefined, run: () => this.#toStandardOutput(parsePath(from.path)) }];
    if (from.kind === "standard" && to.kind === "headpond")
      return [{ sizeBytes: undefined, run: () => this.#fromStandardInput(parsePath(to.path)) }];
    throw new HeadpondError("invalid", "one side must be a Headpond path: /path is Headpond's, ./path is local");
  }

  /** Throws unless `to` is a directory, as several sources require. */
  async needDirectory(to: Location, word: string): Promise<void> {
    const isOne =
      to.kind === "headpond"
        ? (await this.#directoryAt(parsePath(to.path))) !== undefined
        : to.kind === "local" && (await isDirectory(to.path));
    if (!isOne) throw new HeadpondError("not-a-directory", `${word} is not a directory: several files cannot go there`);
  }

  /** Prints the summary and returns the exit code. */
  finish(): number {
    const { output, flags } = this.#context;
    const leftOut = this.#leftOut.length === 0 ? {} : { leftOut: this.#leftOut };
    output.result({ files: this.#files, bytes: this.#bytes, ...leftOut }, () => {
      if (flags.verbose === true) output.note(`${this.#files} files, ${this.#bytes} bytes`);
      for (const what of this.#leftOut) output.note(`left out: ${what}`);
    });
    return this.#leftOut.length === 0 ? 0 : partlyDone;
  }

  async *#download(from: Path, to: string): AsyncGenerator<Step> {
    const status = await this.#source(from);
    const target = (await isDirectory(to)) ? join(to, baseName(from)) : to;
    if (status.kind === "directory") this.#needRecursive(from);
    for await (const { path, kind, sizeBytes, linkTarget } of this.#tree(status)) {
      const local = path === status.path ? target : join(target, relativePath(path, status.path));
      if (kind !== "directory") this.#claim(local, path);
      if (kind === "directory") yield { sizeBytes: 0, run: () => mkdir(local, { recursive: true }) };
      else if (linkTarget !== undefined) yield { sizeBytes, run: () => this.#downloadLink(target, linkTarget, local) };
      else yield { sizeBytes, run: () => this.#downloadVerified(path, local) };
    }
  }

  #source(path: Path): Promise<FileStatus> {
    return this.#client.followLinks(path, { signal: this.#context.signal }).catch((error: unknown) => {
      throw localHint(path, error);
    });
  }

  async #downloadLink(root: string, target: string, to: string): Promise<void> {
    if (this.#options.exclusive && (await lstat(to).catch(() => undefined)) !== undefined) {
      throw new HeadpondError("already-exists", `${to} exists`);
    }
    if (await createLocalLink(root, target, to)) this.#files++;
    else this.#leftOut.push(`${to}: a link to ${target}, which may lead out of ${root}`);
  }

  /** A file, or a directory followed by everything below it. */
  async *#tree(root: FileStatus): AsyncGenerator<FileStatus> {
    yield root;
    if (root.kind === "directory")
      yield* this.#client.list(root.path, { recursive: true, signal: this.#context.signal });
  }

  /** Starts again once after a digest mismatch, because the worker then fetches a new copy. */
  async #downloadVerified(from: Path, to: string): Promise<void> {
    const bytesBefore = this.#bytes;
    try {
      await this.#downloadFile(from, to);
    } catch (error) {
      if (!isHeadpondError(error, "corrupt") || error.details?.["heldBack"] !== true) throw error;
      this.#bytes = bytesBefore;
      await this.#downloadFile(from, to);
    }
  }

  #downloadFile(from: Path, to: string): Promise<void> {
    return this.#client.withFile(from, (file) => this.#saveFile(file, to), { signal: this.#context.signal });
  }

  async #saveFile(file: HeadpondFile, to: string): Promise<void> {
    await mkdir(dirname(to), { recursive: true });
    if (this.#options.exclusive && existsSync(to)) throw new HeadpondError("already-exists", `${to} exists`);
    const temporary = `${to}.headpond-${process.pid}.tmp`;
    const replaced = await stat(to).catch(() => undefined);
    const handle = await open(temporary, "w", replaced && 0o600);
    try {
      // Some file systems have no modes.
      if (replaced !== undefined) await handle.chmod(replaced.mode & 0o777).catch(() => {});
      // Unlike `write`, `appendFile` never writes only part of a chunk without an error, e.g. on a full disk.
      const chunks = (signal: AbortSignal): AsyncIterable<Uint8Array> =>
        this.#counted(file.stream(downloadOptions(this.#context, signal)));
      await readWithDeadline(this.#context, file.descriptor.path, chunks, (chunk) => handle.appendFile(chunk));
      await handle.close();
      await rename(temporary, to);
    } catch (error) {
      await handle.close().catch(() => {});
      await unlink(temporary).catch(() => {});
      throw explainSystemError(error, to) ?? error;
    }
    this.#files++;
  }

  async #toStandardOutput(from: Path): Promise<void> {
    await printFile(this.#context, from, (file, signal) => {
      this.#bytesTotal = file.sizeBytes;
      return this.#counted(file.stream(downloadOptions(this.#context, signal)));
    });
    this.#files++;
  }

  async #fromStandardInput(to: Path): Promise<void> {
    await this.#write(to, (_signal, pause) => paused(process.stdin, pause));
    this.#files++;
  }

  async *#upload(from: string, to: Path): AsyncGenerator<Step> {
    const local = await stat(from).catch((error: Error) => {
      throw new HeadpondError("not-found", `${from}: ${error.message}`, { cause: error });
    });
    const target = await this.#destination(to, from.split("/").at(-1) ?? "");
    if (!local.isDirectory()) {
      this.#claim(target, from);
      yield {
        sizeBytes: local.size,
        rank: markerRank(baseName(target)),
        run: () => this.#uploadFile(from, target, local.size),
      };
      return;
    }
    this.#needRecursive(from);
    yield this.#makeDirectory(target);
    for await (const entry of localTree(from)) {
      const remote = parsePath(`${target}/${entry.name}`);
      if (entry.kind === "directory") yield this.#makeDirectory(remote);
      else if (entry.kind === "left-out") this.#leftOut.push(`${entry.path}: ${entry.why}`);
      else {
        this.#claim(remote, entry.path);
        // The file may have changed since it was listed.
        const run = async (): Promise<void> => this.#uploadFile(entry.path, remote, (await stat(entry.path)).size);
        yield { sizeBytes: entry.sizeBytes, rank: markerRank(baseName(remote)), run };
      }
    }
  }

  #makeDirectory(path: Path): Step {
    return { sizeBytes: 0, run: () => this.#client.mkdir(path, { recursive: true, signal: this.#context.signal }) };
  }

  async #uploadFile(from: string, to: Path, sizeBytes: number): Promise<void> {
    const body: Body = (_signal, pause) => paused(createReadStream(from, { highWaterMark: 1024 * 1024 }), pause);
    // `--timeout` must not count waits for the local file, which another thread would hide.
    const isTimed = this.#context.flags.timeout !== undefined;
    const source = isTimed
      ? undefined
      : await SourceFile.at(from, { mayGrow: true, mayMove: true }).catch(() => undefined);
    await this.#write(to, body, { sizeBytes }, source);
    this.#files++;
  }

  async *#within(from: Path, to: Path): AsyncGenerator<Step> {
    const status = await this.#source(from);
    const target = await this.#destination(to, baseName(from));
    if (status.kind === "directory") {
      this.#needRecursive(from);
      if (isWithin(target, status.path))
        throw new HeadpondError("invalid", `${target} is within ${from}: a directory cannot be copied into itself`);
    }
    for await (const { path, kind, sizeBytes, linkTarget } of this.#tree(status)) {
      const copy = path === status.path ? target : parsePath(`${target}/${relativePath(path, status.path)}`);
      if (kind !== "directory") this.#claim(copy, path);
      if (kind === "directory") yield this.#makeDirectory(copy);
      else if (linkTarget !== undefined) yield { sizeBytes, run: () => this.#copyLink(linkTarget, copy) };
      else yield { sizeBytes, rank: markerRank(baseName(copy)), run: () => this.#copyFile(path, copy) };
    }
  }

  async #copyLink(target: string, to: Path): Promise<void> {
    await createLink(this.#context, target, to, { replace: !this.#options.exclusive });
    this.#files++;
  }

  async #copyFile(from: Path, to: Path): Promise<void> {
    const context = this.#context;
    const { signal } = context;
    const copy = async (file: HeadpondFile): Promise<void> => {
      const body: Body = async function* (stop, pause) {
        for await (const chunk of file.stream(downloadOptions(context, stop)))
          yield await pause(Promise.resolve(chunk));
      };
      await this.#write(to, body, { sizeBytes: file.sizeBytes }).catch((error: unknown) => {
        throw localHint(to, error);
      });
    };
    await this.#client.withFile(from, copy, { signal });
    this.#files++;
  }

  async *#counted(chunks: AsyncIterable<Uint8Array>, file = { bytes: 0 }): AsyncGenerator<Uint8Array> {
    this.#reach(file, 0);
    for await (const chunk of chunks) {
      this.#reach(file, file.bytes + chunk.length);
      yield chunk;
    }
  }

  /** A file that is sent again counts once. */
  #reach(file: { bytes: number }, position: number): void {
    this.#bytes += position - file.bytes;
    file.bytes = position;
    if (position === 0) return;
    const seconds = Math.max(0.001, (this.#context.clock.monotonicMs() - this.#beganMs) / 1000);
    const rate = this.#bytes / seconds;
    const bytesTotal = this.#bytesTotal === undefined ? undefined : Math.max(this.#bytesTotal, this.#bytes);
    const etaSeconds = bytesTotal === undefined ? undefined : (bytesTotal - this.#bytes) / rate;
    this.#bar.update({ label: "copying", bytesDone: this.#bytes, bytesTotal, rate, etaSeconds });
  }

  /** `source`: the file that `body` reads. */
  #write(to: Path, body: Body, size: { readonly sizeBytes?: number } = {}, source?: SourceFile): Promise<unknown> {
    const { exclusive } = this.#options;
    const file = { bytes: 0 };
    const localFile = source && {
      source,
      onProgress: (position: number) => this.#reach(file, position),
      beforeEnd: async () => {},
    };
    return transferWithDeadline(this.#context, to, (signal, pause) => {
      const open = () => this.#counted(body(signal, pause), file);
      // Standard input has no size, and cannot be read again for another worker.
      return this.#client.write(to, size.sizeBytes === undefined ? open() : open, {
        ...size,
        exclusive,
        localFile,
        signal,
      });
    });
  }

  #claim(target: string, source: string): void {
    const first = this.#sources.getOrInsert(target, source);
    if (first !== source)
      throw new HeadpondError(
        "invalid",
        `${source} would replace the copy of ${first} at ${target}: copy it elsewhere`,
      );
  }

  #needRecursive(path: string): void {
    if (!this.#options.recursive)
      throw new HeadpondError("is-a-directory", `${path} is a directory: add -r to copy it whole`);
  }

  /** `to`, or `name` within it if it is a directory. */
  async #destination(to: Path, name: string): Promise<Path> {
    const directory = await this.#directoryAt(to);
    return directory === undefined ? to : joinPath(directory, name);
  }

  /** The real path of the directory that `path` leads to, if any. */
  async #directoryAt(path: Path): Promise<Path | undefined> {
    try {
      const status = await this.#client.followLinks(path, { signal: this.#context.signal });
      return status.kind === "directory" ? status.path : undefined;
    } catch (error) {
      if (isHeadpondError(error, "not-found")) return undefined;
      throw error;
    }
  }
}

async function isDirectory(path: string): Promise<boolean> {
  return (await stat(path).catch(() => undefined))?.isDirectory() === true;
}

/** Resolves the sources. Headpond patterns are expanded here, local ones by the shell. */
async function sourcesOf(context: Context, words: readonly string[]): Promise<readonly Location[]> {
  const sources: Location[] = [];
  for (const word of words) {
    const location = parseLocation(word);
    if (location.kind !== "headpond" || !/[*?[]/.test(location.path)) sources.push(location);
    else {
      const paths = await namedPaths(context.client(), [location.path], context.signal);
      sources.push(...paths.map((path) => ({ kind: "headpond", path }) as const));
    }
  }
  return sources;
}

/** `/tmp/x` is a Headpond path. If it looks local, the error explains the `file:` prefix. */
function localHint(path: Path, error: unknown): unknown {
  if (!isHeadpondError(error, "not-found", "no-mount")) return error;
  // The first name, such as /tmp or /home: deeper directories of a target may not exist yet.
  const top = path.split("/", 2).join("/");
  if (top === path || !existsSync(top)) return error;
  return new HeadpondError(error.code, `${error.message}; ${path} on this machine is written file://${path}`, {
    cause: error,
  });
}

/** One side of a copy: `/path` is in Headpond; `./`, `../`, `~` and `file:` are local; `-` is stdin or stdout. */
type Location =
  | { readonly kind: "headpond"; readonly path: string }
  | { readonly kind: "local"; readonly path: string }
  | { readonly kind: "standard" };

function parseLocation(word: string): Location {
  if (word === "-") return { kind: "standard" };
  if (word.startsWith("/")) return { kind: "headpond", path: word };
  if (word === "." || word === ".." || word.startsWith("./") || word.startsWith("../")) {
    return { kind: "local", path: resolve(word) };
  }
  if (word === "~" || word.startsWith("~/")) return { kind: "local", path: resolve(homedir(), `.${word.slice(1)}`) };
  if (word.startsWith("file://")) return { kind: "local", path: fileURLToPath(word) };
  if (word.startsWith("file:")) return { kind: "local", path: resolve(word.slice(5)) };
  throw new HeadpondError("invalid", `${JSON.stringify(word)}: write /path for Headpond's, ./path for a local one`);
}

/** A slow local source, such as a pipe, is no sign that the cluster is stuck. */
async function* paused(chunks: AsyncIterable<Uint8Array>, pause: Pause): AsyncGenerator<Uint8Array> {
  const iterator = chunks[Symbol.asyncIterator]();
  try {
    for (let next = await pause(iterator.next()); next.done !== true; next = await pause(iterator.next()))
      yield next.value;
  } finally {
    await iterator.return?.();
  }
}
