/**
 * Benchmark of compression and deltas: the bytes that cross the link between two regions, and the time of the load,
 * beside one `curl` over the same link. `--only` takes `regions` or `site`. `--only checkpoint` loads just a real model and
 * its next checkpoint at a site.
 */

import { copyFile, readFile } from "node:fs/promises";
import { join } from "node:path";
import { runInNamespaces, whyNoNamespaces } from "../src/testing/processes/network-namespaces.ts";
import { type Benchmark, type BenchmarkContext, bySize, emitBeside, round } from "./lib/benchmark.ts";
import { downloadWeights, randomized, readTensors, stepped, syntheticTensors, writeModel } from "./lib/checkpoints.ts";
import type { EncodingCase, EncodingResult, EncodingRun } from "./lib/encoding-in-namespaces.ts";
import { withDirectory } from "./lib/processes.ts";

export const encoding: Benchmark = {
  name: "encoding",
  description: "compression and deltas: bytes on a link between regions, and load time, vs. curl",
  run: (context) =>
    withDirectory((directory) => (context.only === "checkpoint" ? runCheckpoint : run)(context, directory)),
};

export const realModel = "HuggingFaceTB/SmolLM2-135M";
const changedShare = 0.02;
const cold = "cold, no target beside the store";
const checkpoints: readonly EncodingCase[] = [cold, "next checkpoint", "next checkpoint, resharded"];

async function run({ size, only, emit, note }: BenchmarkContext, directory: string): Promise<void> {
  const isSmoke = size === "smoke";
  const reason = whyNoNamespaces();
  if (reason !== false) return note(`skipped: ${reason}`);
  const models = join(directory, "models");
  await (size === "full" ? writeRealModels(models) : writeSyntheticModels(models, isSmoke ? 1 : 12));
  const workersPerRegion = isSmoke ? 1 : 3;
  const linkBytesPerSecond = bySize(size, { full: 10e6, quick: 10e6, smoke: 100e6 });
  const shared = { directory: join(directory, "run"), models, workersPerRegion, linkBytesPerSecond };

  const measure = (system: string, given: Pick<EncodingRun, "cases"> & Partial<EncodingRun>): Promise<void> =>
    runCases({ ...shared, isSite: false, ...given }, (result) => {
      const { name, modelBytes, paidBytes, dataBytes, ledgerBytes, seconds, plainSeconds } = result;
      const conditions = `${name}; ${Math.round(modelBytes / 1e6)} MB, link of ${linkBytesPerSecond / 1e6} MB/s`;
      const about = { system, runs: 1, conditions };
      const beside = (what: string, value: number, unit: string, against: string, other: number): void => {
        const metric = metricOf(what, name);
        emitBeside(emit, { ...about, metric, value, unit }, new Map([[against, other]]));
      };
      beside("paid", paidBytes, "B", "model size", modelBytes);
      beside("ledger", ledgerBytes, "B", "link counters", dataBytes);
      beside("seconds", seconds, "s", "curl", plainSeconds);
    });

  if (isSmoke) return measure("headpond", { cases: [cold, "next checkpoint"] });
  const wants = (part: string): boolean => only === undefined || only === part;
  if (wants("regions")) {
    await measure("headpond", { cases: [...checkpoints, "cold", "fine-tune", "random bytes", "bad base"] });
  }
  if (wants("site")) await measure("headpond, to a site", { isSite: true, cases: checkpoints });
}

async function runCheckpoint({ emit }: BenchmarkContext, directory: string): Promise<void> {
  const reason = whyNoNamespaces();
  if (reason !== false) throw new Error(reason);
  const models = join(directory, "models");
  await writeRealModel(join(models, "base"), realModel);
  await writeModel(join(models, "step1"), stepped(await readBase(models), changedShare));
  const linkBytesPerSecond = 10e6;
  const given: EncodingRun = {
    directory: join(directory, "run"),
    models,
    workersPerRegion: 3,
    linkBytesPerSecond,
    isSite: true,
    cases: [cold, "next checkpoint"],
  };
  await runCases(given, ({ name, modelBytes, paidBytes, seconds, plainSeconds }) => {
    const conditions = `${name}; ${realModel}, link of ${linkBytesPerSecond / 1e6} MB/s`;
    const report = (system: string, what: string, value: number, unit: string): void =>
      emit({ system, metric: metricOf(what, name), value: round(value), unit, runs: 1, conditions });
    report("headpond", "paid", paidBytes, "B");
    report("model size", "paid", modelBytes, "B");
    report("headpond", "seconds", seconds, "s");
    report("curl", "seconds", plainSeconds, "s");
  });
}

function metricOf(what: string, name: EncodingCase): string {
  return `${what}_${name === cold ? "entry_worker" : name.replaceAll(/\W+/g, "_")}`;
}

async function runCases(given: EncodingRun, onResult: (result: EncodingResult) => void): Promise<void> {
  const script = new URL("lib/encoding-in-namespaces.ts", import.meta.url);
  const onLine = (line: string): void => onResult(JSON.parse(line) as EncodingResult);
  const { code, log } = await runInNamespaces(script, [JSON.stringify(given)], { onLine });
  if (code !== 0) throw new Error(`the cluster ended with ${code}: ${log}`);
}

/** The published files stay as they are. */
async function writeRealModel(directory: string, repository: string): Promise<void> {
  await writeModel(directory, []);
  await copyFile(await downloadWeights(repository), join(directory, "model.safetensors"));
}

async function writeRealModels(models: string): Promise<void> {
  await writeRealModel(join(models, "base"), realModel);
  await writeRealModel(join(models, "instruct"), `${realModel}-Instruct`);
  await writeDerivedModels(models);
}

async function writeSyntheticModels(models: string, tensorMib: number): Promise<void> {
  const tensors = syntheticTensors(6, tensorMib * 2 ** 19);
  await writeModel(join(models, "base"), tensors);
  await writeModel(join(models, "instruct"), stepped(tensors, 0.5));
  await writeDerivedModels(models);
}

async function writeDerivedModels(models: string): Promise<void> {
  const base = await readBase(models);
  const step = stepped(base, changedShare);
  await writeModel(join(models, "step1"), step);
  await writeModel(join(models, "step2"), stepped(step, changedShare), 3);
  await writeModel(join(models, "random"), randomized(base));
}

async function readBase(models: string) {
  return readTensors(await readFile(join(models, "base", "model.safetensors")));
}
