/** A run streams through a bounded ring while followers of any speed send from it. */

import assert from "node:assert/strict";
import { mock, test } from "node:test";
import { setImmediate as nextTurn } from "node:timers/promises";
import { Random } from "../../base/random.ts";
import { testSeed } from "../../testing/seed.ts";
import { xxh64 } from "../hash/hash.ts";
import { runInline } from "../io-threads.ts";
import { Ring } from "../ring/ring.ts";
import { RingWriter } from "../ring/writer.ts";
import { sendBody } from "./send.ts";

const blockBytes = 1000;
const forever = 3_600_000;

/** A ring with a file in memory. */
class Bench {
  readonly content: Uint8Array;
  readonly ring: Ring;
  readonly writer: RingWriter;
  readonly disk: Uint8Array;
  fileReadBytes = 0;
  onWrite: () => Promise<void> = nextTurn;

  constructor(lengthBytes: number, slots: number, holdMs: number) {
    this.content = new Random(lengthBytes).bytes(lengthBytes);
    this.disk = new Uint8Array(lengthBytes);
    const buffers = Array.from({ length: slots }, () => new Uint8Array(blockBytes));
    this.ring = Ring.create(buffers, blockBytes, lengthBytes);
    const write = async (bytes: Uint8Array, position: number): Promise<void> => {
      await this.onWrite();
      this.disk.set(bytes, position);
    };
    const hold = { firstMs: holdMs, share: 0.5 };
    const order = { ring: this.ring.ref, target: { file: { write }, position: 0 }, crc: undefined, hold };
    this.writer = new RingWriter(order, () => {});
  }

  /** Receives up to `endBytes`, in pieces of the given sizes. */
  async receive(pieceBytes: () => number, endBytes = this.content.length): Promise<void> {
    for (let at = 0; at < endBytes; await nextTurn()) {
      const piece = (await this.writer.nextBuffer())?.subarray(0, Math.min(pieceBytes(), endBytes - at));
      if (piece === undefined) return;
      piece.set(this.content.subarray(at, at + piece.length));
      at += piece.length;
      this.writer.advance(piece);
      if (this.writer.isBlockFull) this.writer.endBlock(undefined);
    }
    await this.writer.settled();
  }

  /** What a follower sends, if its socket takes each piece after `delay`. */
  async follow(delay: () => Promise<void>, offset = 0, isAwaited = true): Promise<Buffer> {
    const pieces: Buffer[] = [];
    const write = async (bytes: Uint8Array): Promise<void> => {
      await delay();
      pieces.push(Buffer.from(bytes));
    };
    const read = async (buffer: Uint8Array, position: number): Promise<number> => {
      buffer.set(this.disk.subarray(position, position + buffer.length));
      this.fileReadBytes += buffer.length;
      return buffer.length;
    };
    const { ref: ring, blockCount: endBlock } = this.ring;
    const source = { file: { read }, position: 0 };
    const body = { kind: "ring", ring, block: 0, offset, endBlock, hasTails: true, isAwaited, source } as const;
    const order = { to: { write }, body, stallTimeoutMs: forever, progressMs: 0, stepBytes: undefined };
    const count = await runInline(sendBody, order);
    const sent = Buffer.concat(pieces);
    assert.equal(count, sent.length);
    return sent;
  }

  /** Each block and its checksum. */
  get framed(): Buffer {
    const blocks = Array.from({ length: this.ring.blockCount }, (_, block) =>
      this.content.subarray(block * blockBytes, (block + 1) * blockBytes),
    );
    return Buffer.concat(blocks.flatMap((block) => [block, xxh64(block)]));
  }
}

async function turns(count: number): Promise<void> {
  for (let i = 0; i < count; i++) await nextTurn();
}

/** Waiting in a ring does not keep the process alive; in a worker, sockets do. */
const alive = setInterval(() => {}, 1000);
test.after(() => clearInterval(alive));

test("a slow follower is served from the ring alone while the run's hold time lasts", async () => {
  const bench = new Bench(16 * blockBytes, 1, forever);
  const sent = bench.follow(() => turns(20));
  await turns(5);
  await bench.receive(() => blockBytes);
  assert.deepEqual(await sent, bench.framed);
  assert.equal(bench.fileReadBytes, 0);
});

test("a stalled follower holds the ring only for a bounded time, and then gets the rest from the file", async () => {
  const bench = new Bench(16 * blockBytes, 2, 20);
  const stall = Promise.withResolvers<void>();
  const sent = bench.follow(() => stall.promise);
  await turns(5);
  const drops = mock.method(Ring.prototype, "dropFollowers");
  await bench.receive(() => 300);
  assert.equal(drops.mock.callCount(), 1, "it is waited for only once");
  drops.mock.restore();
  stall.resolve();
  assert.deepEqual(await sent, bench.framed);
  assert.equal(bench.fileReadBytes, 14 * blockBytes - 300);
});

test("a ring never waits for a follower outside its load", async () => {
  const bench = new Bench(16 * blockBytes, 2, forever);
  const stall = Promise.withResolvers<void>();
  const sent = bench.follow(() => stall.promise, 0, false);
  await turns(5);
  await bench.receive(() => 300);
  stall.resolve();
  assert.deepEqual(await sent, bench.framed);
});

test("followers of any speed and starting time get every byte and checksum", async () => {
  const seed = testSeed();
  console.log(`seed ${seed}`);
  const random = new Random(seed);
  for (let round = 0; round < 40; round++) {
    const bench = new Bench(
      random.between(3 * blockBytes, 12 * blockBytes),
      random.between(1, 3),
      random.between(0, 3),
    );
    bench.onWrite = () => turns(random.between(0, 6));
    const followers = Array.from({ length: random.between(1, 11) }, async () => {
      const [slowness, offset] = [random.between(0, 12), random.between(0, blockBytes)];
      await turns(random.between(0, 40));
      const sent = await bench.follow(() => turns(random.between(0, slowness)), offset);
      assert.deepEqual(sent, bench.framed.subarray(offset));
    });
    await Promise.all([bench.receive(() => random.between(1, 700)), ...followers]);
  }
});

test("when a run is abandoned, its follower ends with what has arrived, and sends no checksum for a partial block", async () => {
  const bench = new Bench(8 * blockBytes, 2, forever);
  const sent = bench.follow(nextTurn);
  await bench.receive(() => 400, 2500);
  bench.ring.set("closed", 1);
  assert.deepEqual(await sent, bench.framed.subarray(0, 2500 + 2 * 8));
});

test("a block that fails its checksum never reaches the file, and a failed write stops the run", async () => {
  const bench = new Bench(4 * blockBytes, 1, 0);
  const { writer, ring } = bench;
  writer.advance(((await writer.nextBuffer()) ?? assert.fail()).fill(7));
  assert.equal(writer.endBlock(new Uint8Array(8)), false);
  await writer.settled();
  assert.deepEqual([ring.get("received"), ring.get("verified"), bench.disk[0]], [0, 0, 0]);

  bench.onWrite = () => Promise.reject(Object.assign(new Error("full"), { code: "ENOSPC" }));
  await bench.receive(() => blockBytes);
  assert.deepEqual([writer.failure?.code, ring.get("received"), ring.get("written")], ["ENOSPC", blockBytes, 0]);
});
