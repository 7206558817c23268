/**
 * `artifacts save|restore|ls|show|rm|prune|env|run`: shares engines' compile caches between machines, which saves
 * minutes at startup. Exit code 3 means that no set exists and the engine must compile.
 */

import { hostname } from "node:os";
import type { Command } from "commander";
import { type ArtifactKey, describeKey } from "../../artifacts/artifact-key.ts";
import { type ArtifactOwner, type ArtifactSet, type Saved } from "../../artifacts/artifact-sets.ts";
import { filesOf } from "../../artifacts/manifest.ts";
import { findTree } from "../../artifacts/tree.ts";
import { HeadpondError, isHeadpondError } from "../../base/errors.ts";
import { orUndefined } from "../../base/lenient.ts";
import { modelLabel } from "../../base/models/model-label.ts";
import { parsePath, rootPath } from "../../base/path.ts";
import { shell } from "../../base/shell.ts";
import { formatBytes, formatCount, formatDuration, parseDurationMs } from "../../base/units.ts";
import { type Commands, leaf } from "../core/command.ts";
import type { Context } from "../core/context.ts";
import { modelHelp } from "../core/help.ts";
import { allVersionsPath } from "../core/hub-path.ts";
import type { Column } from "../core/output.ts";
import { formatTime } from "../fs/list.ts";
import { engineCaches } from "./engine-caches.ts";
import { untilCompiled } from "./engine-ready.ts";
import {
  beforeEngine,
  type Flags,
  findSet,
  keyOfFlags,
  ownerOf,
  restoreSet,
  setsOf,
  sharedOwnerOf,
  withKeyFlags,
} from "./key-flags.ts";
import { outdatedSets } from "./outdated-sets.ts";
import { addRun } from "./run-command.ts";
import { makePipesBlocking } from "./shared-pipes.ts";

/** An engine that is still compiling changes its files, so a save is retried. */
const attemptsMax = 5;
const attemptPauseMs = 2000;
const pruneOlderDefault = "30d";

export function addArtifacts({ program, signal }: Commands): void {
  const artifacts = program
    .command("artifacts")
    .description("Save and restore the compile caches of inference engines");
  addSave(artifacts, signal);
  addRestore(artifacts, signal);
  addRun(artifacts, signal);
  addList(artifacts, signal);
  addRemove(artifacts, signal);
  addEnvironment(artifacts, signal);
}

function addSave(artifacts: Command, signal: AbortSignal): void {
  const save = leaf(
    artifacts,
    "save",
    "Save the compile caches of a running engine",
    "headpond artifacts save /models/org/name ~/.cache/vllm --engine vllm-0.12 --layout tp4",
    {
      details:
        "A set of artifacts belongs to one model version, engine, GPU and layout. An existing set is never replaced.",
    },
  )
    .argument("<model>", modelHelp)
    .argument("<directory...>", "Cache directories to save");
  withKeyFlags(save)
    .option("--commit <commit>", "Model version, as a full commit id (default: the current version)")
    .option("--shared", "Save the set for all versions of the model, as `headpond run` does")
    .option("--ready <url>", "First wait until this URL returns 200 and the caches stop changing")
    .option("--while <pid>", "With --ready: fail if this process exits before the engine is ready")
    .run<[string, readonly string[]]>(signal, async (context, flags, word, directories) => {
      // The engine is logging to the same pipes.
      if (flags["ready"] !== undefined) makePipesBlocking();
      const { key, facts: machine } = await keyOfFlags(flags);
      const version = await ownerOf(context, word, flags["commit"]);
      const owner = flags["shared"] === true ? sharedOwnerOf(context, version) : version;
      const facts = owner === version ? machine : { ...machine, commit: version.commit };
      const there = await setsOf(context).find(owner, key);
      // No need to wait if the set already exists.
      if (there === undefined && flags["ready"] !== undefined) await waitForEngine(context, flags, directories);
      const { state, manifest } =
        there === undefined
          ? await saveWhenAtRest(context, owner, key, facts, directories)
          : { state: "there", manifest: there };
      const { savedBy, savedMs, sizeBytes } = manifest;
      const files = filesOf(manifest).length;
      context.output.result(
        { state, path: setsOf(context).pathOf(owner, key), ...owner, savedBy, files, sizeBytes },
        () => {
          const what = `${describeKey(key)} of ${owner.model} (${owner.commit.slice(0, 12)})`;
          context.output.line(
            state === "saved"
              ? `saved ${formatCount(files, "file")}, ${formatBytes(sizeBytes)}: ${what}`
              : `${what} is there already, saved by ${savedBy} at ${formatTime(savedMs)}: it stays as it is`,
          );
        },
      );
    });
}

