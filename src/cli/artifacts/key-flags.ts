/** Shared by the `artifacts` commands: the options that select a set, its location, and restoring it. */

import { defined } from "../../base/defined.ts";
import { HeadpondError } from "../../base/errors.ts";
import { parsePath } from "../../base/path.ts";
import { readCurrent } from "../../client/read-current.ts";
import type { Leaf } from "../core/command.ts";
import type { Context } from "../core/context.ts";
import { modelPath } from "../core/hub-path.ts";
import { type ArtifactKey, artifactKey } from "./artifact-key.ts";
import { type ArtifactOwner, ArtifactSets, missingSet } from "./artifact-sets.ts";
import { findGpu } from "./gpu.ts";
import { install } from "./install.ts";
import { machineClient } from "./machine-client.ts";
import { filesOf } from "./manifest.ts";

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
  const root = parsePath(context.loadConfig().config["artifacts.path"]);
  return new ArtifactSets({ client, root, clock: context.clock, signal: context.signal });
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

/** Resolves the model version. A set is never used for another version. */
export async function ownerOf(context: Context, word: string, commit: unknown): Promise<ArtifactOwner> {
  const model = await modelPath(context, word);
  if (commit !== undefined) return { model, commit: checkedCommit(String(commit)) };
  // An alias resolves to another path.
  const { path, commit: present } = await context.client().revision(model, "main", { signal: context.signal });
  return { model: path, commit: present };
}

function checkedCommit(commit: string): string {
  if (/^[0-9a-f]{40}$/.test(commit)) return commit;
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

/** Throws `not-found` if the set does not exist. */
export async function restoreSet(
  context: Context,
  owner: ArtifactOwner,
  key: ArtifactKey,
  directories: readonly string[],
  replace: boolean,
): Promise<Restored> {
  const startMs = context.clock.monotonicMs();
  await using client = await machineClient(context);
  const sets = setsOf(context, client);
  const manifest = await sets.find(owner, key);
  if (manifest === undefined) throw missingSet(owner, key, await sets.list(owner.model));
  const { signal } = context;
  const content = () => sets.open(owner, key, manifest);
  const state = await readCurrent(() => install({ manifest, content, directories, replace, signal }), {
    clock: context.clock,
    signal,
  });
  const durationMs = Math.round(context.clock.monotonicMs() - startMs);
  return { state, files: filesOf(manifest).length, sizeBytes: manifest.sizeBytes, durationMs };
}
