/**
 * Prepares the compile caches of an engine that is about to start: restores the matching set, or starts a helper that
 * saves one when the engine is ready. Errors are only reported, since the engine can start without a set.
 */

import { homedir } from "node:os";
import { join, resolve } from "node:path";
import { isHeadpondError, toHeadpondError } from "../../base/errors.ts";
import { formatBytes, formatCount, formatDuration } from "../../base/units.ts";
import type { Leaf } from "../core/command.ts";
import type { Context } from "../core/context.ts";
import { type ArtifactKey, directoryName } from "./artifact-key.ts";
import type { ArtifactOwner } from "./artifact-sets.ts";
import { engineCaches } from "./engine-caches.ts";
import { type Environment, startHelper } from "./engine-process.ts";
import { type Flags, restoreSet } from "./key-flags.ts";

/** The engines' default ports. */
const sglangPort = 30_000;
const otherPort = 8000;

type Wanted = { readonly owner: ArtifactOwner; readonly key: ArtifactKey };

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
  let wanted: Wanted | undefined;
  let directory = join(enginesDirectory(flags), "unknown");
  try {
    wanted = await findWanted();
    const { owner, key } = wanted;
    // One directory per model version. It has no commas, which compilers treat as argument separators.
    directory = join(enginesDirectory(flags), directoryName(key).replace(/[,=]/g, "_"), owner.commit);
    const { state, files, sizeBytes, durationMs } = await restoreSet(context, owner, key, [directory], false);
    if (state === "installed") {
      context.output.note(
        `restored ${formatCount(files, "compiled file")}, ${formatBytes(sizeBytes)}, in ${formatDuration(durationMs)}`,
      );
    }
  } catch (error) {
    context.output.note(`headpond: ${toHeadpondError(error).message}`);
    if (wanted !== undefined && isHeadpondError(error, "not-found")) {
      const ready = String(flags["ready"] ?? `http://127.0.0.1:${portOf(wanted.key.engine, args)}/health`);
      saveWhenReady(context, wanted, directory, ready);
    }
  }
  return engineCaches(directory);
}

export function portOf(engine: string, args: readonly string[]): number {
  const at = args.findIndex((word) => word === "--port" || word.startsWith("--port="));
  const given = Number(args[at]?.split("=")[1] ?? args[at + 1]);
  if (at >= 0 && Number.isInteger(given)) return given;
  return engine.startsWith("sglang") ? sglangPort : otherPort;
}

/** The helper exits when it is done or the engine exits. */
function saveWhenReady(context: Context, { owner, key }: Wanted, directory: string, readyUrl: string): void {
  const words = ["artifacts", "save", owner.model, directory, "--commit", owner.commit];
  words.push("--engine", key.engine, "--gpu", key.gpu, "--layout", key.layout);
  for (const [name, value] of Object.entries(key.labels)) words.push("--label", `${name}=${value}`);
  startHelper(context, [...words, "--ready", readyUrl, "--while", String(process.pid)]);
}
