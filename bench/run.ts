/**
 * `npm run bench` lists the benchmarks, and `npm run bench NAME [-- --quick]` runs one. Results are JSON lines on
 * stdout; progress goes to stderr. `--only METRIC` runs only the part that yields this metric.
 * `--smoke` checks that the benchmarks still run, at their smallest size.
 * `--runs N` repeats it and reports medians and ranges. `--publish` writes the tables of docs/benchmarks.md (`publish.ts`).
 */

import { parseArgs } from "node:util";
import { adapters } from "./adapters.ts";
import { badVersion } from "./bad-version.ts";
import { compileCache } from "./compile-cache.ts";
import { distribute } from "./distribute.ts";
import { encoding } from "./encoding.ts";
import { failover } from "./failover.ts";
import { fastLinks } from "./fast-links.ts";
import { firstToken } from "./first-token.ts";
import { fleetSim } from "./fleet-sim.ts";
import { fuse } from "./fuse.ts";
import { gpuNode } from "./gpu-node.ts";
import { image } from "./image.ts";
import { journalPeers } from "./journal-peers.ts";
import { journals } from "./journals.ts";
import type { Benchmark, BenchmarkContext, BenchmarkSize, Result } from "./lib/benchmark.ts";
import { repeated } from "./lib/repeated.ts";
import { loadRates } from "./load-rates.ts";
import { loadSmall } from "./load-small.ts";
import { loadUnshaped } from "./load-unshaped.ts";
import { manyTeams } from "./many-teams.ts";
import { manyVersions } from "./many-versions.ts";
import { ownBytes } from "./own-bytes.ts";
import { publish } from "./publish.ts";
import { publishTime } from "./publish-time.ts";
import { readCached } from "./read-cached.ts";
import { readMiss } from "./read-miss.ts";
import { reload } from "./reload.ts";
import { rollback } from "./rollback.ts";
import { s3Clients } from "./s3-clients.ts";
import { s3Read } from "./s3-read.ts";
import { siteFleet } from "./site-fleet.ts";
import { smokeRuns } from "./smoke.ts";
import { start } from "./start.ts";
import { startFirst } from "./start-first.ts";
import { upload } from "./upload.ts";
import { versionChurn } from "./version-churn.ts";
import { warmRun } from "./warm-run.ts";

const benchmarks: readonly Benchmark[] = [
  start,
  firstToken,
  startFirst,
  ownBytes,
  warmRun,
  image,
  failover,
  readCached,
  readMiss,
  fuse,
  upload,
  publishTime,
  badVersion,
  compileCache,
  reload,
  s3Read,
  s3Clients,
  rollback,
  siteFleet,
  encoding,
  loadSmall,
  adapters,
  manyTeams,
  manyVersions,
  versionChurn,
  loadUnshaped,
  loadRates,
  fastLinks,
  gpuNode,
  distribute,
  fleetSim,
  journals,
  journalPeers,
];

const ownOptions = Object.fromEntries(benchmarks.flatMap(({ options = {} }) => Object.entries(options)));

async function main(): Promise<number> {
  const { values, positionals } = parseArgs({
    allowPositionals: true,
    options: {
      ...ownOptions,
      quick: { type: "boolean" },
      smoke: { type: "boolean" },
      publish: { type: "boolean" },
      only: { type: "string" },
      runs: { type: "string" },
      commit: { type: "string", default: "HEAD" },
      help: { type: "boolean", short: "h" },
    },
  });
  if (values.publish === true && values.help !== true) {
    return publish({ known: benchmarks.map(({ name }) => name), names: positionals, commit: values.commit });
  }
  const size: BenchmarkSize = values.smoke === true ? "smoke" : values.quick === true ? "quick" : "full";
  const [name] = positionals;
  if (values.help === true || (name === undefined && size !== "smoke")) {
    for (const benchmark of benchmarks) process.stdout.write(`${benchmark.name.padEnd(18)}${benchmark.description}\n`);
    process.stdout.write("\nnpm run bench NAME [-- --quick] [--only METRIC] [--runs N]\n");
    for (const each of benchmarks) {
      const usages = Object.values(each.options ?? {}).map(({ usage }) => `[${usage}]`);
      if (usages.length > 0) process.stdout.write(`npm run bench ${each.name} -- ${usages.join(" ")}\n`);
    }
    process.stdout.write("npm run bench -- --publish [NAME...] [--commit COMMIT]    writes docs/benchmarks.md\n");
    return 0;
  }
  if (name === undefined) return smokeRuns(benchmarks.filter((each) => !each.isAlwaysSlow).map((each) => each.name));
  const chosen = benchmarks.find((benchmark) => benchmark.name === name);
  if (chosen === undefined) {
    process.stderr.write(
      `no benchmark ${name}: there are ${benchmarks.map((benchmark) => benchmark.name).join(", ")}\n`,
    );
    return 2;
  }
  if (values.runs !== undefined && !/^[1-9]\d*$/.test(values.runs)) {
    process.stderr.write(`--runs needs a positive whole number, not "${values.runs}"\n`);
    return 2;
  }
  const foreign = Object.keys(values).find((option) => option in ownOptions && chosen.options?.[option] === undefined);
  if (foreign !== undefined) {
    process.stderr.write(`${name} has no option --${foreign}\n`);
    return 2;
  }
  const runs = values.runs === undefined ? undefined : Number(values.runs);
  return (await succeeds(repeated(chosen, runs), { size, only: values.only, options: values })) ? 0 : 1;
}

async function succeeds(benchmark: Benchmark, options: Omit<BenchmarkContext, "emit" | "note">): Promise<boolean> {
  const startMs = performance.now();
  let count = 0;
  let isWell = true;
  try {
    await benchmark.run({
      ...options,
      emit: (given) => {
        const { ratio, ...rest } = given;
        // A peer's figure can round to 0 at smoke size: no ratio is better than a wrong one.
        const result: Result = ratio === undefined || !Number.isFinite(ratio) ? rest : { ...rest, ratio };
        count++;
        process.stdout.write(`${JSON.stringify({ bench: benchmark.name, ...result })}\n`);
      },
      note: (text) => process.stderr.write(`${benchmark.name}: ${text}\n`),
    });
    if (count === 0) throw new Error("gave no result");
  } catch (error) {
    isWell = false;
    process.stderr.write(`${benchmark.name}: ${error instanceof Error ? error.stack : String(error)}\n`);
  }
  process.stderr.write(`${benchmark.name}: took ${((performance.now() - startMs) / 1000).toFixed(1)} s\n`);
  return isWell;
}

process.exitCode = await main();
