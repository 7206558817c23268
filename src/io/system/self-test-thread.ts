/** The entry point of the self-test's thread (`node-self-test.ts`): one probe per feature, over local sockets. */

import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { once } from "node:events";
import { writeSync } from "node:fs";
import net from "node:net";
import tls from "node:tls";
import { parentPort } from "node:worker_threads";
import {
  type NodeFeature,
  parentSocket,
  plainDescriptor,
  readTarget,
  replaceReadBuffer,
  suspendReads,
} from "./node-internals.ts";
import type { ProbeReport } from "./node-self-test.ts";

/** A pre-shared key needs no certificate. The connections carry only the probes' bytes. */
const psk = randomBytes(32);
const pskOptions = { ciphers: "PSK+HIGH", maxVersion: "TLSv1.2" } as const;
const message = Uint8Array.of(1, 2, 3, 4);
/** A probe takes some milliseconds. This ends one that waits for an event that never comes. */
const timeoutMs = 10_000;

const probes: Readonly<Record<NodeFeature, () => Promise<void>>> = {
  descriptors: async () => {
    const { client, server } = await connectPair(false);
    writeSync(plainDescriptor(server) ?? assert.fail("the socket has no file descriptor"), message);
    const [received] = (await once(client, "data")) as [Buffer];
    assert.deepEqual([...received], [...message]);
  },
  readBuffers: () => readsInPlace(new Uint8Array(message.length)),
  tlsParents: async () => {
    const { server, accepted } = await connectPair(true);
    assert.ok(parentSocket(server) === accepted, "a TLS socket does not show the socket that it wraps");
  },
  tlsReadBuffers: async () => {
    const first = new Uint8Array(message.length);
    const second = new Uint8Array(message.length);
    const read = Promise.withResolvers<void>();
    const { client, server } = await connectPair(true, { buffer: first, callback: () => read.resolve() ?? true });
    replaceReadBuffer(client, second);
    server.write(message);
    await read.promise;
    assert.deepEqual([first, second], [new Uint8Array(message.length), message]);
  },
  suspendedReads: async () => {
    const { client, server } = await connectPair(false);
    const resume = suspendReads(server);
    const received = once(server, "data");
    server.read();
    client.write(message);
    // A reply has then arrived in a later turn of the event loop than the message.
    for (let turn = 0; turn < 2; turn++)
      await Promise.all([once(client, "data"), new Promise((done) => server.write(message, done))]);
    assert.equal(server.bytesRead, 0);
    resume();
    assert.deepEqual(await received, [Buffer.from(message)]);
  },
  sharedReadBuffers: () => readsInPlace(new Uint8Array(new SharedArrayBuffer(message.length))),
};

/** Reads the message byte by byte, each into its place in `target`, with and without TLS. */
async function readsInPlace(target: Uint8Array): Promise<void> {
  for (const isEncrypted of [false, true]) {
    target.fill(0);
    let filled = 0;
    const full = Promise.withResolvers<void>();
    const { server } = await connectPair(isEncrypted, {
      buffer: () => (filled < target.length ? readTarget(target.subarray(filled, filled + 1)) : new Uint8Array(1)),
      callback: (count) => {
        filled += count;
        if (filled >= target.length) full.resolve();
        return true;
      },
    });
    server.write(message);
    await full.promise;
    assert.deepEqual([...target], [...message]);
  }
}

/** `accepted` is the server's socket below TLS. The sockets close with the thread. */
async function connectPair(isEncrypted: boolean, onread?: net.OnReadOpts) {
  const listener = isEncrypted ? tls.createServer({ ...pskOptions, pskCallback: () => psk }) : net.createServer();
  // An abstract socket needs neither a file nor a loopback interface that is up.
  const path = `\0headpond-self-test-${randomBytes(8).toString("hex")}`;
  listener.listen(process.platform === "linux" ? { path } : { host: "127.0.0.1", port: 0 });
  await once(listener, "listening");
  const address = listener.address() as net.AddressInfo | string;
  const target = {
    ...(typeof address === "string" ? { path } : { host: address.address, port: address.port }),
    onread,
  };
  const secure = {
    ...pskOptions,
    pskCallback: () => ({ psk, identity: "probe" }),
    checkServerIdentity: () => undefined,
  };
  const client = isEncrypted ? tls.connect({ ...target, ...secure }) : net.connect(target);
  const [[accepted], [server]] = (await Promise.all([
    once(listener, "connection"),
    once(listener, isEncrypted ? "secureConnection" : "connection"),
    once(client, isEncrypted ? "secureConnect" : "connect"),
  ])) as [[net.Socket], [net.Socket], unknown];
  listener.close();
  return { client, server, accepted };
}

let thrown = Promise.withResolvers<never>();
process.on("uncaughtException", (error) => thrown.reject(error));
for (const [feature, probe] of Object.entries(probes) as [NodeFeature, () => Promise<void>][]) {
  thrown = Promise.withResolvers();
  const timer = setTimeout(() => thrown.reject(new Error(`no result within ${timeoutMs / 1000} s`)), timeoutMs);
  const failure = await Promise.race([probe(), thrown.promise]).then(() => undefined, String);
  clearTimeout(timer);
  parentPort?.postMessage({ feature, failure } satisfies ProbeReport);
}
// In a thread, this ends only that thread.
process.exit(0);
