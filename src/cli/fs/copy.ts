/**
 * `fs cp`: copies files and trees between Headpond, the local disk and standard input or output. A download is written
 * to a temporary name and renamed when complete.
 */

import { once } from "node:events";
import { createReadStream, existsSync } from "node:fs";
import { mkdir, open, rename, stat, unlink } from "node:fs/promises";
import { homedir } from "node:os";
import { dirname, join, resolve } from "node:path";
import { fileURLToPath } from "node:url";
import { HeadpondError, isHeadpondError } from "../../base/errors.ts";
import { baseName, isWithin, joinPath, type Path, parsePath, relativePath } from "../../base/path.ts";
import type { HeadpondClient } from "../../client/connect.ts";
import { action, type Commands, habit, leaf } from "../core/command.ts";
import type { Context } from "../core/context.ts";
import { localTree } from "../core/local-tree.ts";
import { namedPaths } from "../core/path-arguments.ts";
import { ProgressBar } from "../core/progress.ts";

export function addFsCopy({ fs, signal }: Commands): void {
  leaf(fs, "cp", "Copy files to, from or within Headpond", "headpond fs cp -r ./model /models/org/name", {
    details: "/path is a Headpond path. ./path and file:/path are local, and - is standard input or output.",
  })
    .argument("<from-and-to...>", "One or more sources, followed by the destination")
    .option("-r, --recursive", "Copy directories with their contents")
    .option("--exclusive", "Fail if the target exists")
    .addOption(habit("-R", "as -r"))
    .addOption(habit("-a", "as -r"))
    .addOption(habit("-p", "times and modes are the copy's own"))
    .addOption(habit("-f", "what is there is replaced"))
    .action(
      action(signal, async (context, flags, words: readonly string[]) => {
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
        for (const source of sources) await copy.run(source, target);
        return copy.finish();
      }),
    );
}

/** Exit code for partial success. */
const partlyDone = 5;

class Copy {
  readonly #context: Context;
  readonly #client: HeadpondClient;
  readonly #options: { readonly recursive: boolean; readonly exclusive: boolean };
  readonly #bar: ProgressBar;
  readonly #beganMs: number;
  #files = 0;
  #bytes = 0;
  #bytesTotal = 0;
  readonly #leftOut: string[] = [];

  constructor(context: Context, options: { readonly recursive: boolean; readonly exclusive: boolean }) {
    this.#context = context;
    this.#client = context.client();
    this.#options = options;
    this.#bar = new ProgressBar(context.output, () => context.clock.monotonicMs());
    this.#beganMs = context.clock.monotonicMs();
  }

  async run(from: Location, to: Location): Promise<void> {
    if (from.kind === "headpond" && to.kind === "local") return this.#download(parsePath(from.path), to.path);
    if (from.kind === "headpond" && to.kind === "standard") return this.#toStandardOutput(parsePath(from.path));
    if (from.kind === "local" && to.kind === "headpond") return this.#upload(from.path, parsePath(to.path));
    if (from.kind === "standard" && to.kind === "headpond") {
      await this.#client.write(parsePath(to.path), this.#counted(process.stdin), this.#writeOptions());
      this.#files++;
      return;
    }
    if (from.kind === "headpond" && to.kind === "headpond")
      return this.#within(parsePath(from.path), parsePath(to.path));
    throw new HeadpondError("invalid", "one side must be a Headpond path: /path is Headpond's, ./path is local");
  }

  /** Throws unless `to` is a directory, as several sources require. */
  async needDirectory(to: Location, word: string): Promise<void> {
    const isOne =
      to.kind === "headpond"
        ? await this.#isHeadpondDirectory(parsePath(to.path))
        : to.kind === "local" && (await isDirectory(to.path));
    if (!isOne) throw new HeadpondError("not-a-directory", `${word} is not a directory: several files cannot go there`);
  }

