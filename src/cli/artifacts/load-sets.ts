/** `load --artifacts`: loads a model version's compile caches onto the same workers as the model. */

import {
  type ArtifactKey,
  artifactKey,
  describeKey,
  directoryName,
  sharingLabels,
} from "../../artifacts/artifact-key.ts";
import type { JobStatus } from "../../base/jobs.ts";
import type { Path } from "../../base/path.ts";
import { formatBytes } from "../../base/units.ts";
import type { LoadOptions } from "../../client/connect.ts";
import type { Context } from "../core/context.ts";
import { ownerOf, setsOf, sharedSetsOf } from "./key-flags.ts";

/** `wanted` is true for all sets, or the key parts to match, such as `vllm-0.12,h100`. Returns one job per set. */
export async function loadSets(
  context: Context,
  path: Path,
  wanted: true | string,
  options: LoadOptions,
): Promise<readonly JobStatus[]> {
  const owner = await ownerOf(context, path, undefined);
  const all = await setsOf(context).list(owner.model);
  const shared = await sharedSetsOf(context, owner);
  const ofVersion = [
    ...all.filter(({ model, commit }) => model === owner.model && commit === owner.commit),
    ...shared.filter(({ key }) => owner.commit.startsWith(key.labels[sharingLabels.commit] ?? "")),
  ];
  const sets = ofVersion.filter(({ key }) => wanted === true || hasParts(key, wanted));
  if (sets.length === 0) {
    const others = ofVersion.map(({ key }) => describeKey(key)).join("; ");
    const which = wanted === true ? "" : ` for ${wanted}`;
    context.output.note(
      `no artifacts of ${owner.model} (${owner.commit.slice(0, 12)})${which}${others === "" ? "" : `: there is ${others}`}`,
    );
  }
  const jobs: JobStatus[] = [];
  for (const set of sets) {
    const { started } = await context.client().load(set.path, options);
    jobs.push(started);
    context.output.note(`with ${describeKey(set.key)}, ${formatBytes(set.sizeBytes)}: job ${started.id}`);
  }
  return jobs;
}

/** Each part is written as in `--engine`, `--gpu`, `--layout` or `--label`. */
export function hasParts(key: ArtifactKey, wanted: string): boolean {
  const parts = directoryName(key).split(",");
  return wanted
    .split(",")
    .filter((part) => part.trim() !== "")
    .every((part) => {
      const { engine, gpu, layout } = artifactKey({ engine: part, gpu: part, layout: part });
      return [engine, gpu, layout, part.trim().toLowerCase()].some((name) => parts.includes(name));
    });
}
