/**
 * The handshake between masters. The dialer sends its identity, the expected peer and the connection's purpose; the
 * listener responds with its identity or a refusal. Both validate before they accept other frames. Hellos are JSON in
 * every protocol version, so that any two releases can at least report why they are incompatible.
 */

import { HeadpondError } from "../../base/errors.ts";
import { readJson } from "./frame.ts";
import type { PeerIdentity } from "./peers.ts";

/** Versions of docs/formats/peers.md that this release speaks. */
export const peerProtocol = { min: 1, max: 1 } as const;

/**
 * The purpose of a connection. Entries and checkpoint transfers each have their own, so that heartbeats and votes never
 * wait behind megabytes of data.
 */
export const channelKinds = ["control", "log", "snapshot"] as const;
export type ChannelKind = (typeof channelKinds)[number];

export type Hello = {
  readonly peer: PeerIdentity;
  readonly protocolMin: number;
  readonly protocolMax: number;
  readonly channel: ChannelKind;
  /** The id that it expects at this address. */
  readonly to: string;
};

export function helloDocument(peer: PeerIdentity, channel: ChannelKind, to: string): unknown {
  return { protocolMin: peerProtocol.min, protocolMax: peerProtocol.max, ...peer, lane: channel, to };
}

export function welcomeDocument(peer: PeerIdentity): unknown {
  return { protocol: peerProtocol.max, ...peer };
}

/** Throws `corrupt`. */
export function readHello(head: Uint8Array): Hello {
  const value = parse(head);
  const channel = channelKinds.find((kind) => kind === value["lane"]);
  const protocolMin = value["protocolMin"];
  const protocolMax = value["protocolMax"];
  if (typeof protocolMin !== "number" || typeof protocolMax !== "number") throw malformed("no protocol versions");
  if (channel === undefined) throw malformed(`lane ${JSON.stringify(value["lane"])} is not known`);
  return { peer: identityOf(value), protocolMin, protocolMax, channel, to: textOf(value, "to") };
}

/** Throws `corrupt`. */
export function readWelcome(head: Uint8Array): { readonly peer: PeerIdentity; readonly protocol: number } {
  const value = parse(head);
  const protocol = value["protocol"];
  if (typeof protocol !== "number") throw malformed("no protocol version");
  return { peer: identityOf(value), protocol };
}

export function readRefusal(head: Uint8Array): string {
  return textOf(parse(head), "reason");
}

/** Why `self` must not talk to the one that sent `hello`, judged by the hello alone. */
export function refusalOfHello(self: PeerIdentity, hello: Hello): string | undefined {
  const { peer, protocolMin, protocolMax, to } = hello;
  if (protocolMin > peerProtocol.max || protocolMax < peerProtocol.min)
    return `${peer.id} speaks versions ${protocolMin} to ${protocolMax} of the masters' protocol, ${self.id} ${peerProtocol.min} to ${peerProtocol.max}: install releases that are closer`;
  if (to !== self.id) return `${self.id} answers at this address, not ${to}: check the addresses of the masters`;
  return refusalOfIdentity(self, peer);
}

export function refusalOfIdentity(self: PeerIdentity, peer: PeerIdentity): string | undefined {
  if (peer.clusterId !== self.clusterId)
    return `${peer.id} belongs to cluster ${peer.clusterId}, ${self.id} to ${self.clusterId}: one of the two has another cluster's data`;
  if (peer.id === self.id) return `two masters call themselves ${self.id}: each needs an id of its own`;
  return undefined;
}

function identityOf(value: Readonly<Record<string, unknown>>): PeerIdentity {
  const address = value["address"];
  const leaseMs = value["leaseMs"];
  return {
    clusterId: textOf(value, "clusterId"),
    id: textOf(value, "id"),
    incarnation: textOf(value, "incarnation"),
    ...(typeof address === "string" ? { address } : {}),
    ...(typeof leaseMs === "number" && leaseMs > 0 ? { leaseMs } : {}),
  };
}

function textOf(value: Readonly<Record<string, unknown>>, field: string): string {
  const text = value[field];
  if (typeof text !== "string") throw malformed(`${field} is missing`);
  return text;
}

function parse(head: Uint8Array): Readonly<Record<string, unknown>> {
  const value = readJson(head);
  if (value === undefined) throw malformed(`${head.length} bytes are not a JSON object`);
  return value;
}

function malformed(what: string): HeadpondError {
  return new HeadpondError("corrupt", `not a hello between masters: ${what}`);
}
