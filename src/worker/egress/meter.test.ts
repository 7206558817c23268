import assert from "node:assert/strict";
import { test } from "node:test";
import type { EgressReport } from "../../base/egress/egress.ts";
import { type PriceLocation, Prices } from "../../base/egress/prices.ts";
import type { MountId } from "../../base/ids.ts";
import type { Path } from "../../base/path.ts";
import { Random } from "../../base/random.ts";
import { hourMs, MiB } from "../../base/units.ts";
import type { Clock } from "../../io/clock.ts";
import type { Disk } from "../../io/disk/disk.ts";
import { silentLogger } from "../../io/logger.ts";
import { FaultyDisk } from "../../testing/memory/faulty-disk.ts";
import { ManualClock } from "../../testing/memory/manual-clock.ts";
import { MemoryDisk } from "../../testing/memory/memory-disk.ts";
import { mortalDisk } from "../../testing/memory/mortal-disk.ts";
import { RunningClock } from "../../testing/memory/running-clock.ts";
import { EgressMeter, meterLimits } from "./meter.ts";
import { EgressStore } from "./store.ts";

const self = "gcp/us-central1" as PriceLocation;
const store = "aws/us-east-1" as PriceLocation;
const prices = new Prices({ version: 1, links: [{ from: "aws/*", to: "*", dollarsPerGb: 0.09 }] }, []);

class Life {
  readonly egressStore: EgressStore;
  readonly meter: EgressMeter;
  readonly clock = new ManualClock();
  static wallMs = Date.UTC(2027, 0, 31, 23, 59);

  private constructor(egressStore: EgressStore, name: string) {
    this.egressStore = egressStore;
    const timer: Clock["timer"] = (durationMs, callback) => this.clock.timer(durationMs, callback);
    const clock = { wallMs: () => Life.wallMs, timer } as Clock;
    const stores = { locationOf: () => store, mount: () => ({ path: "/m", uri: "s3://b" }) };
    const allowances = { moved: () => {}, noteReportClosed: () => {} };
    this.meter = new EgressMeter({ allowances, egressStore, clock, prices: { current: prices }, self, stores, name });
  }

  static async begin(disk: Disk, name = "life", onFailed?: (error: unknown) => void): Promise<Life> {
    const directory = { writeFailed: (error: unknown) => onFailed?.(error), whileUsable: <T>(work: T): T => work };
    return new Life(await EgressStore.open(disk, "/egress", silentLogger, directory), name);
  }

  read(path: string, bytes: number): void {
    this.meter.moved({ file: fileAt(path), from: store, store: true, bytes });
  }
}

const files = new Map<string, { mountId: MountId; path: Path }>();
function fileAt(path: string): { mountId: MountId; path: Path } {
  const file = files.get(path) ?? { mountId: 1 as MountId, path: path as Path };
  files.set(path, file);
  return file;
}

function bytesIn(report: EgressReport | undefined): number {
  return (report?.counts ?? []).reduce((sum, { bytes }) => sum + bytes, 0);
}

test("a report has the transfers at the prices of their time, and does not change until it is acknowledged", async () => {
  const { meter } = await Life.begin(new MemoryDisk());
  const file = fileAt("/m/model/a.safetensors");
  for (let i = 0; i < 1000; i++) meter.moved({ file, from: store, store: true, bytes: 1_000_000 });
  meter.copied(file, 2_000_000_000);
  meter.moved({ file, from: "gcp/europe-west4" as PriceLocation, store: false, bytes: 5 });
  await meter.uploaded(file, 7);
  const report = await meter.report();
  const about = { hourMs: Date.UTC(2027, 0, 31, 23), mount: "/m", store: "s3://b", directory: "/m/model" };
  assert.deepEqual(report, {
    meter: "life",
    sequence: 1,
    counts: [
      {
        ...about,
        from: store,
        to: self,
        way: "store",
        bytes: 1e9,
        microDollars: 90_000,
        copyBytes: 2e9,
        copyMicroDollars: 180_000,
      },
      {
        ...about,
        from: "gcp/europe-west4",
        to: self,
        way: "region",
        bytes: 5,
        microDollars: 0,
        copyBytes: 0,
        copyMicroDollars: 0,
      },
      { ...about, from: self, to: store, way: "upload", bytes: 7, microDollars: 0, copyBytes: 0, copyMicroDollars: 0 },
    ],
  });
  meter.moved({ file, from: store, store: true, bytes: 3 });
  assert.deepEqual(await meter.report(), report);
  meter.acknowledge({ sequence: 1 });
  assert.equal(bytesIn(await meter.report()), 3);
  meter.acknowledge({ sequence: 2 });
  assert.equal(await meter.report(), undefined);
  assert.equal(meter.hasUpdate, false);
});

