/**
 * The sets that all versions of a model share, for pods and for `headpond run`. Compiled code does not depend on the
 * weights, so their key has a hash of the engine's other inputs in place of the commit.
 *
 * An engine may see the commit all the same, in its model's path, and then compiles its graphs again for each version.
 * It starts with the shared set too, for its other kernels, and saves the result as a set of its commit.
 */

import { HeadpondError, isHeadpondError } from "../base/errors.ts";
import type { Path } from "../base/path.ts";
import { MiB } from "../base/units.ts";
import { digestHex } from "../io/hash/hash.ts";
import { type ArtifactKey, directoryName, sharingLabels } from "./artifact-key.ts";
import { type ArtifactOwner, type ArtifactSets, anyCommit, type FoundSet } from "./artifact-sets.ts";
import { type ArtifactManifest, isDamage } from "./manifest.ts";

export type WantedSet = {
  readonly owner: ArtifactOwner;
  readonly key: ArtifactKey;
  /** The commit, if it enters the engine's own keys. A set records its saver's commit as the fact `commit`. */
  readonly visibleCommit?: string | undefined;
};

/** The files from which engines take a model's architecture and quantization. */
const configurationNames = [
  ...["config.json", "params.json"],
  ...["hf_quant_config.json", "quantize_config.json", "quant_config.json"],
];
const configurationBytesMax = 16 * MiB;
/** Stands for every adapter. Engines compile for the limits in their options, and not for the adapters that they load. */
export const anyAdapter = "adapter";

export type ModelFile = { readonly sizeBytes: number; readonly read: () => Promise<Uint8Array> };

/** Only the hash of `inputs` is stored, because arguments can contain secrets. */
export function wantedSet(model: Path, key: ArtifactKey, inputs: unknown, visibleCommit?: string): WantedSet {
  const hash = digestHex("sha256", JSON.stringify(inputs)).slice(0, 32);
  return { owner: { model, commit: anyCommit }, key: withLabel(key, sharingLabels.inputs, hash), visibleCommit };
}

/** Stands for a model among the inputs. A model without such files, as in GGUF, is described by its weights alone. */
export async function configurationOf(
  commit: string,
  fileOf: (name: string) => Promise<ModelFile | undefined>,
): Promise<string> {
  const digests: string[] = [];
  for (const name of configurationNames) {
    const file = await fileOf(name);
    if (file === undefined) continue;
    if (file.sizeBytes > configurationBytesMax) return commit;
    digests.push(`${name} ${digestHex("sha256", await file.read())}`);
  }
  if (digests.length > 0) return digests.join(" ");
  return (await fileOf("adapter_config.json")) === undefined ? commit : anyAdapter;
}

/** The keys to look for, the best first. */
export function keysOf({ key, visibleCommit }: WantedSet): readonly [ArtifactKey, ...ArtifactKey[]] {
  return visibleCommit === undefined ? [key] : [withLabel(key, sharingLabels.commit, visibleCommit.slice(0, 12)), key];
}

/** Whether an engine that starts with this set has nothing left to compile. */
export function isSufficient({ visibleCommit }: WantedSet, { facts }: ArtifactManifest): boolean {
  return visibleCommit === undefined || facts["commit"] === visibleCommit;
}

/** Whether `shared` is `key` with the labels of a shared set. */
export function isSharedFormOf(shared: ArtifactKey, key: ArtifactKey): boolean {
  const { [sharingLabels.inputs]: _inputs, [sharingLabels.commit]: _commit, ...labels } = shared.labels;
  return [shared, { ...shared, labels }].map(directoryName).includes(directoryName(key));
}

/**
 * Calls `install` with the best set, and returns that set, if there is one. A damaged set fails with `corrupt`, and is
 * removed if the caller may write, so that it can be saved again.
 */
export async function restoreBest(
  sets: ArtifactSets,
  wanted: WantedSet,
  install: (set: FoundSet) => Promise<unknown>,
): Promise<FoundSet | undefined> {
  const { owner } = wanted;
  for (const key of keysOf(wanted)) {
    let manifest: ArtifactManifest | undefined;
    try {
      manifest = await sets.find(owner, key);
      if (manifest === undefined) continue;
      await install({ owner, key, manifest });
      return { owner, key, manifest };
    } catch (error) {
      if (!(isDamage(error) || isHeadpondError(error, "not-found"))) throw error;
      await sets.discard(owner, key, manifest?.id).catch(() => {});
      throw new HeadpondError("corrupt", `the set is damaged: ${(error as Error).message}`, { cause: error });
    }
  }
  return undefined;
}

function withLabel(key: ArtifactKey, name: string, value: string): ArtifactKey {
  const labels = Object.entries({ ...key.labels, [name]: value });
  return { ...key, labels: Object.fromEntries(labels.sort(([a], [b]) => (a < b ? -1 : 1))) };
}
