/**
 * Benchmark of distributing a cold model to N workers: load time and origin traffic. Real workers run in network
 * namespaces with shaped links, compared with one curl per node and with BitTorrent in the same run.
 *
 * Timing starts when all processes run and nothing of the file is fetched. Headpond's workers first load a smaller
 * file, to exclude JIT compilation. A node is done when the leader reports it READY (BitTorrent: all pieces; curl:
 * exit). Each run uses new random bytes, and verifies the SHA-256 of every copy afterwards.
 *
 * Efficiency = minimum load time / time of the slowest node. The minimum is max(S/origin, S/link, N S/(origin + sum of
 * links), S/link between regions). The origin counts its payload, and the kernel the bytes on its link. The node rates
 * total at most 160 MB/s, because beyond that the machine is the bottleneck; each result includes its CPU load.
 * `--only METRIC` runs the scenario that yields the metric.
 */

import { join } from "node:path";
import { MiB } from "../src/base/units.ts";
import { conda } from "../src/testing/engines/install.ts";
import { environment, type PythonClient } from "../src/testing/processes/hf-clients.ts";
import { whyNoNamespaces } from "../src/testing/processes/network-namespaces.ts";
import {
  type Benchmark,
  type BenchmarkContext,
  bySize,
  median,
  percentile,
  type Result,
  round,
  summary,
} from "./lib/benchmark.ts";
import {
  boundSeconds,
  describeCase,
  type Publisher,
  type ShapedCase,
  type ShapedResult,
  type ShapedSystem,
} from "./lib/shaped-case.ts";
import { runShaped } from "./lib/shaped-process.ts";

/** Size of the file that is loaded first, to warm up the workers' JIT. */
const warmBytes = 60 * MiB;
/** Above, the machine may have been the limit. */
const busyMax = 0.8;

type Scenario = {
  readonly metrics: readonly string[];
  readonly systems: readonly ShapedSystem[];
  readonly given: Omit<ShapedCase, "system">;
  /** From each run of a system, one value for each of the metrics that it has. */
  readonly figures: (given: ShapedCase, result: ShapedResult) => Readonly<Record<string, number>>;
  /** The first of `systems` is a baseline, and the others are reported with their ratio to it. */
  readonly hasBaseline?: boolean;
  /** Run only when it is asked for. */
  readonly isExtra?: boolean;
};

const units: Readonly<Record<string, string>> = {
  cpu_s_per_gb: "s/GB",
  cpu_s_per_gb_fast_links: "s/GB",
  memory_bytes_fast_links: "B",
  memory_bytes_fast_links_just_started: "B",
  seconds_fast_links_just_started: "s",
  publish_noticed_s: "s",
  publish_hook_noticed_s: "s",
  publish_written_noticed_s: "s",
  publish_while_written_behind_s: "s",
};

export const distribute: Benchmark = {
  name: "distribute",
  repeatsItself: true,
  description: "distribution of a cold model to N workers over shaped links, vs. curl and BitTorrent",
  run,
};

/** It has no build for a Python after 3.13. */
export function findLibtorrent(): Promise<PythonClient> {
  return environment("libtorrent-2.1.1", (directory) => [
    conda(directory, "python=3.13", "pip"),
    [join(directory, "bin/python"), "-m", "pip", "install", "--quiet", "libtorrent==2.1.1"],
  ]);
}

async function run(given: BenchmarkContext): Promise<void> {
  const { size, note, only } = given;
  const results: Result[] = [];
  const emit = (result: Result): void => {
    results.push(result);
    given.emit(result);
  };
  const why = whyNoNamespaces();
  if (why !== false) throw new Error(why);
  const chosen = scenarios(size).filter(({ metrics, isExtra }) =>
    only === undefined ? isExtra !== true : metrics.includes(only),
  );
  if (chosen.length === 0) {
    throw new Error(
      `no metric ${only}: there are ${scenarios("full")
        .flatMap(({ metrics }) => metrics)
        .join(", ")}`,
    );
  }
  const python = chosen.some(({ systems }) => systems.includes("bittorrent"))
    ? await findLibtorrent()
    : { missing: "not asked for" };
  if ("missing" in python) note(`bittorrent is left out: ${python.missing}`);
  else process.env["SHAPED_PYTHON"] = join(python.bin, "python");
  const runs = given.runs ?? bySize(size, { full: 3, quick: 1, smoke: 1 });
  for (const scenario of chosen) {
    for (const system of scenario.systems) {
      if ((system === "bittorrent" || system === "super-seeding") && "missing" in python) continue;
      const against = scenario.hasBaseline === true ? scenario.systems[0] : undefined;
      const compare = (result: Result): void => {
        const base = results.findLast((each) => each.system === against && each.metric === result.metric);
        emit(
          base === undefined ? result : { ...result, ratio: round(result.value / base.value), against: base.system },
        );
      };
      await measure({ ...given, emit: compare }, scenario, { ...scenario.given, system }, runs);
    }
  }
}