test("the hour is that of the cluster, whatever this machine's clock says", async () => {
  const { meter } = await Life.begin(new MemoryDisk());
  meter.learnTime(Life.wallMs + 40 * hourMs);
  meter.moved({ file: fileAt("/m/x"), from: store, store: true, bytes: 1 });
  assert.equal((await meter.report())?.counts[0]?.hourMs, Date.UTC(2027, 1, 2, 15));
});

test("a killed process loses nothing of its count, and adds little", async (t) => {
  const random = new Random(3);
  const clock = new RunningClock();
  t.after(() => clock.stop());
  for (let round = 0; round < 8; round++) {
    const disk = new MemoryDisk();
    let counted = 0;
    /** By number: masters count each report once. */
    const reports = new Map<number, number>();
    let lives = 0;
    for (let life = 0; life < 5; life++) {
      const mortal = mortalDisk(disk);
      const slow = new FaultyDisk({ disk: mortal.disk, clock });
      slow.inject({ operation: "write", effect: { kind: "slow", delayMs: 2 } });
      const { meter } = await Life.begin(slow, `life-${life}`);
      lives++;
      for (let i = random.between(0, 400); i > 0; i--) {
        const bytes = random.between(1, 2 * MiB);
        const file = fileAt(`/m/${random.between(0, 2)}/f`);
        const movement = { file, from: store, store: true, bytes, read: {} };
        const end = await meter.begin(movement);
        counted += bytes;
        meter.moved(movement);
        end();
        if (!random.chance(0.02)) continue;
        const report = await meter.report();
        // The answer of the masters may be lost.
        if (report === undefined || random.chance(0.5)) continue;
        reports.set(report.sequence, bytesIn(report));
        meter.acknowledge(report);
      }
      // Data in the page cache survives.
      await mortal.kill();
    }
    const { meter } = await Life.begin(disk);
    for (let report = await meter.report(); report !== undefined; report = await meter.report()) {
      assert.equal(report.meter, "life-0");
      reports.set(report.sequence, bytesIn(report));
      meter.acknowledge(report);
    }
    const reported = [...reports.values()].reduce((sum, bytes) => sum + bytes, 0);
    assert.ok(reported >= counted, `${counted - reported} bytes are missing`);
    const mostAhead = Math.max(meterLimits.aheadBytesMin, counted * meterLimits.aheadPart);
    assert.ok(reported - counted <= lives * 3 * mostAhead, `${reported - counted} bytes of ${counted} too many`);
  }
});

test("bytes that a killed process had requested count as transferred, but not those of a read that ended", async () => {
  const disk = new MemoryDisk();
  const { meter } = await Life.begin(disk);
  const movement = { file: fileAt("/m/a/f"), from: store, store: true };
  const ended = {};
  const end = await meter.begin({ ...movement, bytes: 100 * MiB, read: ended });
  meter.moved({ ...movement, bytes: MiB, read: ended });
  end();
  const killed = {};
  await meter.begin({ ...movement, bytes: 40 * MiB, read: killed });
  meter.moved({ ...movement, bytes: 10 * MiB, read: killed });
  const first = await meter.report();
  assert.equal(bytesIn(first), 11 * MiB, "a living one counts what has come");
  meter.acknowledge({ sequence: 1 });
  meter.moved({ ...movement, bytes: 5 * MiB, read: killed });
  const { meter: next } = await Life.begin(disk);
  const leftBytes = bytesIn(await next.report()) - 30 * MiB;
  assert.ok(leftBytes >= 0 && leftBytes <= meterLimits.aheadBytesMin, `${leftBytes} bytes beside what was asked for`);
});

test("reported transfers are not reported again after a power failure", async () => {
  const disk = new MemoryDisk();
  const random = new Random(5);
  const first = await Life.begin(disk);
  first.read("/m/a/f", 10 * MiB);
  const report = await first.meter.report();
  first.read("/m/a/f", 1);
  disk.crash({ random });
  const second = await Life.begin(disk, "another");
  assert.deepEqual(await second.meter.report(), report);
});

