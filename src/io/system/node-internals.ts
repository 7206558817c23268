/**
 * Every use of a socket's undocumented properties and behaviour. Each has a fallback on public APIs, which callers take
 * unless `nodeFeatures` says that the self-test (`node-self-test.ts`) has passed on this Node.
 */

import { fstatSync } from "node:fs";
import type net from "node:net";
import { getEnvironmentData, setEnvironmentData } from "node:worker_threads";
import { orUndefined } from "../../base/lenient.ts";

export type NodeFeatures = {
  /** `socket._handle.fd` is the socket's descriptor. Fallback: no `sendfile` or socket options, and TLS on one thread. */
  readonly descriptors: boolean;
  /** `onread` asks for a new buffer after each read, and fills exactly that one. Fallback: `data` events. */
  readonly readBuffers: boolean;
  /** `onread` fills a `readTarget` of shared memory. Fallback: a copy. */
  readonly sharedReadBuffers: boolean;
  /** `socket._handle.useUserBuffer` takes a buffer back from a TLS socket. Fallback: a copy. */
  readonly tlsReadBuffers: boolean;
  /** `socket._parent` is the socket that a TLS socket wraps. Fallback: TLS handshakes on the main thread. */
  readonly tlsParents: boolean;
  /** `socket._handle.readStop` keeps a socket from reading until `readStart`. Fallback: the main thread receives bodies. */
  readonly suspendedReads: boolean;
};

export type NodeFeature = keyof NodeFeatures;

const noNodeFeatures: NodeFeatures = {
  descriptors: false,
  readBuffers: false,
  sharedReadBuffers: false,
  tlsReadBuffers: false,
  tlsParents: false,
  suspendedReads: false,
};

type Handle = {
  readonly fd?: unknown;
  reading?: boolean;
  readStop(): void;
  readStart(): void;
  useUserBuffer?(buffer: Uint8Array): void;
};
type Internals = { readonly _handle?: Handle | null; readonly _parent?: net.Socket };

/** Threads inherit the value that it had when they started. */
const environmentKey = "headpond:node-features";

const areInternalsAllowed = process.env["HEADPOND_NODE_INTERNALS"]?.trim().toLowerCase() !== "off";

/** Before the self-test: `onread` is documented, and `socketDescriptor` checks the first descriptor itself. */
const untested: NodeFeatures = { ...noNodeFeatures, descriptors: true, readBuffers: true };

let features =
  (getEnvironmentData(environmentKey) as NodeFeatures | undefined) ?? (areInternalsAllowed ? untested : noNodeFeatures);
let hasCheckedDescriptor = false;

export function nodeFeatures(): NodeFeatures {
  return features;
}

/** Whether this thread has, or has inherited, the result of a self-test. */
export function areNodeFeaturesTested(): boolean {
  return features !== untested;
}

/** Applies to this thread, and to the threads that it starts afterwards. */
export function setNodeFeatures(tested: NodeFeatures): void {
  features = tested;
  setEnvironmentData(environmentKey, tested);
}

/** The descriptor of an open socket or server. A TLS socket has that of its TCP socket. */
export function socketDescriptor(socket: net.Socket | net.Server): number | undefined {
  if (!features.descriptors || ("destroyed" in socket && socket.destroyed)) return undefined;
  const descriptor = (socket as Internals)._handle?.fd;
  if (typeof descriptor !== "number" || descriptor <= 2) return undefined;
  hasCheckedDescriptor ||= isSocket(descriptor);
  return hasCheckedDescriptor ? descriptor : undefined;
}

/** Undefined for a TLS socket, whose descriptor must not be read or written directly. */
export function plainDescriptor(socket: net.Socket | net.Server): number | undefined {
  return "encrypted" in socket ? undefined : socketDescriptor(socket);
}

/** The socket that a TLS socket wraps. Needs `tlsParents`. */
export function parentSocket(socket: net.Socket): net.Socket | undefined {
  return (socket as Internals)._parent;
}

/** Replaces the buffer of the socket's next read. Needs `tlsReadBuffers`. */
export function replaceReadBuffer(socket: net.Socket, buffer: Uint8Array): void {
  (socket as Internals)._handle?.useUserBuffer?.(buffer);
}

/** Leaves further input in the kernel, which `pause` does not, until the result is called. Needs `suspendedReads`. */
export function suspendReads(socket: net.Socket): () => void {
  const handle = (socket as Internals)._handle;
  handle?.readStop();
  // The stream would restart a handle that it knows to be stopped.
  if (handle) handle.reading = true;
  return () => (socket as Internals)._handle?.readStart();
}

const neverDetached = { value: new ArrayBuffer(0) };

/**
 * The same bytes, in a form that `onread` accepts. After each read, Node 26.15 asks whether the view's `buffer` is
 * detached, which throws for a SharedArrayBuffer. Shared memory cannot be detached, so the view shows a buffer that is
 * not. Shared memory needs `sharedReadBuffers`.
 */
export function readTarget(bytes: Uint8Array): Uint8Array {
  if (!(bytes.buffer instanceof SharedArrayBuffer)) return bytes;
  return Object.defineProperty(new Uint8Array(bytes.buffer, bytes.byteOffset, bytes.length), "buffer", neverDetached);
}

function isSocket(descriptor: number): boolean {
  return orUndefined(() => fstatSync(descriptor).isSocket()) ?? false;
}