async function measure(context: BenchmarkContext, scenario: Scenario, given: ShapedCase, runs: number): Promise<void> {
  const { emit, note } = context;
  const values = new Map<string, number[]>();
  const busy: number[] = [];
  for (let count = 1; count <= runs; count++) {
    const result = await runShaped(given);
    const figures = scenario.figures(given, result);
    busy.push(result.busy);
    const shown = Object.entries(figures).map(([name, value]) => `${name} ${round(value)}`);
    const slowest = Math.max(...result.seconds.map((seconds) => seconds ?? 0));
    note(
      `${given.system}, ${describeCase(given)}, run ${count} of ${runs}: ${slowest.toFixed(2)} s of ` +
        `${boundSeconds(given).toFixed(2)} s, ${shown.join(", ")}, ${Math.round(result.busy * 100)} % busy`,
    );
    for (const [name, value] of Object.entries(figures)) values.set(name, [...(values.get(name) ?? []), value]);
  }
  const machine = `machine ${Math.round(median(busy) * 100)} % busy${median(busy) > busyMax ? " (too busy to be trusted)" : ""}`;
  for (const [metric, all] of values) {
    const result: Result = {
      system: given.system,
      metric,
      ...summary(all),
      unit: units[metric] ?? "1",
      conditions: `${describeCase(given)}; caches in memory; ${machine}`,
    };
    emit(result);
  }
}

