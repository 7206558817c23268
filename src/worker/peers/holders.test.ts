import assert from "node:assert/strict";
import { test } from "node:test";
import { BlockBitmap } from "../../base/blocks.ts";
import type { BlockIndex, WorkerId } from "../../base/ids.ts";
import { parsePlace } from "../../base/place.ts";
import { ManualClock } from "../../testing/memory/manual-clock.ts";
import type { CachedFile } from "../cache/cached-file.ts";
import { Holders } from "./holders.ts";
import { Members } from "./members.ts";

test("an owner that was paused queries the holders of its blocks again", async () => {
  const clock = new ManualClock();
  const place = parsePlace("cloud/region/zone/host");
  const self = "self" as WorkerId;
  const peer = "peer" as WorkerId;
  const members = new Members({ self, place, clock });
  const address = { place, data: "host:1", http: "host:2", gateways: {} };
  members.setList({ version: 1, workers: [self, peer].map((id) => ({ id, ...address })) });
  const held = new BlockBitmap(8);
  let requests = 0;
  const holders = new Holders({
    self,
    members,
    clock,
    ask: async () => {
      requests++;
      return requests === 1 ? [] : [peer];
    },
    holdings: async () => held,
  });
  const file = { id: "1-1" } as unknown as CachedFile;
  const find = (block: number) => holders.find(file, block as BlockIndex, false);
  await clock.advance(60_000);
  for (let block = 0; block < 4; block++) {
    assert.deepEqual(await find(block), []);
    await clock.advance(500);
  }
  assert.equal(requests, 1, "concurrent callers share one request");
  held.add(4 as BlockIndex);
  await clock.advance(10_000);
  assert.deepEqual(await find(4), [peer]);
});

test("some holders of every region are asked, and different requesters ask different ones", async () => {
  const regions = Array.from({ length: 10 }, (_, region) =>
    Array.from({ length: 20 }, (_, i) => `r${region}-${i}` as WorkerId),
  );
  const asked = new Set<WorkerId>();
  for (let i = 0; i < 20; i++) {
    const self = `self-${i}` as WorkerId;
    const clock = new ManualClock();
    const members = new Members({ self, place: parsePlace("cloud/home/zone/host"), clock });
    const others = regions.flatMap((workers, region) =>
      workers.map((id) => ({ id, place: parsePlace(`cloud/r${region}/zone/host`) })),
    );
    const home = { id: self, place: parsePlace("cloud/home/zone/host") };
    const ports = { data: "host:1", http: "host:2", gateways: {} };
    members.setList({ version: 1, workers: [home, ...others].map((worker) => ({ ...worker, ...ports })) });
    const holders = new Holders({
      ...{ self, members, clock },
      ask: async () => regions.flat(),
      holdings: async () => new BlockBitmap(8),
    });
    const held = await holders.elsewhere({ id: "1-1", blockCount: 8 } as unknown as CachedFile);
    assert.equal(new Set([...held.keys()].map((worker) => members.domainOf(worker))).size, regions.length);
    for (const worker of held.keys()) asked.add(worker);
  }
  assert.ok(asked.size > 100, `${asked.size} of ${regions.flat().length} workers are asked by all together`);
});

test("a worker that is cut off from all masters still knows the holders in other regions", async () => {
  const clock = new ManualClock();
  const [self, far] = ["self", "far"] as unknown as readonly [WorkerId, WorkerId];
  const members = new Members({ self, place: parsePlace("cloud/home/zone/host"), clock });
  const ports = { data: "host:1", http: "host:2", gateways: {} };
  const workers = [
    { id: self, place: parsePlace("cloud/home/zone/host"), ...ports },
    { id: far, place: parsePlace("cloud/far/zone/host"), ...ports },
  ];
  members.setList({ version: 1, workers });
  let named: readonly WorkerId[] | undefined = [far];
  const holders = new Holders({
    ...{ self, members, clock },
    ask: async () => named,
    holdings: async () => new BlockBitmap(8),
  });
  const file = { id: "1-1", blockCount: 8 } as unknown as CachedFile;
  for (let i = 0; i < 5; i++) {
    assert.deepEqual([...(await holders.elsewhere(file)).keys()], [far]);
    named = undefined;
    await clock.advance(11_000);
  }
});
