/**
 * The row `files_manifest` of the `start` benchmark: a new cluster starts a version that it has not published, and the
 * bucket damages one transfer. It fails unless a worker has noticed that, and the engine has the right bytes.
 */

import assert from "node:assert/strict";
import { readdir, readFile, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { manifestName } from "../../src/base/models/model-files.ts";
import { MiB } from "../../src/base/units.ts";
import { connect } from "../../src/client/connect.ts";
import { BlockChecksums } from "../../src/io/hash/block-checksums.ts";
import { digestHex } from "../../src/io/hash/hash.ts";
import { encodeManifest, type ManifestFile, manifestBlockBytes } from "../../src/io/hash/version-manifest.ts";
import { type BenchmarkContext, bySize } from "./benchmark.ts";
import { emitTurns, inTurn } from "./in-turns.ts";
import { withDirectory } from "./processes.ts";
import {
  clientEnvironment,
  readShards,
  shardNames,
  startBucket,
  startNode,
  timeScript,
  underRun,
  writeShards,
} from "./start-rig.ts";
import { touchMemory } from "./touch-memory.ts";

const uri = "s3://none/acme/model";
const model = "acme/model/v1";

export async function filesWithManifest(
  { size, runs, emit, note }: BenchmarkContext,
  root: string,
  s5cmd: string,
): Promise<void> {
  const shardBytes = bySize(size, { full: 512, quick: 512, smoke: 2 }) * MiB;
  const source = join(root, "model");
  await writeShards(source, shardBytes);
  await writeManifest(source);
  // Otherwise the first rounds would share the disk with its write-back.
  await timeScript(`sync '${source}'/*`, process.env);
  await using bucket = await startBucket(source, ["none"]);
  const own: number[] = [];
  const plain: number[] = [];
  const withHeadpond = async (directory: string): Promise<void> => {
    await using node = await startNode(directory, undefined);
    await using client = connect({ masters: node.environment.HEADPOND_MASTERS });
    await client.mount("/models/acme/model/v1", uri, { options: bucket.options });
    await touchMemory(shardNames.length * shardBytes);
    own.push(await timeScript(underRun(model), node.environment));
    await timeScript(
      underRun(model, shardNames.map((name) => `cmp '${source}/${name}' "$HEADPOND_MODEL_DIR/${name}"`).join("; ")),
      node.environment,
    );
    // The small shards of a smoke run are read by their owners, which may be idle workers.
    const counts = (await client.cluster()).workers.map(async ({ http }) => {
      const metrics = await (await fetch(`http://${http}/metrics`)).text();
      return Number(/^headpond_worker_damaged_total\{.*where="origin".*\} (\d+)$/m.exec(metrics)?.[1] ?? 0);
    });
    const noticed = await Promise.all(counts);
    assert.deepEqual(
      noticed.filter((count) => count > 0),
      [1],
      "one worker has noticed the damaged transfer",
    );
  };
  const withoutHeadpond = async (directory: string): Promise<void> => {
    await touchMemory(shardNames.length * shardBytes);
    const script = `'${s5cmd}' cp '${uri}/*' '${directory}/'; ${readShards(directory)}`;
    plain.push(await timeScript(script, clientEnvironment(bucket.endpoint)));
  };
  for (let round = 0; round < (runs ?? bySize(size, { full: 4, quick: 2, smoke: 1 })); round++) {
    for (const system of inTurn([withHeadpond, withoutHeadpond], round)) await withDirectory(system);
    note(`files_manifest: ${own.at(-1)?.toFixed(2)} s with Headpond, ${plain.at(-1)?.toFixed(2)} s without`);
  }
  const conditions = `${shardNames.length} shards of ${shardBytes / MiB} MiB with a manifest, one damaged transfer`;
  const turns = new Map(Object.entries({ headpond: own, s5cmd: plain }));
  emitTurns(emit, { metric: "files_manifest", unit: "s", conditions }, turns, ["s5cmd"]);
}

async function writeManifest(directory: string): Promise<void> {
  const files: ManifestFile[] = [];
  for (const name of await readdir(directory)) {
    const bytes = await readFile(join(directory, name));
    const blocks = new BlockChecksums(manifestBlockBytes);
    blocks.add(bytes);
    files.push({ name, sizeBytes: bytes.length, sha256: digestHex("sha256", bytes), checksums: blocks.bytes() });
  }
  await writeFile(join(directory, manifestName), encodeManifest(files));
}
