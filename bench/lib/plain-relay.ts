/**
 * Baseline for a worker's unavoidable work: receives ranges of a file, hashes them (xxh64), writes them with direct I/O,
 * syncs them and forwards them as they arrive. A client sends one GET for a range of whole blocks, which is passed
 * upstream. With the prefix `LAST ` nothing is forwarded, and the connection closes when all is durable
 * (`take-from-relay.ts`).
 *
 * It is a frozen reference: do not tune it, and do not give it the product's digests, or ratios of different releases
 * can no longer be compared.
 *
 * Usage: `node plain-relay.ts UPSTREAM_HOST UPSTREAM_PORT FILE [OWN_HOST] [OPTIONS]`. Prints its port.
 *
 * - `--ca FILE`: connect upstream with TLS.
 * - `--certificate FILE --key FILE`: listen with TLS.
 * - `--digest ALGORITHM`: also compute this digest of each range.
 */

import { createHash } from "node:crypto";
import { close, constants, fdatasync, open, readFileSync, write } from "node:fs";
import { type AddressInfo, connect, createServer, type Socket } from "node:net";
import { connect as connectTls, createServer as createTlsServer } from "node:tls";
import { parseArgs, promisify } from "node:util";
import { createCRC64 } from "hash-wasm";
import { KiB, MiB } from "../../src/base/units.ts";
import { Crc32c } from "../../src/io/hash/crc32c.ts";
import { alignedBuffer } from "../../src/io/system/aligned-buffer.ts";
import { InPlaceHash } from "../../src/io/system/in-place-hash.ts";
import { systemCalls } from "../../src/io/system/system-calls.ts";

const blockBytes = 4 * MiB;
/** One is received, one is written, one is sent. Beyond that, a connection pauses. */
const blocksPerConnection = 3;
/** Small enough to be still in the CPU cache when it is hashed. */
const readBytesMax = 512 * KiB;
/** Syncs during the transfer, so that the last one is short. */
const blocksPerSync = 32;
const headBytesMax = 16 * KiB;
const last = "LAST ";

type Block = { readonly bytes: Buffer; readonly position: number; readonly hash: InPlaceHash; users: number };

const text = { type: "string" } as const;
const { values, positionals } = parseArgs({
  allowPositionals: true,
  options: { ca: text, certificate: text, key: text, digest: text },
});
const [upstreamHost = "127.0.0.1", upstreamPort, file = "", ownHost = "127.0.0.1"] = positionals;
const ca = values.ca === undefined ? undefined : readFileSync(values.ca);
/** TLS delivers 16 KiB at a time, which is too little to hash and forward efficiently. */
const batchBytesMin = ca === undefined ? 1 : 256 * KiB;
const calls = await systemCalls();
const descriptor = await openDirect(file);
const crc64 = values.digest === "crc64nvme" ? await createCRC64("9a6c9329ac4bc9b5") : undefined;
const freeBuffers: Buffer[] = [];
let writtenBlocks = 0;
let lastSync = Promise.resolve();

/** One at a time, so that syncs leave the thread pool to the writes. */
function sync(): Promise<void> {
  lastSync = lastSync.then(() => promisify(fdatasync)(descriptor));
  return lastSync;
}

/** File systems in memory refuse O_DIRECT. */
async function openDirect(path: string): Promise<number> {
  const flags = constants.O_CREAT | constants.O_WRONLY;
  const opened = promisify(open);
  return opened(path, flags | constants.O_DIRECT).catch(() => opened(path, flags));
}

/** Only the cost counts, so the ranges share the state of a CRC. */
function newDigest(): ((bytes: Buffer) => unknown) | undefined {
  if (values.digest === undefined) return undefined;
  if (crc64 !== undefined) return (bytes) => crc64.update(bytes);
  if (values.digest === "crc32c") return (bytes) => new Crc32c().update(bytes);
  const hash = createHash(values.digest);
  return (bytes) => hash.update(bytes);
}