test("the number of rows is bounded, also while no master accepts a report for days", async () => {
  const { meter } = await Life.begin(new MemoryDisk());
  const startMs = Life.wallMs;
  for (let i = 0; i < 2000; i++) {
    Life.wallMs = startMs + i * 60_000;
    meter.moved({ file: fileAt(`/m/${"long".repeat(60)}${i}/f`), from: store, store: true, bytes: 1 });
  }
  Life.wallMs = startMs;
  const report = await meter.report();
  assert.equal(bytesIn(report), 2000);
  assert.ok((report?.counts.length ?? 0) <= 2 * meterLimits.rowsMax + 1);
});

test("while the disk hangs, only reads beyond the stored count wait", async () => {
  const gate = Promise.withResolvers<void>();
  const disk = new FaultyDisk({ disk: new MemoryDisk(), clock: new ManualClock() });
  const { meter } = await Life.begin(disk);
  const movement = { file: fileAt("/m/x"), from: store, store: true };
  const open = {};
  await meter.begin({ ...movement, bytes: 10 * MiB, read: open });
  disk.inject({ operation: "write", effect: { kind: "hang", until: gate.promise } });
  await meter.begin({ ...movement, bytes: meterLimits.aheadBytesMin, read: {} });
  const settled: string[] = [];
  const begin = async (name: string): Promise<void> => {
    await meter.begin({ ...movement, bytes: 10 * MiB, read: {} });
    settled.push(name);
  };
  const waiting = [begin("one"), begin("another")];
  meter.moved({ ...movement, bytes: 10 * MiB, read: open });
  meter.copied(movement.file, 10 * MiB);
  await new Promise((resolve) => setImmediate(resolve));
  assert.deepEqual(settled, []);
  assert.equal(meter.totalBytes, 10 * MiB);
  gate.resolve();
  await Promise.all(waiting);
  assert.equal(bytesIn(await meter.report()), 10 * MiB);
});

test("when the disk hangs for long, reads fail until it resumes", async () => {
  const gate = Promise.withResolvers<void>();
  const disk = new FaultyDisk({ disk: new MemoryDisk(), clock: new ManualClock() });
  const { meter, clock } = await Life.begin(disk);
  disk.inject({ operation: "write", effect: { kind: "hang", until: gate.promise } });
  const movement = { file: fileAt("/m/x"), from: store, store: true, bytes: 10 * MiB };
  const begin = (): Promise<() => void> => meter.begin({ ...movement, read: {} });
  const waiting = [begin(), begin(), meter.uploaded(movement.file, MiB)];
  const refused = Promise.all(waiting.map((each) => assert.rejects(each ?? begin(), { code: "unavailable" })));
  await clock.advance(meterLimits.hangMs + 1);
  await refused;
  await assert.rejects(begin(), { code: "unavailable" });
  gate.resolve();
  await meter.report();
  (await begin())();
});

test("many reads that begin while the egress store is written share the next write", async () => {
  const disk = new MemoryDisk();
  const { egressStore, meter } = await Life.begin(disk);
  let writes = 0;
  const write = egressStore.write.bind(egressStore);
  egressStore.write = (text) => {
    writes++;
    return write(text);
  };
  const movement = { file: fileAt("/m/x"), from: store, store: true, bytes: 4 * MiB };
  await Promise.all(Array.from({ length: 100 }, () => meter.begin({ ...movement, read: {} })));
  assert.ok(writes <= 2, `${writes} writes`);
});

test("a failing disk is reported and delays no read; after it recovers the egress store has everything", async () => {
  const memory = new MemoryDisk();
  const disk = new FaultyDisk({ disk: memory, clock: new ManualClock() });
  const failures: unknown[] = [];
  const { meter } = await Life.begin(disk, "life", (error) => failures.push(error));
  disk.inject({ operation: "write", effect: { kind: "error", code: "EIO" } });
  const movement = { file: fileAt("/m/x"), from: store, store: true, bytes: 10 * MiB };
  for (let i = 0; i < 3; i++) {
    const read = {};
    await meter.begin({ ...movement, read });
    meter.moved({ ...movement, read });
  }
  assert.ok(failures.length > 0);
  disk.heal();
  await meter.begin({ ...movement, read: {} });
  await meter.begin({ ...movement, read: {} });
  const { meter: next } = await Life.begin(memory);
  assert.ok(bytesIn(await next.report()) >= 40 * MiB);
});

test("a full or broken disk does not stop the counting", async () => {
  const { meter } = await Life.begin(new MemoryDisk({ capacityBytes: 4096 }));
  meter.moved({ file: fileAt("/m/x"), from: store, store: true, bytes: 10 * MiB });
  assert.equal(bytesIn(await meter.report()), 10 * MiB);
});