function addRestore(artifacts: Command, signal: AbortSignal): void {
  const restore = leaf(
    artifacts,
    "restore",
    "Restore compile caches before an engine starts",
    "headpond artifacts restore /models/org/name ~/.cache/vllm --engine vllm-0.12 --layout tp4 || true",
    {
      details:
        "Exits with code 3 if there is no matching set, in which case the engine has to compile. --timeout defaults to 15s.",
    },
  )
    .argument("<model>", modelHelp)
    .argument("<directory...>", "Target directories, in the order in which they were saved");
  withKeyFlags(beforeEngine(restore))
    .option("--commit <commit>", "Model version, as a full commit id (default: the current version)")
    .option("--replace", "Overwrite directories that contain other files")
    .run<[string, readonly string[]]>(signal, async (context, flags, word, directories) => {
      const { key } = await keyOfFlags(flags);
      const owner = await ownerOf(context, word, flags["commit"]);
      const restored = await restoreSet(
        context,
        await findSet(context, owner, key),
        directories,
        flags["replace"] === true,
      );
      context.output.result({ ...restored, ...owner }, () => {
        const { state, files, sizeBytes, durationMs } = restored;
        const size = `${formatCount(files, "file")}, ${formatBytes(sizeBytes)}`;
        context.output.line(
          state === "installed" ? `restored ${size} in ${formatDuration(durationMs)}` : `there already: ${size}`,
        );
      });
    });
}

function addList(artifacts: Command, signal: AbortSignal): void {
  leaf(artifacts, "ls", "List saved artifact sets", "headpond artifacts ls /models/org/name", { isDefault: true })
    .argument("[model]", "List only the sets of this model")
    .run(signal, async (context, _flags, word: string | undefined) => {
      const sets = await setsOf(context).list(word === undefined ? rootPath : await allVersionsPath(context, word));
      context.output.list(sets, setColumns, "nothing is saved: see headpond artifacts run --help");
    });
  const show = leaf(
    artifacts,
    "show",
    "Show the details of one artifact set",
    "headpond artifacts show /models/org/name --engine vllm-0.12 --layout tp4",
  ).argument("<model>", modelHelp);
  withKeyFlags(show)
    .option("--commit <commit>", "Model version, as a full commit id (default: the current version)")
    .run(signal, async (context, flags, word: string) => {
      const { key } = await keyOfFlags(flags);
      const owner = await ownerOf(context, word, flags["commit"]);
      const found = await findSet(context, owner, key);
      const { manifest } = found;
      context.output.result(manifest, () => {
        const { facts, savedBy, savedMs, sizeBytes, trees } = manifest;
        context.output.facts([
          ["path", setsOf(context).pathOf(found.owner, found.key)],
          ["model", `${owner.model} at ${owner.commit}`],
          ["saved", `${formatTime(savedMs)} by ${savedBy}`],
          ...Object.entries(facts),
          ["size", `${formatBytes(sizeBytes)} in ${formatCount(filesOf(manifest).length, "file")}`],
          ...trees.map(({ savedFrom }) => ["from", savedFrom] as const),
        ]);
      });
    });
}

function addRemove(artifacts: Command, signal: AbortSignal): void {
  leaf(artifacts, "rm", "Remove artifact sets", "headpond artifacts rm /artifacts/models/org/name")
    .argument("<path>", "Path of a set as shown by `artifacts ls -v`, or a directory above several")
    .run(signal, async (context, _flags, word: string) => {
      const path = parsePath(word);
      const all = await setsOf(context).list(rootPath);
      const removed = all.filter((set) => set.path === path || set.path.startsWith(`${path}/`));
      if (removed.length === 0)
        throw new HeadpondError("not-found", `${path} has no artifacts: see headpond artifacts ls`);
      await removeAll(context, removed);
    });
  leaf(
    artifacts,
    "prune",
    "Remove unused artifact sets, and those of outdated model versions",
    "headpond artifacts prune --older 7d --plan",
    {
      details:
        "A set of one version stays if an alias points to that version or a policy retains it. A set that all versions share stays if it was used within --older.",
    },
  )
    .option("--older <duration>", "Remove only sets older than this", pruneOlderDefault)
    .option("--plan", "List the sets without removing them")
    .run(signal, async (context, flags) => {
      const savedBeforeMs = context.clock.wallMs() - parseDurationMs(String(flags["older"]));
      const sets = setsOf(context);
      const outdated = await outdatedSets(context.client(), await sets.list(rootPath), savedBeforeMs, signal);
      const removed = [...outdated, ...(await sets.leftovers())];
      if (flags["plan"] === true) context.output.list(removed, setColumns, "nothing to remove");
      else await removeAll(context, removed);
    });
}

