/**
 * One case of the distribution benchmark, as a program inside `runInNamespaces`: everything that it lays out is gone with it. Its
 * last line is the result.
 *
 *   shaped-run.ts CASE_JSON DIRECTORY
 */

import { MiB } from "../../src/base/units.ts";
import { mountMemory } from "../../src/testing/processes/shaped-cluster.ts";
import type { ShapedCase } from "./shaped-case.ts";
import { runChain } from "./shaped-chain.ts";
import { runBitTorrent, runDirect, runHeadpond } from "./shaped-systems.ts";

/** Space that a node needs in addition to the file, for its index and log. */
const nodeExtraBytes = 64 * MiB;

const [text = "{}", directory = ""] = process.argv.slice(2);
const given = JSON.parse(text) as ShapedCase;
// Disks are not being measured, and this machine has only one for all nodes.
mountMemory(
  directory,
  `${Math.ceil(((given.nodes + 1) * (given.fileBytes + (given.warmBytes ?? 0) + nodeExtraBytes)) / MiB) + 512}M`,
);
const systems = {
  headpond: runHeadpond,
  chain: runChain,
  direct: runDirect,
  bittorrent: runBitTorrent,
  "super-seeding": runBitTorrent,
};
const result = await systems[given.system](given, directory);
process.stdout.write(`${JSON.stringify(result)}\n`);
process.exit();