  /** Prints the summary and returns the exit code. */
  finish(): number {
    const { output, flags } = this.#context;
    this.#bar.clear();
    const leftOut = this.#leftOut.length === 0 ? {} : { leftOut: this.#leftOut };
    output.result({ files: this.#files, bytes: this.#bytes, ...leftOut }, () => {
      if (flags.verbose === true) output.note(`${this.#files} files, ${this.#bytes} bytes`);
      for (const what of this.#leftOut) output.note(`left out: ${what}`);
    });
    return this.#leftOut.length === 0 ? 0 : partlyDone;
  }

  async #download(from: Path, to: string): Promise<void> {
    const status = await this.#client.stat(from, { signal: this.#context.signal }).catch((error: unknown) => {
      throw localHint(from, error);
    });
    const target = (await isDirectory(to)) ? join(to, baseName(from)) : to;
    if (status.kind === "file") return this.#downloadFile(from, target);
    this.#needRecursive(from);
    await mkdir(target, { recursive: true });
    for await (const row of this.#client.list(from, { recursive: true, signal: this.#context.signal })) {
      const local = join(target, relativePath(row.path, from));
      if (row.kind === "directory") await mkdir(local, { recursive: true });
      else await this.#downloadFile(row.path, local);
    }
  }

  async #downloadFile(from: Path, to: string): Promise<void> {
    const file = await this.#client.open(from, { signal: this.#context.signal });
    this.#bytesTotal += file.descriptor.sizeBytes;
    await mkdir(dirname(to), { recursive: true });
    if (this.#options.exclusive && existsSync(to)) throw new HeadpondError("already-exists", `${to} exists`);
    const temporary = `${to}.headpond-${process.pid}.tmp`;
    const handle = await open(temporary, "w");
    try {
      // Unlike `write`, `appendFile` never writes only part of a chunk without an error, e.g. on a full disk.
      for await (const chunk of this.#counted(file.stream({ signal: this.#context.signal })))
        await handle.appendFile(chunk);
      await handle.close();
      await rename(temporary, to);
    } catch (error) {
      await handle.close().catch(() => {});
      await unlink(temporary).catch(() => {});
      const { code = "" } = error as NodeJS.ErrnoException;
      if (code !== "ENOSPC" && code !== "EDQUOT") throw error;
      throw new HeadpondError("no-space", `${to}: not enough disk space: free some, then copy again`, {
        cause: error,
      });
    } finally {
      await file.close();
    }
    this.#files++;
  }

  async #toStandardOutput(from: Path): Promise<void> {
    const file = await this.#client.open(from, { signal: this.#context.signal });
    for await (const chunk of this.#counted(file.stream({ signal: this.#context.signal }))) {
      if (!process.stdout.write(chunk)) await once(process.stdout, "drain");
    }
    await file.close();
    this.#files++;
  }

  async #upload(from: string, to: Path): Promise<void> {
    const local = await stat(from).catch((error: Error) => {
      throw new HeadpondError("not-found", `${from}: ${error.message}`, { cause: error });
    });
    const target = (await this.#isHeadpondDirectory(to)) ? joinPath(to, from.split("/").at(-1) ?? "") : to;
    if (!local.isDirectory()) return this.#uploadFile(from, target, local.size);
    this.#needRecursive(from);
    await this.#client.mkdir(target, { recursive: true, signal: this.#context.signal });
    for await (const entry of localTree(from)) {
      const remote = parsePath(`${target}/${entry.name}`);
      if (entry.kind === "directory") {
        await this.#client.mkdir(remote, { recursive: true, signal: this.#context.signal });
      } else if (entry.kind === "file") await this.#uploadFile(entry.path, remote, entry.sizeBytes);
      else this.#leftOut.push(`${entry.path}: ${entry.why}`);
    }
  }

  async #uploadFile(from: string, to: Path, sizeBytes: number): Promise<void> {
    this.#bytesTotal += sizeBytes;
    const body = this.#counted(createReadStream(from, { highWaterMark: 1024 * 1024 }));
    await this.#client.write(to, body, { ...this.#writeOptions(), sizeBytes });
    this.#files++;
  }

  async #within(from: Path, to: Path): Promise<void> {
    const { signal } = this.#context;
    const status = await this.#client.stat(from, { signal }).catch((error: unknown) => {
      throw localHint(from, error);
    });
    const target = (await this.#isHeadpondDirectory(to)) ? joinPath(to, baseName(from)) : to;
    if (status.kind === "file") return this.#copyFile(from, target);
    this.#needRecursive(from);
    if (isWithin(target, from)) throw new HeadpondError("invalid", `${target} is within ${from}: it would have no end`);
    await this.#client.mkdir(target, { recursive: true, signal });
    for await (const row of this.#client.list(from, { recursive: true, signal })) {
      const copy = parsePath(`${target}/${relativePath(row.path, from)}`);
      if (row.kind === "directory") await this.#client.mkdir(copy, { recursive: true, signal });
      else await this.#copyFile(row.path, copy);
    }
  }

  async #copyFile(from: Path, to: Path): Promise<void> {
    const file = await this.#client.open(from, { signal: this.#context.signal });
    const { sizeBytes } = file.descriptor;
    this.#bytesTotal += sizeBytes;
    const body = this.#counted(file.stream({ signal: this.#context.signal }));
    await this.#client.write(to, body, { ...this.#writeOptions(), sizeBytes }).catch((error: unknown) => {
      throw localHint(to, error);
    });
    await file.close();
    this.#files++;
  }

  async *#counted(chunks: AsyncIterable<Uint8Array>): AsyncGenerator<Uint8Array> {
    for await (const chunk of chunks) {
      this.#bytes += chunk.length;
      const seconds = Math.max(0.001, (this.#context.clock.monotonicMs() - this.#beganMs) / 1000);
      this.#bar.update({
        label: "copying",
        bytesDone: this.#bytes,
        bytesTotal: Math.max(this.#bytesTotal, this.#bytes),
        rate: this.#bytes / seconds,
      });
      yield chunk;
    }
  }

  #writeOptions(): { exclusive: boolean; signal: AbortSignal } {
    return { exclusive: this.#options.exclusive, signal: this.#context.signal };
  }

  #needRecursive(path: string): void {
    if (!this.#options.recursive)
      throw new HeadpondError("is-a-directory", `${path} is a directory: add -r to copy it whole`);
  }

  async #isHeadpondDirectory(path: Path): Promise<boolean> {
    try {
      return (await this.#client.stat(path, { signal: this.#context.signal })).kind === "directory";
    } catch (error) {
      if (error instanceof HeadpondError && error.code === "not-found") return false;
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
  const directory = dirname(path);
  if (directory === "/" || !existsSync(directory)) return error;
  return new HeadpondError(error.code, `${error.message}; ${path} on this machine is written file:${path}`, {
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