function scenarios(size: BenchmarkContext["size"]): readonly Scenario[] {
  const MB = 1e6;
  const all: readonly ShapedSystem[] = ["headpond", "direct", "bittorrent"];
  const eight = {
    nodes: 8,
    nodeBytesPerSecond: 20 * MB,
    originBytesPerSecond: 20 * MB,
    fileBytes: 200 * MiB,
    warmBytes,
  };
  const cold = (nodes: number): Scenario["figures"] => {
    return (given, result) => ({ [`efficiency_${nodes}`]: efficiency(given, result) });
  };
  const coldOfEight: Scenario = {
    metrics: ["efficiency_8", "fairness_8", "origin_amplification_8", "origin_link_ratio_8", "cpu_s_per_gb"],
    systems: all,
    given: eight,
    figures: (given, result) => ({
      efficiency_8: efficiency(given, result),
      fairness_8: fairness(result),
      origin_amplification_8: result.originBytes / given.fileBytes,
      origin_link_ratio_8: result.originLinkBytes / given.fileBytes,
      ...(result.cpuSeconds.length === 0 ? {} : { cpu_s_per_gb: cpuPerGb(given, result) }),
    }),
  };
  /** Nothing has been loaded since the workers were started: they compile their programs meanwhile. */
  const { warmBytes: _, ...cold8 } = eight;
  const justStarted: Scenario = {
    metrics: ["efficiency_8_just_started"],
    systems: ["headpond"],
    given: cold8,
    figures: (given, result) => ({ efficiency_8_just_started: efficiency(given, result) }),
  };
  /** Links that one thread of a worker could not fill. */
  const fastLinks: Scenario = {
    metrics: ["efficiency_fast_links", "cpu_s_per_gb_fast_links", "memory_bytes_fast_links"],
    systems: ["headpond", "chain"],
    given: { ...eight, nodes: 3, nodeBytesPerSecond: 300 * MB, originBytesPerSecond: 300 * MB, fileBytes: 1024 * MiB },
    figures: (given, result) => ({
      efficiency_fast_links: efficiency(given, result),
      cpu_s_per_gb_fast_links: cpuPerGb(given, result),
      memory_bytes_fast_links: Math.max(...(result.memoryBytes ?? [])),
    }),
  };
  const { warmBytes: _warm, ...coldFast } = fastLinks.given;
  const fastJustStarted: Scenario = {
    metrics: [
      "efficiency_fast_links_just_started",
      "seconds_fast_links_just_started",
      "memory_bytes_fast_links_just_started",
    ],
    systems: ["chain", "headpond", "direct"],
    hasBaseline: true,
    given: coldFast,
    figures: (given, result) => ({
      efficiency_fast_links_just_started: efficiency(given, result),
      seconds_fast_links_just_started: Math.max(...known(result)),
      ...(result.memoryBytes && { memory_bytes_fast_links_just_started: Math.max(...result.memoryBytes) }),
    }),
  };
  /** A rate that leaves two cores some idle time. */
  const sustained: Scenario = {
    metrics: ["efficiency_sustained"],
    systems: ["chain", "headpond"],
    hasBaseline: true,
    given: { ...coldFast, nodeBytesPerSecond: 100 * MB, originBytesPerSecond: 100 * MB, fileBytes: 512 * MiB },
    figures: (given, result) => ({ efficiency_sustained: efficiency(given, result) }),
  };
  const ownerKilled: Scenario = {
    metrics: ["efficiency_owner_killed", "origin_amplification_owner_killed"],
    systems: ["headpond"],
    given: { ...eight, kill: true },
    figures: (given, result) => ({
      efficiency_owner_killed: efficiency(given, result),
      origin_amplification_owner_killed: result.originBytes / given.fileBytes,
    }),
  };
  const readers: Scenario = {
    metrics: ["readers_64", "readers_64_last_to_first"],
    systems: ["headpond"],
    given: { nodes: 1, nodeBytesPerSecond: 20 * MB, originBytesPerSecond: 5 * MB, fileBytes: 40 * MiB, readers: 64 },
    figures: (given, result) => ({
      readers_64: result.originBytes / given.fileBytes,
      readers_64_last_to_first: Math.max(...known(result)) / Math.min(...known(result)),
    }),
  };
  const fleetOfReaders: Scenario = {
    metrics: ["efficiency_readers_8", "origin_amplification_readers_8"],
    systems: ["headpond"],
    given: { ...eight, readers: 1 },
    figures: (given, result) => ({
      efficiency_readers_8: efficiency(given, result),
      origin_amplification_readers_8: result.originBytes / given.fileBytes,
    }),
  };
  const readersBesideSlow: Scenario = {
    metrics: ["efficiency_readers_slow_node", "origin_amplification_readers_slow_node"],
    systems: ["headpond"],
    given: { ...eight, readers: 1, slowBytesPerSecond: 5 * MB },
    figures: (given, result) => ({
      efficiency_readers_slow_node: efficiency(given, result),
      origin_amplification_readers_slow_node: result.originBytes / given.fileBytes,
    }),
  };
  const together = {
    ...eight,
    nodes: 12,
    nodeBytesPerSecond: 10 * MB,
    fileBytes: 100 * MiB,
    regions: 3,
    together: true,
  };
  const inRegions = (name: string, more: Partial<ShapedCase>): Scenario => ({
    metrics: [`over_bound_${name}`, `into_region_ratio_${name}`, `origin_amplification_${name}`],
    systems: ["headpond"],
    given: { ...together, regionLinkBytesPerSecond: 5 * MB, ...more },
    figures: (given, result) => ({
      [`over_bound_${name}`]: 1 / efficiency(given, result),
      [`into_region_ratio_${name}`]: Math.max(...result.intoRegionBytes) / given.fileBytes,
      [`origin_amplification_${name}`]: result.originBytes / given.fileBytes,
    }),
  });
  const regions = [
    inRegions("three_regions", {}),
    inRegions("three_regions_killed", { kill: true }),
    inRegions("three_regions_cut", { cutSeconds: 5 }),
  ];
  const published = (publisher: Publisher, name: string): Scenario => ({
    metrics: [`${name}_over_bound`, `${name}_noticed_s`, `${name}_origin_amplification`],
    systems: ["headpond"],
    given: { ...eight, fileBytes: 500 * MB, publisher },
    figures: (given, result) => ({
      [`${name}_over_bound`]: 1 / efficiency(given, result),
      [`${name}_noticed_s`]: result.noticedSeconds ?? Number.NaN,
      [`${name}_origin_amplification`]: result.originBytes / given.fileBytes,
    }),
  });
  const publishing = [
    published("origin", "publish"),
    published("hook", "publish_hook"),
    published("worker", "publish_written"),
  ];
  /** Links could carry the file twice meanwhile: how long after the writer the last worker has it. */
  const whileWritten: Scenario = {
    metrics: ["publish_while_written_behind_s"],
    systems: ["headpond"],
    given: { ...eight, fileBytes: 500 * MB, publisher: "worker", writerBytesPerSecond: eight.nodeBytesPerSecond / 2 },
    figures: (_given, result) => ({ publish_while_written_behind_s: Math.max(...known(result)) }),
  };
  if (size === "smoke") {
    const small = { nodes: 3, fileBytes: 12 * MiB, nodeBytesPerSecond: 20 * MB, originBytesPerSecond: 20 * MB };
    return [{ ...coldOfEight, given: small, systems: ["headpond", "direct", "bittorrent"] }];
  }
  if (size === "quick") {
    return [
      {
        ...coldOfEight,
        systems: ["headpond", "bittorrent", "super-seeding"],
        given: { ...eight, fileBytes: 100 * MiB },
      },
      { ...coldOfEight, systems: ["direct"], given: { ...eight, fileBytes: 8 * MiB }, isExtra: true },
      { ...justStarted, given: { ...cold8, fileBytes: 100 * MiB }, isExtra: true },
      { ...fastLinks, isExtra: true },
      { ...fleetOfReaders, isExtra: true },
      { ...fastJustStarted, isExtra: true },
      { ...ownerKilled, given: { ...ownerKilled.given, fileBytes: 100 * MiB }, isExtra: true },
      { ...readers, given: { ...readers.given, fileBytes: 16 * MiB }, isExtra: true },
      ...regions.map((scenario) => ({
        ...scenario,
        given: {
          ...scenario.given,
          // Slow enough for a machine that has other work, too.
          nodeBytesPerSecond: 2 * MB,
          originBytesPerSecond: 4 * MB,
          regionLinkBytesPerSecond: 1 * MB,
          fileBytes: 40 * MiB,
          warmBytes: 8 * MiB,
        },
        isExtra: true,
      })),
      ...publishing.map((scenario) => ({
        ...scenario,
        given: { ...scenario.given, nodeBytesPerSecond: 5 * MB, originBytesPerSecond: 5 * MB, fileBytes: 100 * MB },
        isExtra: true,
      })),
      {
        ...whileWritten,
        given: {
          ...whileWritten.given,
          nodeBytesPerSecond: 5 * MB,
          fileBytes: 50 * MB,
          writerBytesPerSecond: 2.5 * MB,
        },
        isExtra: true,
      },
    ];
  }
  return [
    { ...coldOfEight, systems: ["headpond", "bittorrent", "super-seeding"] },
    { ...coldOfEight, systems: ["direct"], given: { ...eight, fileBytes: 50 * MiB } },
    {
      metrics: ["efficiency_16"],
      systems: ["headpond", "bittorrent"],
      given: { ...eight, nodes: 16, nodeBytesPerSecond: 10 * MB, originBytesPerSecond: 10 * MB, fileBytes: 100 * MiB },
      figures: cold(16),
    },
    {
      metrics: ["efficiency_32"],
      systems: ["headpond"],
      given: { ...eight, nodes: 32, nodeBytesPerSecond: 5 * MB, originBytesPerSecond: 5 * MB, fileBytes: 100 * MiB },
      figures: cold(32),
    },
    justStarted,
    fastLinks,
    fastJustStarted,
    sustained,
    ownerKilled,
    {
      metrics: ["efficiency_slow_node"],
      systems: ["headpond"],
      given: { ...eight, slowBytesPerSecond: 5 * MB },
      figures: (given, result) => ({ efficiency_slow_node: efficiency(given, result) }),
    },
    {
      metrics: ["efficiency_slow_origin"],
      systems: ["headpond"],
      given: { ...eight, originBytesPerSecond: 5 * MB, fileBytes: 100 * MiB },
      figures: (given, result) => ({ efficiency_slow_origin: efficiency(given, result) }),
    },
    {
      metrics: ["efficiency_fast_origin"],
      systems: ["headpond"],
      given: { ...eight, originBytesPerSecond: 80 * MB },
      figures: (given, result) => ({ efficiency_fast_origin: efficiency(given, result) }),
    },
    {
      // S3 delivers about a twentieth of a fast machine's link on each connection.
      metrics: ["efficiency_object_store"],
      systems: ["headpond"],
      given: {
        ...eight,
        originBytesPerSecond: 160 * MB,
        connection: { bytesPerSecond: MB, firstByteMs: 40 },
        fileBytes: 800 * MiB,
      },
      figures: (given, result) => ({ efficiency_object_store: efficiency(given, result) }),
    },
    {
      metrics: ["efficiency_regions", "cross_region_ratio"],
      systems: ["headpond"],
      given: { ...eight, regions: 2, regionLinkBytesPerSecond: 10 * MB, fileBytes: 100 * MiB },
      figures: (given, result) => ({
        efficiency_regions: efficiency(given, result),
        cross_region_ratio: result.crossRegionBytes / given.fileBytes,
      }),
    },
    ...regions,
    readers,
    fleetOfReaders,
    readersBesideSlow,
    ...publishing,
    whileWritten,
  ];
}

function known({ seconds }: ShapedResult): number[] {
  return seconds.filter((value) => value !== null);
}

function efficiency(given: ShapedCase, result: ShapedResult): number {
  return boundSeconds(given) / Math.max(...known(result));
}

function fairness(result: ShapedResult): number {
  return percentile(known(result), 0.99) / median(known(result));
}

/** CPU seconds of a node per GB of the file. */
function cpuPerGb(given: ShapedCase, { cpuSeconds }: ShapedResult): number {
  return cpuSeconds.reduce((sum, seconds) => sum + seconds, 0) / cpuSeconds.length / (given.fileBytes / 1e9);
}