function addEnvironment(artifacts: Command, signal: AbortSignal): void {
  leaf(
    artifacts,
    "env",
    "Print environment variables that put all compile caches in one directory",
    'eval "$(headpond artifacts env /var/cache/engine)"',
    { isCluster: true },
  )
    .argument("<directory>", "Directory for the caches")
    .run(signal, async (context, _flags, directory: string) => {
      const variables = engineCaches(directory);
      context.output.result(variables, () => {
        for (const [name, value] of Object.entries(variables)) {
          context.output.line(shell`export ${name}=${value}`);
        }
      });
    });
}

const setColumns: readonly Column<ArtifactSet>[] = [
  { title: "MODEL", value: ({ model }) => modelLabel(model) },
  { title: "VERSION", value: ({ commit }) => commit.slice(0, 12) },
  { title: "FOR", value: ({ key }) => describeKey(key) },
  { title: "SIZE", value: ({ sizeBytes }) => formatBytes(sizeBytes), align: "right" },
  { title: "SAVED", dropOrder: 2, value: ({ savedMs }) => formatTime(savedMs) },
  { title: "USED", dropOrder: 1, value: ({ usedMs }) => (usedMs === undefined ? "-" : formatTime(usedMs)) },
  { title: "PATH", dropOrder: 1, value: ({ path }) => path },
];

async function saveWhenAtRest(
  context: Context,
  owner: ArtifactOwner,
  key: ArtifactKey,
  facts: Readonly<Record<string, string>>,
  directories: readonly string[],
): Promise<Saved> {
  for (let attempt = 1; ; attempt++) {
    const trees = await Promise.all(directories.map(findTree));
    try {
      const saved = await setsOf(context).save(owner, key, { trees, facts, savedBy: hostname() });
      const leftOut = saved.state === "saved" ? trees.flatMap((tree) => tree.leftOut) : [];
      for (const what of leftOut.slice(0, 10)) context.output.note(`left out: ${what}`);
      if (leftOut.length > 10) context.output.note(`left out: ${leftOut.length - 10} more`);
      return saved;
    } catch (error) {
      if (!isHeadpondError(error, "version-mismatch") || attempt === attemptsMax) throw error;
      await context.clock.sleep(attemptPauseMs, context.signal);
    }
  }
}

async function waitForEngine(context: Context, flags: Flags, directories: readonly string[]): Promise<void> {
  const url = URL.parse(String(flags["ready"]));
  if (url === null || !/^https?:$/.test(url.protocol)) {
    throw new HeadpondError(
      "invalid",
      `--ready ${flags["ready"]}: write an address, e.g. http://127.0.0.1:8000/health`,
    );
  }
  const pid = flags["while"] === undefined ? undefined : Number(flags["while"]);
  if (pid !== undefined && !(Number.isSafeInteger(pid) && pid > 0)) {
    throw new HeadpondError("invalid", `--while ${flags["while"]}: expected a process id`);
  }
  const { clock, signal } = context;
  await untilCompiled({ url, directories, clock, signal, isRunning: () => pid === undefined || isRunning(pid) });
}

function isRunning(pid: number): boolean {
  return orUndefined(() => process.kill(pid, 0)) ?? false;
}

async function removeAll(context: Context, removed: readonly ArtifactSet[]): Promise<void> {
  for (const set of removed) await setsOf(context).remove(set);
  context.output.result(removed, () => {
    for (const { path, sizeBytes } of removed) context.output.line(`removed ${path} (${formatBytes(sizeBytes)})`);
    if (removed.length === 0) context.output.line("nothing to remove");
  });
}
