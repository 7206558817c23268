/**
 * Computes xxh64 without copying, on buffers from `alignedBuffer`, whose memory WebAssembly can address. A hash can
 * follow a buffer as it fills, while the new bytes are still in the CPU cache.
 *
 * The loop over 32-byte stripes is a 300-byte WebAssembly function, assembled below. The tail and the final mixing run
 * in JavaScript, once per block. Follows the xxHash specification, with seed 0.
 */

import { assert } from "../../base/assert.ts";
import { compileModule, instantiate, items, section, signed, text, unsigned } from "./wasm-encoding.ts";

const prime1 = 11400714785074694791n;
const prime2 = 14029467366897019727n;
const prime3 = 1609587929392839161n;
const prime4 = 9650029242287828579n;
const prime5 = 2870177450012600261n;
const stripeBytes = 32;
/** The maximum size of a WebAssembly memory. */
const pagesMax = 65_536;
const wrap = (value: bigint): bigint => BigInt.asUintN(64, value);

type Lane = { value: bigint };
type Stripes = {
  /** Consumes one or more whole stripes between two addresses. */
  readonly run: (from: number, to: number) => void;
  readonly lane0: Lane;
  readonly lane1: Lane;
  readonly lane2: Lane;
  readonly lane3: Lane;
};

const compiled: { private?: object; shared?: object } = {};
const stripesOf = new WeakMap<ArrayBufferLike, Stripes>();

/** Call once per thread for each memory that it creates or receives. */
export function registerMemory(memory: { readonly buffer: ArrayBufferLike }): void {
  const kind = memory.buffer instanceof SharedArrayBuffer ? "shared" : "private";
  const module = (compiled[kind] ??= stripesModule(kind));
  stripesOf.set(memory.buffer, instantiate(module, { io: { memory } }) as Stripes);
}

/** Whether `bytes` are in registered memory. */
export function canHashInPlace(bytes: Uint8Array): boolean {
  return stripesOf.has(bytes.buffer);
}

/** An incremental hash of a buffer, from its first byte. */
export class InPlaceHash {
  readonly #bytes: Uint8Array;
  readonly #stripes: Stripes;
  /** The four accumulators, which the specification calls lanes. */
  readonly #state = BigInt64Array.from(firstLanes);
  /** Bytes consumed so far; always whole stripes. */
  #takenBytes = 0;

  /** `bytes` must pass `canHashInPlace`. */
  constructor(bytes: Uint8Array) {
    const stripes = stripesOf.get(bytes.buffer);
    assert(stripes !== undefined, "the bytes are not in memory of alignedBuffer");
    this.#bytes = bytes;
    this.#stripes = stripes;
  }

  /** Hashes up to `count`. Those bytes must be final, and the ones already consumed unchanged. */
  update(count: number): void {
    const whole = count - (count % stripeBytes);
    const state = this.#state;
    const takenBytes = this.#takenBytes;
    if (whole <= takenBytes) return;
    const { byteOffset } = this.#bytes;
    const { run, lane0, lane1, lane2, lane3 } = this.#stripes;
    lane0.value = state[0] as bigint;
    lane1.value = state[1] as bigint;
    lane2.value = state[2] as bigint;
    lane3.value = state[3] as bigint;
    run(byteOffset + takenBytes, byteOffset + whole);
    state[0] = lane0.value;
    state[1] = lane1.value;
    state[2] = lane2.value;
    state[3] = lane3.value;
    this.#takenBytes = whole;
  }

