/** The exports simulator: some seeds, the bugs that it must find, and single starts in virtual time. */

import assert from "node:assert/strict";
import { test } from "node:test";
import { BlockCache } from "../../worker/cache/block-cache.ts";
import { ModelFiles } from "../../worker/files/model-files.ts";
import { fileSystemOf } from "../memory/memory-links.ts";
import { releaseOnly } from "../release-check.ts";
import { testSeed } from "../seed.ts";
import { limits, type Product } from "./exports-node.ts";
import { ExportsSimulator, type Profile, plainProfile, simulateExports } from "./exports-simulator.ts";
import { edit, plantCopy } from "./planted-copy.ts";

const product = { BlockCache, ModelFiles };

async function run(tested: Product, first: number, count: number, profile?: Profile): Promise<void> {
  for (let seed = first; seed < first + count; seed++) {
    const { violation } = await simulateExports(tested, seed, profile);
    if (violation !== undefined) throw new Error(`SEED=${seed}: ${violation}`);
  }
}

test("programs read the right bytes through every name, lease and volume, and nothing is left behind", async () => {
  await run(product, testSeed(1), 10);
  await run(product, testSeed(), releaseOnly ? 3 : 200);
});

for (const [name, seed] of [
  ["a failed drive returns while the other one hangs", 585260641],
  ["a lease that ends on a hung drive is recorded on one that is just returning", 700000343],
  ["a start succeeds while engines use copies on two drives, and one copy has lost a file", 700000528],
  ["a tree that is rebuilt on its own drive leaves no links on the other", 900000548],
  ["a returning drive leaves no orphan of a file that a hung drive is still writing", 710000621],
] as const) {
  test(name, () => run(product, seed, 1, plainProfile));
}

test("a load evicts the model with which it shares a file", () => run(product, 1456544386, 1));
test("a load evicts the earlier versions with which it shares a file", () => run(product, 621148018, 1));
test("a power cut leaves no temporary link that keeps a model", () => run(product, 1069185797, 1));
test("a displaced copy does not replace a freed file", () => run(product, 1069186303, 1));
test("a displaced copy does not replace a freed packed file", () => run(product, 1069186582, 1));
test("a Hub snapshot leads to no unsynced copy of a lost file", () => run(product, 366859730, 1));
test("after a restart, an outdated copy on another drive gets no unsynced successor", () => run(product, 365636717, 1));
test("a name that stays on a read-only drive leads to no unsynced copy on another", () => run(product, 1833891392, 1));

const step = "worker/files/core/step";
/** With the violation that each causes, and a seed from which it is found soon. */
const bugs = [
  [
    "an open tree keeps its names while it gets unsynced files",
    edit(step, "areSynced ? [] : hide(tree)", "[]"),
    /the name .* unsynced/,
    1,
  ],
  [
    "a second tree of a version is never removed",
    edit(step, "if (mustStay(", "if (!state.isCurrent(tree) || mustStay("),
    /left behind|may be evicted|does not end/,
    1,
  ],
  [
    "an ended lease returns with its drive",
    edit("worker/files/lease-store", "hasEnded || ended.has(", "false && ended.has("),
    /ended lease|left behind/,
    1,
  ],
  [
    "a lease does not keep its tree",
    edit("worker/files/core/wanted", "=> isLeased(tree)", "=> false"),
    /the engine .* nothing/,
    1,
  ],
  [
    "a leased directory gets a link to another drive",
    edit("worker/files/reconciler", "&& needsOtherDrive(tree, files)", "&& false"),
    /nothing as .* in its volume/,
    32,
  ],
  [
    "a hung drive truncates its files",
    edit("worker/cache/hung-drives", "file.noteDisplaced()", 'file.discard("")'),
    /the engine .* nothing/,
    1,
  ],
  [
    "a dropped version takes the files of another",
    edit("worker/cache/block-cache", "return paths.length === 0 && !isUncertain ?", "return true ?"),
    /has left with/,
    1,
  ],
] as const;

for (const [name, change, violation, seed] of bugs) {
  test(`the simulator finds that ${name}`, { skip: releaseOnly }, async () => {
    const load = plantCopy(name, [change]);
    const planted = {
      ...(await load<Product>("worker/cache/block-cache.ts")),
      ...(await load<object>("worker/files/model-files.ts")),
    };
    await assert.rejects(run(planted, seed, 100), violation);
  });
}

async function opened(profile?: Profile) {
  const simulator = new ExportsSimulator(product, 1, profile);
  await simulator.finish("the worker's start", simulator.node.open());
  return { simulator, machine: simulator.machine, version: simulator.machine.versions[0] ?? assert.fail() };
}

for (const waitsFirst of [false, true]) {
  test(`a waiting start ${waitsFirst ? "that leases a directory  " : ""}is woken by its export, not by the end of its wait`, async () => {
    const { simulator, version } = await opened();
    await simulator.finish("a cold start", simulator.start(version, { waitsFirst }), limits.leaseWaitMs / 2);
    await simulator.finish(
      "a start that needs the sync",
      simulator.start(version, { waitsFirst, isLong: true }),
      limits.leaseWaitMs,
    );
  });
}

