/** Compression and deltas between regions, measured by the egress meters of real workers on loopback. */

import assert from "node:assert/strict";
import { open } from "node:fs/promises";
import { connect, createServer, type Socket } from "node:net";
import { after, type TestContext, test } from "node:test";
import type { FileDescriptor } from "../base/file.ts";
import type { BlockIndex, JobId } from "../base/ids.ts";
import type { Place } from "../base/place.ts";
import { Random } from "../base/random.ts";
import { KiB, MiB } from "../base/units.ts";
import { IoThreads } from "../io/io-threads.ts";
import { silentLogger } from "../io/logger.ts";
import { type TestCluster, type TestWorkerOptions, testLimits, withCluster } from "../testing/fixtures/workers.ts";
import { afterStep, bf16Weights, safetensorsFile, type Tensors } from "../testing/weights.ts";
import { peerLimits } from "./fetch/peer-client.ts";
import type { Worker } from "./worker.ts";

const random = new Random(7);
const blockBytes = MiB;
const tensors: Tensors = Object.fromEntries([..."abcdef"].map((name) => [name, bf16Weights(random, 300_001)]));
const next = afterStep(random, tensors, 0.02);
const threads = await IoThreads.open({ countMax: 1, logger: silentLogger });
after(() => threads.close());

const limits = {
  cache: { ...testLimits.cache, blockSizeBytesMax: blockBytes },
  peer: { ...peerLimits, connectTimeoutMs: 10_000, quietMs: 10_000, probeTimeoutMs: 10_000 },
};

/** The store is free for the region of `sender` only. */
class Regions {
  readonly cluster: TestCluster;
  readonly #contents = new Map<FileDescriptor, Uint8Array>();
  #jobs = 0;

  constructor(cluster: TestCluster) {
    this.cluster = cluster;
    const links = [
      { from: "*", to: "*", dollarsPerGb: 0.02 },
      { from: "internet", to: "*", dollarsPerGb: 0.09 },
      { from: "internet", to: "aws/home", dollarsPerGb: 0 },
      { from: "local/local", to: "*", dollarsPerGb: 0.09 },
      { from: "local/local", to: "aws/home", dollarsPerGb: 0 },
    ];
    cluster.master.prices = { version: 1, links };
  }

  async worker(region: string, options: TestWorkerOptions = {}): Promise<Worker> {
    const { cluster } = this;
    const name = `w${cluster.workers.length}`;
    const worker = await cluster.addWorker(name, { place: `aws/${region}/a/${name}` as Place, limits, ...options });
    await cluster.until("all know each other, and the prices", () =>
      cluster.workers.every(
        ({ members, prices }) => members.version === cluster.master.list.version && prices.current.version === 1,
      ),
    );
    return worker;
  }

  file(bytes: Uint8Array): FileDescriptor {
    const file = { ...this.cluster.addFile(bytes.length, { bytes }).file, blockSizeBytes: blockBytes };
    this.cluster.master.descriptors.set(file.id, file);
    this.#contents.set(file, bytes);
    return file;
  }

