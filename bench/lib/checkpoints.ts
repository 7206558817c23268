/** Models for the `encoding` benchmark: BF16 weights, real or synthetic, and later checkpoints derived from them. */

import { execFile } from "node:child_process";
import { randomFillSync } from "node:crypto";
import { existsSync } from "node:fs";
import { mkdir, rename, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { promisify } from "node:util";
import { cacheDirectory, madeOnce } from "../../src/testing/processes/made-once.ts";

export type Tensor = { readonly name: string; readonly shape: readonly number[]; readonly bytes: Buffer };

type HeaderEntry = { readonly shape: number[]; readonly data_offsets: [number, number] };

/** Downloads a repository's `model.safetensors` into `.cache/`, once, and returns its path. */
export function downloadWeights(repository: string): Promise<string> {
  const name = `${repository.replace("/", "--")}.safetensors`;
  const path = join(cacheDirectory, name);
  const download = async (): Promise<string> => {
    const url = `https://huggingface.co/${repository}/resolve/main/model.safetensors`;
    await promisify(execFile)("curl", ["-fsSL", "--max-time", "1800", "-o", `${path}.part`, url]);
    await rename(`${path}.part`, path);
    return path;
  };
  return madeOnce(name, () => (existsSync(path) ? path : undefined), download);
}

/** In the order of their bytes. */
export function readTensors(file: Buffer): Tensor[] {
  const start = 8 + Number(file.readBigUInt64LE(0));
  const { __metadata__: _metadata, ...header } = JSON.parse(file.toString("utf8", 8, start)) as Record<
    string,
    HeaderEntry
  >;
  return Object.entries(header)
    .sort(([, a], [, b]) => a.data_offsets[0] - b.data_offsets[0])
    .map(
      ([
        name,
        {
          shape,
          data_offsets: [from, to],
        },
      ]) => ({ name, shape, bytes: file.subarray(start + from, start + to) }),
    );
}

/** Roughly normal values, like those of trained weights. */
export function syntheticTensors(count: number, elements: number): Tensor[] {
  const float = Buffer.alloc(4);
  return Array.from({ length: count }, (_, index) => {
    const bytes = Buffer.alloc(2 * elements);
    for (let at = 0; at < bytes.length; at += 2) {
      float.writeFloatLE((Math.random() + Math.random() + Math.random() - 1.5) / 10);
      bytes.writeUInt16LE(float.readUInt16LE(2), at);
    }
    return { name: `layers.${index}.weight`, shape: [elements], bytes };
  });
}

/** Moves a random `share` of the elements to a neighbouring BF16 value, as a small optimizer step does. */
export function stepped(tensors: readonly Tensor[], share: number): Tensor[] {
  const gap = (): number => Math.floor(Math.log(1 - Math.random()) / Math.log(1 - share));
  return tensors.map((tensor) => {
    const bytes = Buffer.from(tensor.bytes);
    for (let at = 2 * gap(); at < bytes.length; at += 2 * (1 + gap())) {
      bytes.writeUInt16LE((bytes.readUInt16LE(at) + (Math.random() < 0.5 ? 1 : -1)) & 0xffff, at);
    }
    return { ...tensor, bytes };
  });
}

/** The same names and shapes with random bytes. */
export function randomized(tensors: readonly Tensor[]): Tensor[] {
  return tensors.map((tensor) => ({ ...tensor, bytes: randomFillSync(Buffer.alloc(tensor.bytes.length)) }));
}

/** Writes a model's directory, with an index if it has several shards. */
export async function writeModel(directory: string, tensors: readonly Tensor[], shards = 1): Promise<void> {
  await mkdir(directory, { recursive: true });
  await writeFile(join(directory, "config.json"), JSON.stringify({ torch_dtype: "bfloat16" }));
  if (shards === 1) return writeShard(join(directory, "model.safetensors"), tensors);
  const padded = (count: number): string => String(count).padStart(5, "0");
  const shardOf = (index: number): string =>
    `model-${padded(1 + Math.floor((index * shards) / tensors.length))}-of-${padded(shards)}.safetensors`;
  for (const [name, own] of Map.groupBy(tensors, (_, index) => shardOf(index)))
    await writeShard(join(directory, name), own);
  const index = { weight_map: Object.fromEntries(tensors.map(({ name }, i) => [name, shardOf(i)])) };
  await writeFile(join(directory, "model.safetensors.index.json"), JSON.stringify(index));
}

function writeShard(path: string, tensors: readonly Tensor[]): Promise<void> {
  let end = 0;
  const entries = tensors.map(({ name, shape, bytes }) => {
    end += bytes.length;
    return [name, { dtype: "BF16", shape, data_offsets: [end - bytes.length, end] }] as const;
  });
  const header = Buffer.from(JSON.stringify(Object.fromEntries(entries)));
  const length = Buffer.alloc(8);
  length.writeBigUInt64LE(BigInt(header.length));
  return writeFile(path, [length, header, ...tensors.map(({ bytes }) => bytes)]);
}
