/**
 * Connection handshake. The client sends the preface and a hello frame with its identity, protocol versions, and the
 * service and cluster that it expects. The server replies with its own hello, which numbers its methods, or with an
 * error that names both sides' versions. Hellos are maps of named fields and, like the preface, never change form, so
 * any two releases can at least report why they are incompatible.
 */

import type { Static } from "typebox";
import { HeadpondError } from "../base/errors.ts";
import { isTooOld, tooOldError } from "../base/releases.ts";
import { Type } from "../base/schema.ts";
import { codecOf } from "./codec.ts";
import type { Reader } from "./message-reader.ts";
import type { Writer } from "./message-writer.ts";
import type { Service } from "./method.ts";
import { rpcPreface } from "./protocols.ts";

export const preface = Buffer.from(rpcPreface);

/** Versions of the protocol that this release speaks. */
export const protocolVersions = { min: 1, max: 1 };
/** Limits the memory that an unauthenticated peer can consume. */
export const helloBytesMax = 64 * 1024;

const shortText = Type.String({ maxLength: 1024 });

/** A peer's claimed identity. Only `token` is evidence, and the request handlers verify it. */
export const PeerInfo = Type.Object({
  /** Release of the software, e.g. "0.13.0". A client sends `headpond`. */
  software: shortText,
  /** "master", "worker" or "client". */
  role: shortText,
  /** For logs. */
  name: shortText,
  /** If both peers name a cluster, it must be the same. */
  clusterId: Type.Optional(shortText),
  token: Type.Optional(Type.String({ maxLength: 16_384 })),
  /** The host whose calls a worker relays on this connection. The worker's certificate then identifies no caller. */
  relayedFor: Type.Optional(shortText),
  /** Names the client's Hub token, which it sends only when a repository needs it (io/hash/token-digest.ts). */
  hubTokenDigest: Type.Optional(shortText),
  /** For an HTTP request, also one that a standby forwards: its Hub token, or an empty string. */
  hubToken: Type.Optional(Type.String({ maxLength: 16_384 })),
});
export type PeerInfo = Static<typeof PeerInfo>;

const Version = Type.Integer({ minimum: 0, maximum: 65_535 });
const Limit = Type.Integer({ minimum: 1, maximum: 0xffff_ffff });

export const ClientHello = Type.Object({
  protocolMin: Version,
  protocolMax: Version,
  service: shortText,
  serviceVersion: Version,
  /** Frames larger than this must not be sent to the client. */
  frameBytesMax: Limit,
  peer: PeerInfo,
});
export type ClientHello = Static<typeof ClientHello>;

export const ServerHello = Type.Object({
  protocol: Version,
  service: shortText,
  serviceVersion: Version,
  /** The number of each method by its name. */
  methods: Type.Record(Type.String(), Version),
  frameBytesMax: Limit,
  /** Maximum concurrent unary requests and streams. Beyond these, the server stops reading or refuses. */
  requestsMax: Limit,
  streamsMax: Limit,
  peer: PeerInfo,
  /** The server accepts trace frames. It does if it has a tracer. */
  takesTraces: Type.Optional(Type.Boolean()),
});
export type ServerHello = Static<typeof ServerHello>;

export function writeHello(writer: Writer, hello: ClientHello | ServerHello): void {
  writer.value(hello);
}

/** Throws `invalid` when it is not a client's hello. */
export function readClientHello(reader: Reader): ClientHello {
  return readHello(reader, ClientHello) as ClientHello;
}

/** Throws `invalid` when it is not a server's hello. */
export function readServerHello(reader: Reader): ServerHello {
  return readHello(reader, ServerHello) as ServerHello;
}

function readHello(reader: Reader, schema: typeof ClientHello | typeof ServerHello): unknown {
  const hello = reader.value();
  reader.finish();
  codecOf(schema).check(hello, "hello");
  return hello;
}

/** The error for a master or worker of a release that this one does not run beside. */
export function refusalOf({ role, name, software }: PeerInfo): HeadpondError | undefined {
  return isTooOld(software) ? tooOldError(`${role} ${name} (${software})`) : undefined;
}

/**
 * Negotiates the protocol version. Throws `unsupported` (versions, service) or `invalid` (cluster). The error goes to
 * the client, so it names both sides' values.
 */
export function agree(hello: ClientHello, service: Service, self: PeerInfo): number {
  const { protocolMin, protocolMax, peer } = hello;
  const refusal = refusalOf(peer);
  if (refusal !== undefined) throw refusal;
  const version = Math.min(protocolMax, protocolVersions.max);
  const client = `${peer.role} ${peer.name} (${peer.software})`;
  const server = `${self.role} ${self.name} (${self.software})`;
  if (version < Math.max(protocolMin, protocolVersions.min)) {
    throw new HeadpondError(
      "unsupported",
      `${client} speaks protocol versions ${protocolMin} to ${protocolMax}, ${server} ${protocolVersions.min} to ` +
        `${protocolVersions.max}: upgrade the older one`,
      { details: { protocolMin: protocolVersions.min, protocolMax: protocolVersions.max } },
    );
  }
  if (hello.service !== service.name || hello.serviceVersion !== service.version) {
    throw new HeadpondError(
      "unsupported",
      `${client} wants service ${hello.service} version ${hello.serviceVersion}, ${server} has ${service.name} version ` +
        `${service.version}: ${hello.service === service.name ? "upgrade the older one" : "check the address"}`,
      { details: { service: service.name, serviceVersion: service.version } },
    );
  }
  if (peer.clusterId !== undefined && self.clusterId !== undefined && peer.clusterId !== self.clusterId) {
    throw new HeadpondError(
      "invalid",
      `${client} belongs to cluster ${peer.clusterId}, ${server} to ${self.clusterId}: check the address`,
      { details: { clusterId: self.clusterId } },
    );
  }
  return version;
}
