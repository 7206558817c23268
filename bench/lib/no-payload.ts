/**
 * Loaded with `--import` into every thread of a worker of `fast-links`. It replaces the lowest layer of I/O, so that
 * whole blocks are not sent, received, hashed, written or read. A few bytes travel in their place (payload-scale.ts), so
 * a receiver still waits for its sender. Heads, checksums and all other messages are unchanged.
 */

import fs from "node:fs";
import { syncBuiltinESMExports } from "node:module";
import net from "node:net";
import { setTimeout as sleep } from "node:timers/promises";
import { MiB } from "../../src/base/units.ts";
import { HttpClientResponse } from "../../src/io/http/client-response.ts";
import { HttpResponseParser } from "../../src/io/http/response-parser.ts";
import { Valve } from "../../src/io/ring/valve.ts";
import { InPlaceHash } from "../../src/io/system/in-place-hash.ts";
import { systemCalls } from "../../src/io/system/system-calls.ts";
import { PageCacheBudget } from "../../src/worker/cache/page-cache-budget.ts";
import { payloadUnitBytes, wireBytesOf } from "./payload-scale.ts";

const blockBytes = 4 * MiB;
const standIn = (lengthBytes: number): Uint8Array => Buffer.allocUnsafe(wireBytesOf(lengthBytes));

const isPayload = (bytes: unknown): bytes is Uint8Array =>
  bytes instanceof Uint8Array && bytes.length >= payloadUnitBytes;

/** `replacement` gets the original method, bound to its object. */
function replace<T extends object, Args extends unknown[]>(
  owner: T,
  name: string,
  replacement: (this: T, original: (...args: unknown[]) => unknown, ...args: Args) => unknown,
): void {
  const original: unknown = Reflect.get(owner, name);
  if (typeof original !== "function") throw new Error(`there is no method ${name} to replace`);
  Reflect.set(owner, name, function (this: T, ...args: Args) {
    return replacement.call(this, (...given): unknown => Reflect.apply(original, this, given), ...args);
  });
}

// A stand-in replaces a whole block, so an I/O thread must not divide the block into pieces.
Object.defineProperty(Valve.prototype, "allowedBytes", { value: Number.POSITIVE_INFINITY });
replace(HttpResponseParser.prototype, "expectBody", (expectBody, framing: { left?: number }) =>
  expectBody(framing.left === undefined ? framing : { ...framing, left: wireBytesOf(framing.left) }),
);
replace(
  HttpClientResponse.prototype,
  "readInto",
  async function (readInto, target: Uint8Array, onBytes?: (bytes: Uint8Array) => void) {
    if (target.length !== blockBytes) return readInto(target, onBytes);
    if ((await readInto(standIn(blockBytes))) !== wireBytesOf(blockBytes)) return 0;
    // Only the bucket states a rate.
    const bytesPerMs = this.headers["x-bytes-per-ms"];
    if (bytesPerMs !== undefined) await sleep(blockBytes / Number(bytesPerMs));
    onBytes?.(target);
    return blockBytes;
  },
);
replace(net.Socket.prototype, "write", (write, bytes: unknown, ...rest: unknown[]) =>
  write(isPayload(bytes) ? standIn(bytes.length) : bytes, ...rest),
);
for (const name of ["update", "digest"]) {
  replace(InPlaceHash.prototype, name, (hash, count: number) => hash(count % blockBytes));
}
// One byte keeps the call in the thread pool, and the change of the file's time.
for (const name of ["read", "write"]) {
  replace(fs, name, (call, descriptor: number, bytes: unknown, ...rest: unknown[]) => {
    if (!isPayload(bytes)) return call(descriptor, bytes, ...rest);
    const done = rest.at(-1) as (error: unknown, count: number) => void;
    return call(descriptor, bytes, 0, 1, 0, (error: unknown) => done(error, bytes.length));
  });
}
replace(
  fs,
  "writeSync",
  (write, descriptor: number, bytes: unknown, at?: number, length?: number, ...rest: unknown[]) => {
    if (length === undefined || !(length >= payloadUnitBytes)) return write(descriptor, bytes, at, length, ...rest);
    write(descriptor, bytes, at, wireBytesOf(length));
    return length;
  },
);
syncBuiltinESMExports();
replace(PageCacheBudget.prototype, "fits", () => true);

const calls = await systemCalls();
if (calls === undefined) throw new Error("this benchmark needs Linux and the package koffi");
const send = calls.send.bind(calls);
const sendStandIn = (socket: number, lengthBytes: number): number => {
  const result = send(socket, standIn(lengthBytes));
  return result < 0 ? result : lengthBytes;
};
calls.send = (socket, bytes) =>
  bytes.length >= payloadUnitBytes ? sendStandIn(socket, bytes.length) : send(socket, bytes);
calls.sendFile = (socket, _file, _position, lengthBytes) => sendStandIn(socket, lengthBytes);
calls.isInMemory = () => true;
calls.allocate = () => Promise.resolve();
calls.willNeed = () => Promise.resolve();