  /** Loads and compares the file. Returns the share of its size that has entered the region of the last worker. */
  async load(file: FileDescriptor, on: readonly Worker[], bases: readonly FileDescriptor[] = []): Promise<number> {
    const { cluster } = this;
    const last = on.at(-1) ?? assert.fail();
    const received = (): number =>
      on.reduce(
        (sum, { members, egress }) => sum + (members.domain === last.members.domain ? egress.totalBytes : 0),
        0,
      );
    const before = received();
    const jobId = ++this.#jobs as JobId;
    const domains = [...new Set(on.map(({ members }) => members.domain))];
    const named = [{ file: file.id, bases: bases.map(({ id }) => id) }];
    cluster.master.push(
      { kind: "load", jobId, priority: 5, files: [file], domains, bases: named },
      on.map(({ id }) => id),
    );
    await cluster.until("the master knows every copy", () =>
      on.every(({ id }) => cluster.master.holdings.get(id)?.get(file.id)?.complete === true),
    );
    cluster.master.push({ kind: "cancel-load", jobId });
    for (const worker of on) {
      assert.ok((await cluster.getBytes(worker, file.id)).equals(this.#contents.get(file) ?? assert.fail()));
    }
    return (received() - before) / file.sizeBytes;
  }
}

function inRegions(name: string, run: (regions: Regions, t: TestContext) => Promise<void>): void {
  test(name, (t) => withCluster((cluster) => run(new Regions(cluster), t)));
}

function assertWithin(share: number, least: number, most: number): void {
  assert.ok(share >= least && share <= most, `${share} is not within ${least} and ${most}`);
}

async function metric({ httpAddress: { host, port } }: Worker, name: string): Promise<number> {
  const lines = (await (await fetch(`http://${host}:${port}/metrics`)).text()).split("\n");
  const samples = lines.filter((line) => line.startsWith(`headpond_worker_${name}`));
  return samples.reduce((sum, line) => sum + Number(line.split(" ").at(-1)), 0);
}

/** Routes the receiver's block requests through a proxy, which once calls `fault` when so many bytes have passed. Returns a function that counts them. */
async function withFault(
  t: TestContext,
  [sender, receiver]: readonly [Worker, Worker],
  afterBytes: number,
  fault: (chunk: Buffer, socket: Socket) => void,
): Promise<() => number> {
  let passed = 0;
  const server = createServer((socket) => {
    const upstream = connect(sender.dataAddress);
    for (const [one, other] of [
      [socket, upstream],
      [upstream, socket],
    ] as const) {
      one.on("error", () => {}).on("close", () => other.destroy());
    }
    socket.pipe(upstream).on("data", (chunk: Buffer) => {
      if (passed <= afterBytes && passed + chunk.length > afterBytes) fault(chunk, socket);
      passed += chunk.length;
      socket.write(chunk);
    });
  });
  await new Promise<void>((resolve) => server.listen(0, "127.0.0.1", resolve));
  t.after(() => server.close());
  const { port } = server.address() as { readonly port: number };
  t.mock.method(receiver.members, "blockAddress", () => `127.0.0.1:${port}`);
  return () => passed;
}

inRegions(
  "weights shrink to 0.69, the next checkpoint to 0.03 also if resharded, and random bytes do not grow",
  async (regions) => {
    const all: Worker[] = [];
    for (const region of ["home", "home", "far", "far"]) all.push(await regions.worker(region, { threads }));
    const { a, b, c, d, e, f } = tensors as Record<"a" | "b" | "c" | "d" | "e" | "f", Uint8Array>;
    const shards = [regions.file(safetensorsFile({ d, e, f })), regions.file(safetensorsFile({ a, b, c }, true))];
    for (const shard of shards) assertWithin(await regions.load(shard, all), 0.6, 0.69);
    const checkpoint = regions.file(safetensorsFile(next, true));
    assertWithin(await regions.load(checkpoint, all, shards), 0.005, 0.03);
    const plainBytes = [...shards, checkpoint].reduce((sum, { sizeBytes }) => sum + sizeBytes, 0);
    await regions.cluster.until("the reports add up to the plain size", () => {
      const counts = regions.cluster.master.egress
        .flatMap((report) => report.counts)
        .filter(({ way }) => way === "region");
      return (
        counts.reduce((sum, { bytes, encodingSavedBytes = 0 }) => sum + bytes + encodingSavedBytes, 0) >= plainBytes
      );
    });
    assertWithin(await regions.load(regions.file(random.bytes(2 * MiB + 1)), all), 1, 1.001);
  },
);

inRegions("blocks stay plain inside a region, and if either end does not encode", async (regions) => {
  const off = { worker: { encoding: "off" } } as const;
  const [sender, neighbour] = [await regions.worker("home"), await regions.worker("home")];
  const [plainSender, plainReceiver] = [await regions.worker("home", off), await regions.worker("far", off)];
  const receiver = await regions.worker("other");
  for (const [from, to] of [
    [sender, neighbour],
    [sender, plainReceiver],
    [plainSender, receiver],
  ] as const) {
    const file = regions.file(safetensorsFile(tensors));
    await regions.load(file, [from]);
    assertWithin(await regions.load(file, [to]), to === neighbour ? 0 : 1, 1.001);
    assert.ok((await metric(to, "peer_received_bytes_total")) > 0);
    assert.equal(await metric(from, "encoded_bytes_total"), 0);
  }
});

inRegions("a region that feeds several others encodes each block once", async (regions) => {
  const sender = await regions.worker("home");
  const file = regions.file(safetensorsFile(tensors));
  await regions.load(file, [sender]);
  const target = `/v1/blocks/${file.id}/1?encodings=frames1`;
  const get = async (): Promise<Buffer> => (await regions.cluster.request(sender, "GET", target)).bytes(blockBytes);
  const [first, second] = await Promise.all([get(), get()]);
  assert.ok(first.equals(second) && first.equals(await get()));
  assert.equal(await metric(sender, "encoder_input_bytes_total"), blockBytes);
});

inRegions(
  "the sender reads a missing base from its free store, and a base that the receiver lacks is not used",
  async (regions) => {
    const [sender, receiver] = [await regions.worker("home"), await regions.worker("far")];
    const base = regions.file(safetensorsFile(tensors));
    await regions.load(base, [receiver]);
    assertWithin(await regions.load(regions.file(safetensorsFile(next)), [sender, receiver], [base]), 0.005, 0.03);
    await receiver.cache.free([base.id]);
    assertWithin(await regions.load(regions.file(safetensorsFile(next)), [sender, receiver], [base]), 0.6, 0.69);
  },
);

inRegions("an unrelated or damaged base costs only the saving, and the sender is not blamed", async (regions, t) => {
  const both = [await regions.worker("home"), await regions.worker("far")] as const;
  const [, receiver] = both;
  const moved = t.mock.method(receiver.egress, "moved");
  const unrelated = Object.fromEntries(Object.keys(tensors).map((name) => [name, bf16Weights(random, 300_001)]));
  const fineTune = afterStep(random, tensors, 1);
  for (const [kind, content] of [
    ["unrelated", unrelated],
    ["overwritten", tensors],
    ["rotten", tensors],
  ] as const) {
    const base = regions.file(safetensorsFile(content));
    await regions.load(base, both);
    const cached = receiver.cache.get(base.id) ?? assert.fail();
    if (kind === "overwritten") {
      await using handle = await open(cached.dataPath, "r+");
      await handle.write(random.bytes(base.sizeBytes), 0, base.sizeBytes, 0);
    }
    if (kind === "rotten") {
      // The disk returns a wrong byte in the first block, and the file's times do not change.
      const withSource = cached.withSource.bind(cached);
      t.mock.method(cached, "withSource", (use: Parameters<typeof withSource>[0]) =>
        withSource((source) =>
          use({
            read: async (buffer, position) => {
              const count = await source.read(buffer, position);
              if (position === 512 * KiB) buffer[0] = ~(buffer[0] as number);
              return count;
            },
          }),
        ),
      );
    }
    // The repair of a damaged base has its own cost, so only the new file is counted.
    const file = regions.file(safetensorsFile(fineTune));
    await regions.load(file, both, [base]);
    const moves = moved.mock.calls.map((call) => call.arguments[0]).filter((move) => move?.file.path === file.path);
    assert.ok(moves.every((move) => move?.store === false));
    const share = moves.reduce((sum, move) => sum + (move?.bytes ?? 0), 0) / file.sizeBytes;
    assertWithin(share, kind === "rotten" ? 0.1 : 0.6, 0.69);
    assert.equal(await metric(receiver, "unusable_bases_total"), kind === "rotten" ? 1 : 0);
  }
  assert.equal(await metric(receiver, 'damaged_total{where="peer"}'), 0);
});

inRegions("a base that is damaged everywhere but in its middle is not offered", async (regions, t) => {
  const both = [await regions.worker("home"), await regions.worker("far")] as const;
  const [, receiver] = both;
  const base = regions.file(safetensorsFile(tensors));
  await regions.load(base, both);
  const cached = receiver.cache.get(base.id) ?? assert.fail();
  const withSource = cached.withSource.bind(cached);
  t.mock.method(cached, "withSource", (use: Parameters<typeof withSource>[0]) =>
    withSource((source) =>
      use({
        read: async (buffer, position) => {
          const count = await source.read(buffer, position);
          if (Math.floor(position / blockBytes) !== cached.blockCount >> 1) buffer[0] = ~(buffer[0] as number);
          return count;
        },
      }),
    ),
  );
  await regions.load(regions.file(safetensorsFile(afterStep(random, tensors, 1))), both, [base]);
  assert.equal(await metric(receiver, "unusable_bases_total"), 0);
});

for (const moment of ["before", "after"] as const) {
  inRegions(`a base whose disk hangs ${moment} it is offered costs only the saving`, async (regions, t) => {
    const encoding = { ...testLimits.encoding, baseWaitMs: 50 };
    const both = [
      await regions.worker("home"),
      await regions.worker("far", { limits: { ...limits, encoding } }),
    ] as const;
    const base = regions.file(safetensorsFile(tensors));
    await regions.load(base, both);
    const cached = both[1].cache.get(base.id) ?? assert.fail();
    const hanging = t.mock.method(cached, "withSource", () => new Promise(() => {}));
    if (moment === "after") t.mock.method(cached, "readBlock", async () => new Uint8Array(0));
    assertWithin(await regions.load(regions.file(safetensorsFile(next)), both, [base]), 0.6, 0.72);
    assert.ok(hanging.mock.callCount() > 0);
  });
}

inRegions("the meter counts every byte of the responses that carry a delta", async (regions, t) => {
  const both = [await regions.worker("home"), await regions.worker("far", { threads })] as const;
  const [base, file] = [regions.file(safetensorsFile(tensors)), regions.file(safetensorsFile(next))];
  await regions.load(base, both);
  await regions.load(file, [both[0]]);
  const linkBytes = await withFault(t, both, Number.POSITIVE_INFINITY, () => {});
  const share = await regions.load(file, [both[1]], [base]);
  assertWithin(share, 0.005, 0.03);
  assert.equal(Math.round(share * file.sizeBytes), linkBytes());
});

for (const fault of ["cut", "altered"] as const) {
  inRegions(`a block arrives intact although its connection is ${fault} in the middle`, async (regions, t) => {
    const [first, second] = [await regions.worker("home"), await regions.worker("home")];
    const receiver = await regions.worker("far");
    const file = regions.file(bf16Weights(random, blockBytes / 2));
    await regions.load(file, [first, second]);
    await withFault(t, [first, receiver], 500 * KiB, (chunk, socket) => {
      if (fault === "cut") socket.end();
      else chunk.fill(1, chunk.length >> 1, (chunk.length >> 1) + 1);
    });
    const share = await regions.load(file, [receiver]);
    // After a cut, only the unfinished frame is sent again. Damage discards the whole block.
    if (fault === "cut") assertWithin(share, 0.66, 0.69 + 0.18);
    else assertWithin(share, 0.9, 2 * 0.69);
    assert.ok(receiver.cache.get(file.id)?.has(0 as BlockIndex));
  });
}