function newBlock(position: number): Block {
  let bytes = freeBuffers.pop();
  if (bytes === undefined) {
    bytes = alignedBuffer(blockBytes);
    calls?.useHugePages(bytes);
  }
  return { bytes, position, hash: new InPlaceHash(bytes), users: 1 };
}

function relay(requester: Socket, request: string): void {
  const isLast = request.startsWith(last);
  const [, from, to] = /bytes=([0-9]+)-([0-9]+)/.exec(request) ?? [];
  const end = Number(to) + 1;
  const digest = newDigest();
  const head = Buffer.allocUnsafeSlow(headBytesMax);
  /** Undefined once the body has begun. */
  let headBytes: number | undefined = 0;
  /** Undefined after the last byte. */
  let block: Block | undefined = newBlock(Number(from));
  let blocksInUse = 1;
  let filled = 0;
  let forwarded = 0;

  const release = (used: Block): void => {
    if (--used.users > 0) return;
    freeBuffers.push(used.bytes);
    if (--blocksInUse === 0) void sync().then(() => requester.end());
    else if (blocksInUse === blocksPerConnection) upstream.resume();
  };
  const retain = (used: Block): (() => void) => {
    used.users++;
    return () => release(used);
  };
  /** Accounts for `count` new bytes in the current block. */
  const received = (current: Block, count: number): void => {
    filled += count;
    if (filled < blockBytes && filled - forwarded < batchBytesMin) return;
    const batch = current.bytes.subarray(forwarded, filled);
    forwarded = filled;
    if (!isLast) requester.write(batch, retain(current));
    current.hash.update(filled);
    digest?.(batch);
    if (filled < blockBytes) return;
    current.hash.digest(filled);
    const stored = retain(current);
    write(descriptor, current.bytes, 0, blockBytes, current.position, (error) => {
      if (error !== null) throw error;
      if (++writtenBlocks % blocksPerSync === 0) void sync();
      stored();
    });
    const next = current.position + blockBytes;
    block = next < end ? newBlock(next) : undefined;
    if (block !== undefined) blocksInUse++;
    filled = 0;
    forwarded = 0;
    release(current);
  };
  const buffer = (): Buffer =>
    block === undefined || headBytes !== undefined
      ? head.subarray(headBytes)
      : block.bytes.subarray(filled, Math.min(blockBytes, filled + readBytesMax));
  const callback = (count: number): boolean => {
    if (block === undefined) return false;
    if (headBytes === undefined) {
      received(block, count);
      return blocksInUse <= blocksPerConnection;
    }
    headBytes += count;
    const bodyAt = head.subarray(0, headBytes).indexOf("\r\n\r\n") + 4;
    if (bodyAt < 4) return true;
    if (!isLast) requester.write(Buffer.from(head.subarray(0, bodyAt)));
    const early = head.copy(block.bytes, 0, bodyAt, headBytes);
    headBytes = undefined;
    received(block, early);
    return true;
  };
  const options = { port: Number(upstreamPort), host: upstreamHost, onread: { buffer, callback } };
  const upstream = ca === undefined ? connect(options) : connectTls({ ...options, ca });
  upstream.on("error", (error) => requester.destroy(error));
  requester.on("error", () => upstream.destroy());
  requester.on("close", () => upstream.destroy());
  upstream.write(isLast ? request.slice(last.length) : request);
}

function accept(requester: Socket): void {
  requester.once("data", (request: Buffer) => relay(requester, request.toString("latin1")));
}

const server =
  values.certificate === undefined || values.key === undefined
    ? createServer(accept)
    : createTlsServer({ cert: readFileSync(values.certificate), key: readFileSync(values.key) }, accept);
server.listen(0, ownHost, () => process.stdout.write(`${(server.address() as AddressInfo).port}\n`));
process.once("SIGTERM", () => close(descriptor, () => process.exit(0)));
