/** The versions of every history. All have the same small files, and those of `acme/chat` also share shards. */

import { KiB } from "../../base/units.ts";
import { safetensors } from "../fixtures/weight-files.ts";
import { shardNames } from "../teams/pool.ts";

export type Version = {
  /** `acme/chat@v1`. */
  readonly name: string;
  readonly model: string;
  readonly revision: string;
  readonly mount: string;
  readonly path: string;
  /** By file name. Equal shards are one object. */
  readonly shards: ReadonlyMap<string, Buffer>;
  /** The shards and the small files. */
  readonly files: ReadonlyMap<string, Buffer>;
};

/** Part of every file but the manifests, so that a search of a drive finds what is left of them. */
export const marker = "payload";
/** Far above all small files of a cache together. */
const tensorBytes = 256 * KiB;
const shardsByLabel = new Map<string, Buffer>();

export const versions: readonly Version[] = [
  versionOf("acme/chat", "v1", ["frozen", "first"]),
  versionOf("acme/chat", "v2", ["frozen", "second"]),
  versionOf("acme/chat", "v3", ["frozen", "third"]),
  versionOf("acme/chat", "v4", ["frozen", "third"], { "chat_template.jinja": marker }),
  ...["acme/law", "acme/code", "acme/math", "acme/news", "labs/art", "labs/bio", "labs/geo"].map((model) =>
    versionOf(model, "v1", [`${model} 1`, `${model} 2`]),
  ),
];
export const mounts = [...new Set(versions.map(({ mount }) => mount))];
export const shardBytes = shardOf("frozen").length;
/** Without any sharing, that is a third of the 18 shards. */
export const versionsPerCache = 3;
/** The rest is for small files, and too little for another shard. */
export const cacheBytes = Math.round((versionsPerCache * shardNames.length + 0.9) * tensorBytes);

/** For the models that need large drives. */
export const largeMount = "/large";

export function versionOf(model: string, revision: string, labels: readonly [string, string], extra = {}): Version {
  const shards = new Map([
    [shardNames[0], shardOf(labels[0])],
    [shardNames[1], shardOf(labels[1])],
  ]);
  const texts = {
    "config.json": JSON.stringify({ model_type: marker }),
    "model.safetensors.index.json": JSON.stringify({ weight_map: { [marker]: shardNames[0], head: shardNames[1] } }),
    ...extra,
  };
  const small = Object.entries(texts).map(([name, text]) => [name, Buffer.from(text)] as const);
  const [mount, path] = [`/models/${model.split("/")[0]}`, `/models/${model}/${revision}`];
  return { name: `${model}@${revision}`, model, revision, mount, path, shards, files: new Map([...small, ...shards]) };
}

function shardOf(label: string): Buffer {
  return shardsByLabel.getOrInsertComputed(label, () => {
    const bytes = safetensors([tensorBytes]);
    return bytes.fill(`${marker} ${label} `, bytes.length - tensorBytes);
  });
}
