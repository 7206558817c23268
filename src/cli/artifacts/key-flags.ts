/** Shared by the `artifacts` commands: the options that select a set, its location, and restoring it. */

import { type ArtifactKey, artifactKey } from "../../artifacts/artifact-key.ts";
import {
  type ArtifactOwner,
  type ArtifactSet,
  ArtifactSets,
  anyCommit,
  type FoundSet,
  missingSet,
} from "../../artifacts/artifact-sets.ts";
import { findGpu } from "../../artifacts/gpu.ts";
import { install } from "../../artifacts/install.ts";
import { filesOf } from "../../artifacts/manifest.ts";
import { isSharedFormOf } from "../../artifacts/shared-sets.ts";
import { defined } from "../../base/defined.ts";
import { HeadpondError, ignoring } from "../../base/errors.ts";
import { seriesOf } from "../../base/models/model-roots.ts";
import { joinPath, parsePath } from "../../base/path.ts";
import { readCurrent } from "../../client/read-current.ts";
import type { Leaf } from "../core/command.ts";
import type { Context } from "../core/context.ts";
import { modelPath } from "../core/hub-path.ts";
import { machineClient } from "./machine-client.ts";

export type Flags = Readonly<Record<string, unknown>>;

/** Short, because an engine could be compiling instead of waiting for an unreachable cluster. */
const startTimeout = "15s";

/** Shortens the default `--timeout` of commands that delay an engine's start. */
export function beforeEngine(command: Leaf): Leaf {
  return command.setOptionValueWithSource("timeout", startTimeout, "default");
}

/** Adds the options that form a set's key. */
export function withKeyFlags(command: Leaf): Leaf {
  return command
    .requiredOption("--engine <name>", "Engine and version, e.g. vllm-0.12")
    .option("--gpu <name>", "GPU model, e.g. H100; auto detects this machine's GPU", "auto")
    .option("--layout <name>", "Parallel layout, e.g. tp4 or tp8-pp2", "tp1")
    .option("--label <key=value...>", "Additional properties that must match, e.g. quantization=fp8");
}

export function setsOf(context: Context, client = context.client()): ArtifactSets {
  const { config } = context.loadConfig();
  const root = parsePath(config["artifacts.path"]);
  const { clock, signal } = context;
  return new ArtifactSets({ client, root, clock, signal, keepUnusedMs: config["artifacts.keepUnused"] });
}

/** The owner of the sets that this version shares with the others of its model. */
export function sharedOwnerOf(context: Context, { model }: ArtifactOwner): ArtifactOwner {
  return { model: seriesOf(model, parsePath(context.loadConfig().config["gateways.hubRoot"])), commit: anyCommit };
}

/** Lists the shared sets of this version's model, if the caller may see them. */
export async function sharedSetsOf(context: Context, owner: ArtifactOwner): Promise<readonly ArtifactSet[]> {
  const { model } = sharedOwnerOf(context, owner);
  return (await setsOf(context).list(joinPath(model, anyCommit)).catch(ignoring("denied"))) ?? [];
}

/** Finds the set of this version, or else a shared one that `run` has saved from it. Throws `not-found`. */
export async function findSet(context: Context, owner: ArtifactOwner, key: ArtifactKey): Promise<FoundSet> {
  const sets = setsOf(context);
  const own = await sets.find(owner, key);
  if (own !== undefined) return { owner, key, manifest: own };
  for (const set of await sharedSetsOf(context, owner)) {
    const manifest = isSharedFormOf(set.key, key) ? await sets.find(set, set.key) : undefined;
    if (manifest?.facts["commit"] === owner.commit) return { owner: set, key: set.key, manifest };
  }
  throw missingSet(owner, key, await sets.list(owner.model));
}

export async function keyOfFlags(
  flags: Flags,
): Promise<{ readonly key: ArtifactKey; readonly facts: Readonly<Record<string, string>> }> {
  const gpu = flags["gpu"] === "auto" ? await findGpu() : { name: String(flags["gpu"]), driver: undefined };
  const labels = flags["label"] as readonly string[] | undefined;
  const key = artifactKey({
    engine: String(flags["engine"]),
    gpu: gpu.name,
    layout: String(flags["layout"]),
    labels,
  });
  return { key, facts: { gpu: gpu.name, ...defined({ driver: gpu.driver }) } };
}

/** Resolves the model version. */
export async function ownerOf(context: Context, word: string, commit: unknown): Promise<ArtifactOwner> {
  const model = await modelPath(context, word);
  if (commit !== undefined) return { model, commit: checkedCommit(String(commit)) };
  // An alias resolves to another path.
  const { path, commit: present } = await context.client().revision(model, "main", { signal: context.signal });
  return { model: path, commit: present };
}

function checkedCommit(commit: string): string {
  if (/^[0-9a-f]{40}$/.test(commit) || commit === anyCommit) return commit;
  throw new HeadpondError(
    "invalid",
    `--commit ${commit}: write all 40 digits, as headpond models ls --json shows them`,
  );
}

export type Restored = {
  readonly state: "installed" | "there";
  readonly files: number;
  readonly sizeBytes: number;
  readonly durationMs: number;
};

export async function restoreSet(
  context: Context,
  { owner, key, manifest }: FoundSet,
  directories: readonly string[],
  replace: boolean,
): Promise<Restored> {
  const startMs = context.clock.monotonicMs();
  await using client = await machineClient(context);
  const sets = setsOf(context, client);
  const { signal } = context;
  const content = () => sets.open(owner, key, manifest);
  const state = await readCurrent(() => install({ manifest, content, directories, replace, signal }), {
    clock: context.clock,
    signal,
  });
  const durationMs = Math.round(context.clock.monotonicMs() - startMs);
  return { state, files: filesOf(manifest).length, sizeBytes: manifest.sizeBytes, durationMs };
}
