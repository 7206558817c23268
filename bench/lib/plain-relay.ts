/**
 * Baseline for a worker's unavoidable work: receives ranges of a file, hashes them (xxh64), writes them with direct I/O
 * and forwards them as they arrive. A client sends one GET for a range of whole blocks, which is passed upstream. With
 * the prefix `LAST ` nothing is forwarded, and the connection closes when all has arrived (`take-from-relay.ts`).
 *
 * Usage: `node plain-relay.ts UPSTREAM_HOST UPSTREAM_PORT FILE [OWN_HOST]`. Prints its port.
 */

import { close, constants, open, write } from "node:fs";
import { connect, createServer, type Socket } from "node:net";
import { promisify } from "node:util";
import { MiB } from "../../src/base/units.ts";
import { alignedBuffer } from "../../src/io/system/aligned-buffer.ts";
import { InPlaceHash } from "../../src/io/system/in-place-hash.ts";
import { systemCalls } from "../../src/io/system/system-calls.ts";

const blockBytes = 4 * MiB;
/** One comes, one is written, one leaves. */
const blocksOfConnection = 3;
/** Small enough to be still in the processor's cache when it is summed. */
const readBytesMax = 512 * 1024;
const headBytesMax = 16 * 1024;
const last = "LAST ";

type Block = { readonly bytes: Buffer; position: number; users: number };

const [upstreamHost = "127.0.0.1", upstreamPort, file = "", ownHost = "127.0.0.1"] = process.argv.slice(2);
const calls = await systemCalls();
const descriptor = await openPastCache(file);

/** File systems in memory refuse O_DIRECT. */
async function openPastCache(path: string): Promise<number> {
  const flags = constants.O_CREAT | constants.O_WRONLY;
  const opened = promisify(open);
  return opened(path, flags | constants.O_DIRECT).catch(() => opened(path, flags));
}

function relay(requester: Socket, asked: string): void {
  const isLast = asked.startsWith(last);
  const [, from, to] = /bytes=([0-9]+)-([0-9]+)/.exec(asked) ?? [];
  let position = Number(from);
  const end = Number(to) + 1;
  const memory = alignedBuffer(blocksOfConnection * blockBytes);
  calls?.useHugePages(memory);
  const free: Block[] = Array.from({ length: blocksOfConnection }, (_, i) => ({
    bytes: memory.subarray(i * blockBytes, (i + 1) * blockBytes),
    position: 0,
    users: 0,
  }));
  const head = Buffer.allocUnsafeSlow(headBytesMax);
  let headBytes = 0;
  let block: Block | undefined;
  let filled = 0;
  let hash: InPlaceHash | undefined;
  /** The next bytes come into `head`: its end is not known yet, or no block was free when the place was chosen. */
  let isBeside = true;

  const next = (): void => {
    block = position < end ? free.shift() : undefined;
    if (block === undefined) return;
    block.position = position;
    block.users = 1;
    filled = 0;
    hash = new InPlaceHash(block.bytes);
  };
  const release = (used: Block): void => {
    if (--used.users > 0) return;
    free.push(used);
    if (position >= end) {
      if (free.length === blocksOfConnection) requester.end();
    } else if (block === undefined) {
      next();
      upstream.resume();
    }
  };
  const use = (used: Block): (() => void) => {
    used.users++;
    return () => release(used);
  };
  /** The next bytes lie in the block. Returns whether more may come. */
  const take = (count: number): boolean => {
    const current = block as Block;
    if (!isLast) requester.write(current.bytes.subarray(filled, filled + count), use(current));
    filled += count;
    hash?.update(filled);
    if (filled < blockBytes) return true;
    hash?.digest(filled);
    const stored = use(current);
    write(descriptor, current.bytes, 0, blockBytes, current.position, (error) => {
      if (error !== null) throw error;
      stored();
    });
    position += blockBytes;
    block = undefined;
    next();
    release(current);
    return block !== undefined;
  };
  const room = (): Buffer => {
    isBeside = block === undefined || headBytes >= 0;
    if (block === undefined || isBeside) return head.subarray(Math.max(0, headBytes));
    return block.bytes.subarray(filled, Math.min(blockBytes, filled + readBytesMax));
  };
  const onBytes = (count: number): boolean => {
    if (headBytes < 0) {
      if (isBeside) block?.bytes.set(head.subarray(0, count), filled);
      return take(count);
    }
    headBytes += count;
    const bodyAt = head.indexOf("\r\n\r\n") + 4;
    if (bodyAt < 4 || bodyAt > headBytes) return true;
    if (!isLast) requester.write(Buffer.from(head.subarray(0, bodyAt)));
    const early = head.subarray(bodyAt, headBytes);
    headBytes = -1;
    block?.bytes.set(early);
    return early.length === 0 || take(early.length);
  };
  next();
  const onread = { buffer: room, callback: onBytes };
  const upstream = connect({ port: Number(upstreamPort), host: upstreamHost, onread });
  upstream.on("error", (error) => requester.destroy(error));
  requester.on("error", () => upstream.destroy());
  requester.on("close", () => upstream.destroy());
  upstream.write(isLast ? asked.slice(last.length) : asked);
}

const server = createServer((requester) =>
  requester.once("data", (asked: Buffer) => relay(requester, asked.toString("latin1"))),
);
server.listen(0, ownHost, () => process.stdout.write(`${(server.address() as { port: number }).port}\n`));
process.once("SIGTERM", () => close(descriptor, () => process.exit(0)));
