import assert from "node:assert/strict";
import { mkdtemp, readdir, rm, stat } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { test } from "node:test";
import type { ClusterId } from "../base/ids.ts";
import { Random } from "../base/random.ts";
import { KiB } from "../base/units.ts";
import { NodeDisk } from "../io/disk/node-disk.ts";
import { RateLimitedCopier } from "../io/disk/rate-limited-copy.ts";
import { silentLogger } from "../io/logger.ts";
import { Metrics } from "../io/metrics.ts";
import { NodeClock } from "../io/node-clock.ts";
import { readMeta } from "../journal/directory.ts";
import { LocalJournal } from "../journal/local-journal.ts";
import { encodeCommand } from "../namespace/command-codec.ts";
import { Namespace } from "../namespace/namespace.ts";
import { LmdbStore } from "../namespace/store/lmdb-store.ts";
import { MemoryDisk } from "../testing/memory/memory-disk.ts";
import { mortalDisk } from "../testing/memory/mortal-disk.ts";
import { clusterIn, formatMaster, isEmpty, journalDirectory, lockMaster, stateDirectory } from "./master-directory.ts";

const journal = { type: "local", clusterId: "c1" as ClusterId } as const;

test("the root of a new file system is an empty directory, one with other files is not", async () => {
  const disk = new MemoryDisk();
  const clock = new NodeClock();
  await disk.makeDirectory("/new/lost+found");
  assert.ok(await isEmpty(disk, "/new"));
  await formatMaster({ disk, clock, directory: "/new", journal });
  await disk.makeDirectory("/used/photos");
  assert.ok(!(await isEmpty(disk, "/used")));
  await assert.rejects(formatMaster({ disk, clock, directory: "/used", journal }), {
    code: "already-exists",
    message: /\/used is not empty \(photos\)/,
  });
});

test("a format that is refused has erased nothing", async () => {
  const disk = new MemoryDisk();
  const options = { disk, clock: new NodeClock(), directory: "/m", journal };
  await formatMaster(options);
  await disk.makeDirectory("/m/tls");
  const again = { ...options, journal: { ...journal, clusterId: "c2" as ClusterId }, erase: "c1" };
  await assert.rejects(formatMaster(again), { code: "already-exists" });
  assert.equal(await clusterIn(disk, "/m"), "c1");
  await disk.removeTree("/m/tls");
  await formatMaster(again);
  assert.equal(await clusterIn(disk, "/m"), "c2");
});

test("a directory that has lost its journal is damaged, and formatting is not suggested; one with other files never had any", async () => {
  const disk = new MemoryDisk();
  await formatMaster({ disk, clock: new NodeClock(), directory: "/m", journal });
  assert.equal(await clusterIn(disk, "/m"), "c1");
  await disk.makeDirectory("/m/state");
  const isMissing = {
    code: "corrupt",
    message: /^\/m\/journal: the journal of this master is missing, .*\/m\/state.* is left/,
  };
  await disk.unlink("/m/journal/journal.json");
  await assert.rejects(clusterIn(disk, "/m"), isMissing);
  await disk.removeTree("/m/journal");
  await assert.rejects(clusterIn(disk, "/m"), isMissing);
  await disk.makeDirectory("/used/photos");
  await assert.rejects(clusterIn(disk, "/used"), { code: "not-found" });
});

test("a start removes the unfinished copies of moves, and nothing that an operator put beside the journal", async () => {
  const disk = new MemoryDisk();
  await formatMaster({ disk, clock: new NodeClock(), directory: "/m", journal });
  for (const name of ["journal-old", "journal-2026", "journal-00112233445566aa"])
    await disk.makeDirectory(`/m/${name}`);
  const lock = await lockMaster(disk, "/m");
  await lock.release();
  const left = (await disk.list("/m")).filter((name) => name.startsWith("journal"));
  assert.deepEqual(left.sort(), ["journal", "journal-2026", "journal-old"]);
});

test("a format that a crash interrupted is repeated, and its leftovers are never taken for a journal", async () => {
  const clock = new NodeClock();
  const segmentBytes = 64 * KiB;
  let isFinished = false;
  for (let steps = 1; !isFinished; steps++) {
    const disk = new MemoryDisk();
    const { disk: mortal, kill } = mortalDisk(disk, steps);
    isFinished = await formatMaster({ disk: mortal, clock, directory: "/m", journal, segmentBytes }).then(
      () => true,
      () => false,
    );
    await kill();
    disk.crash({ random: new Random(steps) });
    if (await isEmpty(disk, "/m").catch(() => true))
      await formatMaster({ disk, clock, directory: "/m", journal, segmentBytes });
    assert.equal((await readMeta(disk, "/m/journal")).clusterId, "c1", `killed at step ${steps}`);
  }
});

test("a master's log, checkpoints, state and locks are readable only by their owner", async () => {
  const root = await mkdtemp(join(tmpdir(), "headpond-master-"));
  const clock = new NodeClock();
  try {
    const disk = new NodeDisk({ isPrivate: true });
    const directory = `${root}/master`;
    await formatMaster({ disk, clock, directory, journal, segmentBytes: 64 * KiB });
    const copier = new RateLimitedCopier({ disk, clock });
    const namespace = new Namespace({
      store: await LmdbStore.open({ directory: stateDirectory(directory), disk, copier }),
    });
    const local = new LocalJournal({
      disk,
      clock,
      logger: silentLogger,
      metrics: new Metrics(),
      directory: journalDirectory(directory),
      machine: namespace,
      onFatal: () => {},
    });
    await local.start();
    await local.propose(encodeCommand({ kind: "set-feature-level", level: 1, timeMs: 1 }));
    await local.checkpoint();
    let seen = 0;
    for (const name of [".", ...(await readdir(directory, { recursive: true }))]) {
      const about = await stat(join(directory, name));
      assert.equal(about.mode & 0o777, about.isDirectory() ? 0o700 : 0o600, name);
      seen++;
    }
    assert.ok(seen >= 10, `${seen} files`);
    await local.close();
    await namespace.close();
  } finally {
    await rm(root, { recursive: true });
  }
});