  /** Bytes from `count` on may have changed. */
  rewind(count: number): void {
    if (count < this.#takenBytes) this.reset();
  }

  reset(): void {
    this.#state.set(firstLanes);
    this.#takenBytes = 0;
  }

  /** The hash of the first `count` bytes: 8 bytes, big-endian. */
  digest(count: number): Uint8Array {
    this.rewind(count);
    this.update(count);
    const takenBytes = this.#takenBytes;
    let sum = takenBytes === 0 ? prime5 : mixLanes(Array.from(this.#state, wrap));
    sum = wrap(sum + BigInt(count));
    const view = new DataView(this.#bytes.buffer, this.#bytes.byteOffset, count);
    let at = takenBytes;
    for (; at + 8 <= count; at += 8) {
      sum ^= round(0n, view.getBigUint64(at, true));
      sum = wrap(rotate(sum, 27n) * prime1 + prime4);
    }
    if (at + 4 <= count) {
      sum ^= wrap(BigInt(view.getUint32(at, true)) * prime1);
      sum = wrap(rotate(sum, 23n) * prime2 + prime3);
      at += 4;
    }
    for (; at < count; at++) {
      sum ^= wrap(BigInt(view.getUint8(at)) * prime5);
      sum = wrap(rotate(sum, 11n) * prime1);
    }
    sum = wrap((sum ^ (sum >> 33n)) * prime2);
    sum = wrap((sum ^ (sum >> 29n)) * prime3);
    sum ^= sum >> 32n;
    const digest = new Uint8Array(8);
    new DataView(digest.buffer).setBigUint64(0, sum);
    return digest;
  }
}

const firstLanes: readonly bigint[] = [wrap(prime1 + prime2), prime2, 0n, wrap(-prime1)];

function rotate(value: bigint, bits: bigint): bigint {
  return wrap((value << bits) | (value >> (64n - bits)));
}

function round(lane: bigint, input: bigint): bigint {
  return wrap(rotate(wrap(lane + input * prime2), 31n) * prime1);
}

function mixLanes(lanes: readonly bigint[]): bigint {
  const rotations = [1n, 7n, 12n, 18n];
  const sum = lanes.reduce((mixed, lane, i) => wrap(mixed + rotate(lane, rotations[i] as bigint)), 0n);
  return lanes.reduce((mixed, lane) => wrap((mixed ^ round(0n, lane)) * prime1 + prime4), sum);
}

/**
 * (module (import "io" "memory" (memory 0)), or (memory 0 65536 shared) (global (export "lane0".."lane3") (mut i64))
 *   (func (export "run") (param $at i32) (param $end i32)
 *     loop: lane[i] = rotl(lane[i] + load(at + 8 i) * prime2, 31) * prime1, at += 32, again if at < end))
 */
function stripesModule(kind: "private" | "shared"): object {
  const i32 = 0x7f;
  const i64 = 0x7e;
  const lanes = [0, 1, 2, 3];
  const limits = kind === "shared" ? [3, 0, ...unsigned(pagesMax)] : [0, 0];
  const constant = (value: bigint): number[] => [0x42, ...signed(value)];
  // Locals 0 and 1 are `at` and `end`, 2 to 5 the lanes.
  const laneRound = (lane: number): number[] => [
    ...[0x20, 2 + lane, 0x20, 0, 0x29, 3, 8 * lane], // lane, i64.load(at + 8 * lane)
    ...[...constant(prime2), 0x7e, 0x7c, ...constant(31n), 0x89], // mul, add, rotl
    ...[...constant(prime1), 0x7e, 0x21, 2 + lane], // mul, local.set
  ];
  const code = [
    ...[1, 4, i64],
    ...lanes.flatMap((lane) => [0x23, lane, 0x21, 2 + lane]),
    ...[0x03, 0x40, ...lanes.flatMap(laneRound)],
    ...[0x20, 0, 0x41, stripeBytes, 0x6a, 0x22, 0, 0x20, 1, 0x49, 0x0d, 0, 0x0b], // at += 32; br_if at < end
    ...lanes.flatMap((lane) => [0x20, 2 + lane, 0x24, lane]),
    0x0b,
  ];
  return compileModule(
    section(1, items([0x60, ...items([i32], [i32]), 0])),
    section(2, items([...text("io"), ...text("memory"), 2, ...limits])),
    section(3, items([0])),
    section(6, items(...lanes.map(() => [i64, 1, ...constant(0n), 0x0b]))),
    section(7, items([...text("run"), 0, 0], ...lanes.map((lane) => [...text(`lane${lane}`), 3, lane]))),
    section(10, items([...unsigned(code.length), ...code])),
  );
}
