/**
 * Streaming CRC-64/NVME, several GB/s per core: S3's default checksum, also for multipart uploads.
 *
 * WebAssembly has no carry-less multiplication, so long inputs are shortened with XORs alone (the method of "Chorba",
 * arXiv 2412.16398). The generator divides 1 + the sum of x^-d over `distances`, and so also that polynomial in x^128.
 * Moving a 16-byte word by XOR into the words at those distances after it therefore leaves the CRC unchanged. That
 * reduces any input to its last 401 words, the rest, which a table-driven CRC finishes.
 */

import { createCRC64 } from "hash-wasm";
import { KiB } from "../../base/units.ts";
import { compileModule, instantiate, items, section, text, unsigned } from "../system/wasm-encoding.ts";

const distances = [401, 398, 388, 364, 317, 253, 204, 197, 188, 26];
const wordBytes = 16;
const restBytes = 401 * wordBytes;
/** Folded at a time; it fits the CPU cache. */
const pieceBytes = 256 * KiB;
const crcBytes = 8;
const ones = 2n ** 64n - 1n;

/** 0xad93d23594c93659, bit-reversed. Its register starts as `ones`. */
const table = await createCRC64("9a6c9329ac4bc9b5");

type Folder = {
  /** XORs into each word from `at` to `end` those at `distances` before its counterpart, `window + restBytes`. */
  readonly fold: (at: number, end: number, window: number) => void;
  /** `restBytes` of zeros, then a piece, then space for its rest. */
  readonly work: Buffer;
};

let folder: Folder | undefined;

/** Instances keep only their CRC between calls, so any number may be open. */
export class Crc64Nvme {
  #crc = 0n;

  update(bytes: Uint8Array): void {
    for (let at = 0; at < bytes.length; at += pieceBytes) {
      this.#crc = continueCrc(this.#crc, bytes.subarray(at, at + pieceBytes));
    }
  }

  /** 16 hexadecimal digits. Further updates are allowed. */
  hex(): string {
    return this.#crc.toString(16).padStart(16, "0");
  }
}

/** XORing a value into the first 8 bytes is the same as XORing it into the register before them. */
function continueCrc(crc: bigint, piece: Uint8Array): bigint {
  const { fold, work } = (folder ??= makeFolder());
  const xor = (at: number, value: bigint): number => work.writeBigUInt64LE(work.readBigUInt64LE(at) ^ value, at);
  const finish = (from: number, to: number): bigint =>
    BigInt(`0x${table.init().update(work.subarray(from, to)).digest("hex")}`);
  const end = restBytes + piece.length;
  // `set` and `copy` move shared memory word by word; `fill` is a memcpy.
  work.fill(piece, restBytes, end).fill(0, end, end + crcBytes);
  xor(restBytes, crc);
  // After a piece of less than 8 bytes, the part of the CRC that it has not consumed stays in the register.
  if (piece.length < 2 * restBytes) return finish(restBytes, end) ^ work.readBigUInt64LE(end);
  // Folding needs a register of zeros, so the table's ones are added before it and cancelled after it.
  xor(restBytes, ones);
  const cut = end - (piece.length % wordBytes) - restBytes;
  fold(restBytes, cut, 0);
  // The words of the rest receive from those before the cut, but not from each other: zeros take their place.
  const rest = cut + restBytes;
  work.copyWithin(rest, cut, end).fill(0, cut, rest);
  fold(rest, rest + restBytes, cut - restBytes);
  xor(rest, ones);
  return finish(rest, end + restBytes);
}

/**
 * (module (memory (export "memory")) (func (export "fold") (param $at i32) (param $end i32) (param $window i32)
 *   loop: store(at, load(at) ^ load(window + restBytes - 16 d) for each d), at += 16, window += 16, again if at < end))
 */
function makeFolder(): Folder {
  const i32 = 0x7f;
  const at = 0;
  const end = 1;
  const window = 2;
  const load = (local: number, offset: number): number[] => [0x20, local, 0xfd, 0x00, 0, ...unsigned(offset)];
  const step = (local: number): number[] => [0x20, local, 0x41, wordBytes, 0x6a, 0x21, local];
  const code = [
    ...[0, 0x03, 0x40, 0x20, at, ...load(at, 0)], // no locals; loop
    ...distances.flatMap((distance) => [...load(window, restBytes - wordBytes * distance), 0xfd, 0x51]), // v128.xor
    ...[0xfd, 0x0b, 0, 0, ...step(at), ...step(window)], // v128.store
    ...[0x20, at, 0x20, end, 0x49, 0x0d, 0, 0x0b, 0x0b], // br_if at < end
  ];
  const pages = Math.ceil((pieceBytes + 2 * restBytes) / (64 * KiB));
  const module = compileModule(
    section(1, items([0x60, ...items([i32], [i32], [i32]), 0])),
    section(3, items([0])),
    section(5, items([0, ...unsigned(pages)])),
    section(7, items([...text("fold"), 0, 0], [...text("memory"), 2, 0])),
    section(10, items([...unsigned(code.length), ...code])),
  );
  const { fold, memory } = instantiate(module) as Pick<Folder, "fold"> & { readonly memory: { buffer: ArrayBuffer } };
  return { fold, work: Buffer.from(memory.buffer) };
}
