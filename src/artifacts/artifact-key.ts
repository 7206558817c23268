/**
 * The key of an artifact set: engine, GPU, parallel layout and optional labels. Common spellings are normalized, so the
 * same machine always yields the same key. The key is the name of the set's directory.
 */

import { HeadpondError } from "../base/errors.ts";

export type ArtifactKey = {
  /** `vllm-0.12`. */
  readonly engine: string;
  /** `h100`. */
  readonly gpu: string;
  /** `tp4`. */
  readonly layout: string;
  readonly labels: Readonly<Record<string, string>>;
};

const part = /^[a-z0-9][a-z0-9._+-]{0,62}$/;
const labelsMax = 8;
/** The labels that Headpond adds to the key of a shared set. They do not count against the limit. */
export const sharingLabels = { inputs: "inputs", commit: "commit" } as const;

/** `labels` are `name=value` strings as typed. Throws `invalid`. */
export function artifactKey(given: {
  readonly engine: string;
  readonly gpu: string;
  readonly layout: string;
  readonly labels?: readonly string[] | undefined;
}): ArtifactKey {
  const labels = (given.labels ?? []).map((text): readonly [string, string] => {
    const [name = "", ...value] = text.split("=");
    return [checked("--label", text, slug(name)), checked("--label", text, slug(value.join("=")))];
  });
  if (labels.filter(([name]) => !Object.hasOwn(sharingLabels, name)).length > labelsMax)
    throw new HeadpondError("invalid", `--label: a set can have at most ${labelsMax} labels`);
  const twice = labels.find(([name], i) => labels.findIndex((other) => other[0] === name) !== i);
  if (twice !== undefined) throw new HeadpondError("invalid", `--label ${twice[0]} is given twice`);
  return {
    engine: checked("--engine", given.engine, engineName(given.engine)),
    gpu: checked("--gpu", given.gpu, gpuName(given.gpu)),
    layout: checked("--layout", given.layout, layoutName(given.layout)),
    labels: Object.fromEntries(labels.sort(([a], [b]) => (a < b ? -1 : 1))),
  };
}

/** Returns a name that is unique to the key: `vllm-0.12,h100,tp4,quantization=fp8`. */
export function directoryName({ engine, gpu, layout, labels }: ArtifactKey): string {
  return [engine, gpu, layout, ...Object.entries(labels).map(([name, value]) => `${name}=${value}`)].join(",");
}

/** Parses a directory name. Returns undefined if it is not a key. */
export function keyOfDirectory(name: string): ArtifactKey | undefined {
  const [engine = "", gpu = "", layout = "", ...rest] = name.split(",");
  const labels = rest.map((text) => text.split("="));
  const parts = [engine, gpu, layout, ...labels.flat()];
  if (parts.some((text) => !part.test(text)) || labels.some(({ length }) => length !== 2)) return undefined;
  return { engine, gpu, layout, labels: Object.fromEntries(labels as [string, string][]) };
}

/** Formats a key for display: `vllm-0.12, h100, tp4`. */
export function describeKey(key: ArtifactKey): string {
  return directoryName(key).replaceAll(",", ", ");
}

/** `vLLM 0.12`, `vllm==0.12` and `vllm-v0.12` are one engine. */
function engineName(text: string): string {
  return slug(text).replace(/-v(?=[0-9])/g, "-");
}

/** `TP=4, PP=2` is `tp4-pp2`. */
function layoutName(text: string): string {
  return slug(text.replace(/([a-z])[\s=:]+(?=[0-9])/gi, "$1"));
}

/**
 * Normalizes a GPU name by dropping vendor and memory: `NVIDIA H100 80GB HBM3` and `H100` are both `h100`. Variants
 * with a different processor count stay distinct: `NVIDIA H100 PCIe` is `h100-pcie`.
 */
export function gpuName(text: string): string {
  const words = slug(text).split("-");
  const kept = words.filter(
    (word) => !/^(nvidia|amd|intel|instinct|tesla|geforce|graphics|hbm[0-9]?e?|sxm[0-9]*|[0-9]+gi?b)$/.test(word),
  );
  return (kept.length === 0 ? words : kept).join("-");
}

function slug(text: string): string {
  return text
    .trim()
    .toLowerCase()
    .replace(/[^a-z0-9.+]+/g, "-")
    .replace(/^[-.+]+|[-.+]+$/g, "");
}

function checked(flag: string, typed: string, name: string): string {
  if (part.test(name)) return name;
  throw new HeadpondError(
    "invalid",
    `${flag} ${JSON.stringify(typed)}: write up to 63 letters and digits, e.g. vllm-0.12`,
  );
}
