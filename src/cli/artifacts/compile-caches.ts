/**
 * Prepares the compile caches of an engine that is about to start: restores the matching set, or starts a helper that
 * saves one when the engine is ready. Errors are only reported, since the engine can start without a set.
 */

import { existsSync } from "node:fs";
import { homedir } from "node:os";
import { join, resolve } from "node:path";
import { type ArtifactKey, describeKey, directoryName } from "../../artifacts/artifact-key.ts";
import { type ArtifactOwner, anyCommit, type FoundSet } from "../../artifacts/artifact-sets.ts";
import { isSufficient, keysOf, restoreBest, type WantedSet } from "../../artifacts/shared-sets.ts";
import { ignoring, isHeadpondError, toHeadpondError } from "../../base/errors.ts";
import { formatBytes, formatCount, formatDuration } from "../../base/units.ts";
import type { Leaf } from "../core/command.ts";
import type { Context } from "../core/context.ts";
import { engineCaches } from "./engine-caches.ts";
import { type Environment, startHelper } from "./engine-process.ts";
import { type Flags, findSet, restoreSet, setsOf } from "./key-flags.ts";

/** The engines' default ports. */
const sglangPort = 30_000;
const otherPort = 8000;

/** With `shared`, that set is preferred and saved, and the version's own is only restored. */
export type Wanted = { readonly owner: ArtifactOwner; readonly key: ArtifactKey; readonly shared?: WantedSet };

export function withCacheFlags(command: Leaf): Leaf {
  return command
    .option("--dir <directory>", "Cache directory; use the same path on all machines (default: in ~/.cache/headpond)")
    .option("--ready <url>", "URL that returns 200 when the engine is ready (default: /health on its --port)");
}

/** The directory for everything that Headpond prepares for engines on this machine. */
export function enginesDirectory(flags: Flags): string {
  const cacheHome = process.env["XDG_CACHE_HOME"] || join(homedir(), ".cache");
  return resolve(String(flags["dir"] ?? join(cacheHome, "headpond/engines")));
}

/** Returns the variables that point the engine at its caches. `args` are the engine's arguments. */
export async function prepareCompileCaches(
  context: Context,
  flags: Flags,
  args: readonly string[],
  findWanted: () => Promise<Wanted>,
): Promise<Environment> {
  let directory = join(enginesDirectory(flags), "unknown");
  try {
    const wanted = await findWanted();
    const { owner, key, shared } = wanted;
    const ownDirectory = directoryOf(flags, key, owner.commit);
    directory = shared ? directoryOf(flags, shared.key, shared.visibleCommit ?? anyCommit) : ownDirectory;
    const ready = String(flags["ready"] ?? `http://127.0.0.1:${portOf(key.engine, args)}/health`);
    const save = (as: ArtifactKey): void => saveWhenReady(context, { ...wanted, key: as }, directory, ready);
    if (shared === undefined) {
      const found = await findSet(context, owner, key).catch((error: unknown) => {
        if (isHeadpondError(error, "not-found")) save(key);
        throw error;
      });
      await restore(context, found, directory);
      return engineCaches(directory);
    }
    const found = await restoreShared(context, shared, directory);
    if (found !== undefined && isSufficient(shared, found.manifest)) return engineCaches(directory);
    const manifest = await setsOf(context).find(owner, key);
    if (manifest !== undefined) {
      directory = ownDirectory;
      await restore(context, { owner, key, manifest }, directory);
    } else if (found !== undefined) {
      save(keysOf(shared)[0]);
    } else {
      const what = `${describeKey(key)} with these arguments and this configuration`;
      context.output.note(`headpond: no artifacts of ${shared.owner.model} for ${what}, the engine has to compile`);
      save(shared.key);
    }
  } catch (error) {
    context.output.note(`headpond: ${toHeadpondError(error).message}`);
  }
  return engineCaches(directory);
}

/** Without a master: the directory of an earlier start on this machine, if there is one. */
export function localCompileCaches(flags: Flags, { owner, key, shared }: Wanted): Environment {
  const own = directoryOf(flags, key, owner.commit);
  const directory =
    shared && !existsSync(own) ? directoryOf(flags, shared.key, shared.visibleCommit ?? anyCommit) : own;
  return existsSync(directory) ? engineCaches(directory) : {};
}

/** The same on every machine, since caches contain their paths. It has no commas, which compilers treat as separators. */
function directoryOf(flags: Flags, key: ArtifactKey, commit: string): string {
  return join(enginesDirectory(flags), directoryName(key).replace(/[,=]/g, "_"), commit);
}

/** Undefined if there is no usable set. */
async function restoreShared(context: Context, wanted: WantedSet, directory: string): Promise<FoundSet | undefined> {
  const sets = setsOf(context);
  try {
    // The directory has files of its own if an engine has compiled on this machine.
    const found = await restoreBest(sets, wanted, (set) =>
      restore(context, set, directory).catch(ignoring("already-exists")),
    );
    // A user who may only read cannot keep a set from expiring.
    if (found !== undefined) await sets.noteUse(found.owner, found.key).catch(() => {});
    return found;
  } catch (error) {
    if (!isHeadpondError(error, "corrupt", "denied")) throw error;
    context.output.note(`headpond: ${error.message}`);
    return undefined;
  }
}

async function restore(context: Context, set: FoundSet, directory: string): Promise<void> {
  const { state, files, sizeBytes, durationMs } = await restoreSet(context, set, [directory], false);
  if (state !== "installed") return;
  context.output.note(
    `restored ${formatCount(files, "compiled file")}, ${formatBytes(sizeBytes)}, in ${formatDuration(durationMs)}`,
  );
}

export function portOf(engine: string, args: readonly string[]): number {
  const at = args.findIndex((word) => word === "--port" || word.startsWith("--port="));
  const given = Number(args[at]?.split("=")[1] ?? args[at + 1]);
  if (at >= 0 && Number.isInteger(given)) return given;
  return engine.startsWith("sglang") ? sglangPort : otherPort;
}

/** The helper exits when it is done or the engine exits. */
function saveWhenReady(context: Context, { owner, key, shared }: Wanted, directory: string, readyUrl: string): void {
  const words = ["artifacts", "save", owner.model, directory, "--commit", owner.commit];
  if (shared !== undefined) words.push("--shared");
  words.push("--engine", key.engine, "--gpu", key.gpu, "--layout", key.layout);
  for (const [name, value] of Object.entries(key.labels)) words.push("--label", `${name}=${value}`);
  startHelper(context, [...words, "--ready", readyUrl, "--while", String(process.pid)]);
}