test("a cached version is leased without a master", async () => {
  const { simulator, machine, version } = await opened();
  await simulator.finish("the first start", simulator.start(version));
  machine.mastersAwayUntilMs = Infinity;
  await simulator.finish("the second start", simulator.start(version));
});

test("while a drive hangs before the sync, its engine keeps its files, and the next start uses another", async () => {
  const { simulator, machine, version } = await opened();
  const drive = fileSystemOf((await simulator.finish("the first start", simulator.start(version))).directory);
  machine.hungUntilMs.set(drive, simulator.node.clock.wallMs() + 120_000);
  const { directory } = await simulator.finish("the second start", simulator.start(version), 60_000);
  assert.notEqual(fileSystemOf(directory), drive);
  assert.match(simulator.node.cache.problems().join(), /completed no request/);
  assert.deepEqual(simulator.node.files.problems(), []);
  await simulator.settle();
});

/** `loadOnto` takes a drive for each of the `weights`. */
async function withThreeDrives() {
  const { simulator, machine, version } = await opened({ drives: ["/a", "/b", "/c"], spreads: true });
  const weights = ["1.bin", "2.bin"].map((name) => version.files.get(name)?.id ?? assert.fail());
  const drive = (wanted?: string) =>
    simulator.node.cache.directories.find(({ path }) => path === wanted) ?? assert.fail();
  const loadOnto = (...drives: string[]) =>
    simulator.finish("a load", simulator.node.load(version, new Map(weights.map((id, i) => [id, drive(drives[i])]))));
  return { simulator, machine, version, weights, drive, loadOnto };
}

test("after a restart, an engine keeps a file on another drive when a second directory of its version is removed", async () => {
  const { simulator, machine, version, weights, loadOnto } = await withThreeDrives();
  await loadOnto("/a", "/b");
  const first = await simulator.finish("the first start", simulator.start(version, { maps: false }));
  for (const id of weights) {
    const file = simulator.node.cache.get(id) ?? assert.fail();
    await machine.disk.unlink(file.dataPath);
    await simulator.finish("an inspection", file.inspect());
  }
  await simulator.restart("kill");
  await loadOnto("/c", "/b");
  const second = await simulator.finish("the second start", simulator.start(version, { maps: false }));
  assert.deepEqual([first.directory, second.directory].map(fileSystemOf), ["/a", "/c"]);
  await simulator.finish("a release", simulator.stop(second.key));
  await simulator.finish("free", simulator.node.cache.free(weights));
  assert.equal(machine.disk.nodeAt(second.directory), undefined);
  assert.ok(machine.disk.nodeAt(machine.disk.resolve(`${first.directory}/2.bin`)));
  await simulator.settle();
});

for (const hasFailed of [false, true]) {
  const outcome = hasFailed ? "names the drive whose sync it waits for if a third has failed" : "waits for no sync";
  test(`a start of a model on two drives ${outcome}`, async () => {
    const { simulator, machine, version, weights, drive, loadOnto } = await withThreeDrives();
    const { cache, files, clock } = simulator.node;
    if (hasFailed) {
      machine.brokenUntilMs.set("/c", clock.wallMs() + 120_000);
      drive("/c").fail(new Error("a fault"));
    }
    const syncs = drive("/b").backgroundSync;
    const add = syncs.add.bind(syncs);
    syncs.add = (file) => void clock.timer(5 * limits.leaseWaitMs, () => add(file));
    await loadOnto("/a", "/b");
    const slow = cache.get(weights[1] ?? assert.fail()) ?? assert.fail();
    if (hasFailed) {
      const terms = { key: "key", holder: "key", kind: "permanent", durationMs: 0, endsWithBoot: true } as const;
      const lease = files.lease({ ...terms, path: version.path, version: version.version });
      await assert.rejects(simulator.finish("a request", lease), /waiting for the drive of \/b,/);
    }
    const { directory } = await simulator.finish("the start", simulator.start(version));
    assert.deepEqual([fileSystemOf(directory), slow.hasUnsyncedBlocks], ["/a", !hasFailed]);
  });
}

for (const [outcome, { hasFailed, isLong }] of [
  ["a start that needs a sync gets it while a prefetch keeps writing", { hasFailed: true, isLong: false }],
  ["a long lease gets its sync while a prefetch keeps writing", { hasFailed: false, isLong: true }],
  ["a start that needs no sync begins none while a prefetch keeps writing", { hasFailed: false, isLong: false }],
] as const) {
  test(outcome, async () => {
    const { simulator, machine, version, weights, drive, loadOnto } = await withThreeDrives();
    const { cache, clock } = simulator.node;
    if (hasFailed) {
      machine.brokenUntilMs.set("/c", clock.wallMs() + 120_000);
      drive("/c").fail(new Error("a fault"));
    }
    const prefetched = { isSynced: false, sync: async () => void (prefetched.isSynced = true) };
    const write = (): void => {
      drive("/b").backgroundSync.add(prefetched);
      clock.timer(200, write);
    };
    write();
    await loadOnto("/a", "/b");
    await simulator.finish("the start", simulator.start(version, { isLong }));
    const { hasUnsyncedBlocks } = cache.get(weights[1] ?? assert.fail()) ?? assert.fail();
    assert.deepEqual([hasUnsyncedBlocks, prefetched.isSynced], [!hasFailed && !isLong, false]);
  });
}
