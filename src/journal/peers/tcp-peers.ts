/**
 * The network transport between masters (docs/formats/peers.md). Each master dials every other one twice: for control
 * messages and for entries. It replies to an unknown (joining) master over that master's inbound connection.
 *
 * Messages arrive intact, in connection order, from the peer that they name. A broken or silent connection is reported
 * at once and redialed. Memory is bounded: messages that cannot be sent are dropped. Encryption is left to the
 * `Network`.
 */

import { type Address, formatAddress, parseAddress } from "../../base/address.ts";
import { assert, present } from "../../base/assert.ts";
import { HeadpondError } from "../../base/errors.ts";
import type { Random } from "../../base/random.ts";
import type { MasterHealth } from "../../base/status/master-health.ts";
import { MiB } from "../../base/units.ts";
import type { Clock, Timer } from "../../io/clock.ts";
import type { Disk } from "../../io/disk/disk.ts";
import type { Logger } from "../../io/logger.ts";
import type { Network } from "../../io/network.ts";
import type { Message, NodeId } from "../../raft/types.ts";
import { type BackoffLimits, PeerChannel } from "./channel.ts";
import { decodeMessages } from "./codec.ts";
import type { PeerConnection } from "./connection.ts";
import type { DialEnd, DialOptions } from "./dial.ts";
import { type Frame, frameKind, readJson } from "./frame.ts";
import { type ChannelKind, type Hello, readRefusal } from "./hello.ts";
import { type ListenerLimits, PeerListener } from "./listener.ts";
import type { CheckpointFile, PeerEvents, PeerIdentity, PeerReport, Peers, SnapshotMessage } from "./peers.ts";
import { defaultSenderLimits, EntriesCache, PeerSender, type SenderLimits } from "./sender.ts";
import { SnapshotReceiver } from "./snapshot-receiver.ts";
import { SnapshotSending, Throttle } from "./snapshot-stream.ts";

export type TcpPeersLimits = ListenerLimits &
  BackoffLimits &
  SenderLimits & {
    readonly connectTimeoutMs: number;
    readonly keepAliveMs: number;
    /** A connection is closed after this many keep-alive ticks without a valid frame. */
    readonly silentTicksMax: Readonly<Record<ChannelKind, number>>;
    readonly snapshotBytesPerSecond: number;
    /** A checkpoint transfer fails after this many ticks without progress. */
    readonly stalledTicksMax: number;
  };

export const defaultTcpPeersLimits: TcpPeersLimits = {
  ...defaultSenderLimits,
  unidentifiedMax: 64,
  connectionsMax: 256,
  helloTimeoutMs: 3_000,
  connectTimeoutMs: 1_000,
  backoffMinMs: 10,
  backoffMaxMs: 1_000,
  keepAliveMs: 250,
  // Longer than a busy peer stalls, and shorter than TCP's retransmission after a partition. On the entries connection,
  // a pong may queue behind megabytes on a slow link.
  silentTicksMax: { control: 8, log: 40, snapshot: 40 },
  snapshotBytesPerSecond: 256 * MiB,
  stalledTicksMax: 120,
};

/** The connections to one member, and what has been sent on each. */
type Link = {
  readonly address: Address;
  readonly channels: Readonly<Record<"control" | "log", PeerChannel>>;
};

type TcpPeersOptions = {
  readonly network: Network;
  readonly clock: Clock;
  readonly logger: Logger;
  readonly random: Random;
  readonly listen: Address;
  /** Checkpoints are read from this disk, and received into this dedicated directory. */
  readonly snapshots: { readonly disk: Disk; readonly directory: string };
  /** Tried for members that are unreachable and have not dialled in, because all may have moved at once. */
  readonly fallbackAddresses?: ReadonlyMap<NodeId, Address>;
  readonly limits?: Partial<TcpPeersLimits>;
};

export class TcpPeers implements Peers {
  readonly #options: TcpPeersOptions;
  readonly #logger: Logger;
  readonly #limits: TcpPeersLimits;
  readonly #throttle: Throttle;
  /** Checkpoints that are being sent, one to each peer. */
  readonly #sendings = new Map<NodeId, SnapshotSending>();
  readonly #links = new Map<NodeId, Link>();
  /** Alternative member addresses: reported by third parties, and by the members themselves. */
  readonly #fallbackAddresses: ReadonlyMap<NodeId, Address>;
  readonly #reportedAddresses = new Map<NodeId, Address>();
  readonly #senders = new Map<PeerConnection, PeerSender>();
  readonly #entries = new EntriesCache();
  /** Aborted connections and transfers that have not finished closing. */
  readonly #ending = new Set<Promise<void>>();
  #self: PeerIdentity | undefined;
  #events: PeerEvents | undefined;
  #listener: PeerListener | undefined;
  #receiver: SnapshotReceiver | undefined;
  #report: PeerReport | undefined;
  #beat: Timer | undefined;
  #isClosed = false;

  constructor(options: TcpPeersOptions) {
    this.#options = options;
    this.#logger = options.logger.child({ part: "peers" });
    this.#fallbackAddresses = options.fallbackAddresses ?? new Map();
    this.#limits = { ...defaultTcpPeersLimits, ...options.limits };
    this.#throttle = new Throttle({ clock: this.#options.clock, bytesPerSecond: this.#limits.snapshotBytesPerSecond });
  }

  async start(self: PeerIdentity, events: PeerEvents): Promise<Address> {
    const { network, clock, snapshots, listen } = this.#options;
    assert(this.#self === undefined, "peers are started once");
    this.#self = self;
    this.#events = events;
    const listener = new PeerListener({
      network,
      clock,
      logger: this.#logger,
      self,
      limits: this.#limits,
      silentTicksMax: this.#limits.silentTicksMax,
      refuses: (peer) => events.refuses(peer),
      onOpen: (connection, hello) => this.#acceptPeer(connection, hello),
      onClosed: (id, channel) => this.#inboundClosed(id, channel),
    });
    this.#listener = listener;
    this.#receiver = new SnapshotReceiver({
      ...snapshots,
      self: self.id,
      logger: this.#logger,
      onReceived: (message, file) => events.onSnapshotReceived(message, file),
    });
    await this.#receiver.start();
    const address = await listener.listen(listen);
    this.#plan();
    return address;
  }

  setMembers(members: ReadonlyMap<NodeId, Address>): void {
    const self = present(this.#self, "peers are started before they are told of members");
    if (this.#isClosed) return;
    for (const [id, link] of this.#links) {
      const address = members.get(id);
      if (address !== undefined && address.host === link.address.host && address.port === link.address.port) continue;
      this.#links.delete(id);
      this.#giveUp(link);
      if (address === undefined) this.#listener?.disconnect(id, `${id} is no member any more`);
    }
    for (const [id, address] of members) {
      if (id !== self.id && !this.#links.has(id)) this.#links.set(id, this.#link(id, address));
    }
  }

  send(messages: readonly Message[]): void {
    const dirty = new Set<PeerSender>();
    const overflowed = new Set<NodeId>();
    for (const message of messages) {
      assert(message.from === this.#self?.id, () => `a message of ${message.from} is not sent by ${this.#self?.id}`);
      assert(message.type !== "snapshot", "a snapshot is sent with its checkpoint");
      const sender = this.#path(message.to, channelOf(message));
      if (sender === undefined) continue;
      if (sender.add(message)) dirty.add(sender);
      else overflowed.add(message.to);
    }
    // Flush now, so that the followers' disks start writing before this master's does.
    for (const sender of dirty) sender.flush(this.#entries);
    this.#entries.clear();
    // Deferred, so that the callback does not reenter the sender.
    if (overflowed.size > 0) queueMicrotask(() => overflowed.forEach((id) => this.#events?.onUnreachable(id)));
  }

  report(report: PeerReport): void {
    this.#report = report;
    for (const connection of this.#controls()) connection.writeJson(frameKind.report, report);
    for (const connection of this.#controls()) connection.flush();
  }

  sendSnapshot(message: SnapshotMessage, file: CheckpointFile): void {
    const { to } = message;
    const address = this.#links.get(to)?.channels.control.address;
    const before = this.#sendings.get(to);
    if (this.#isClosed || before?.renew(message, file) === true) return;
    if (before !== undefined) this.#await(before.cancel());
    this.#sendings.delete(to);
    if (address === undefined) {
      queueMicrotask(() => this.#events?.onSnapshotFailed(to, `${to} is no member whose address is known`));
      return;
    }
    const events = present(this.#events, "peers are started before they send");
    const over = (): void => {
      if (this.#sendings.get(to) === sending) this.#sendings.delete(to);
    };
    const sending: SnapshotSending = new SnapshotSending({
      dial: { ...this.#dialOptions(to, address), silentTicksMax: this.#limits.silentTicksMax.snapshot },
      disk: this.#options.snapshots.disk,
      throttle: this.#throttle,
      message,
      file,
      stalledTicksMax: this.#limits.stalledTicksMax,
      events: {
        onProgress: (id) => events.onSnapshotProgress(id),
        onSent: (id) => {
          over();
          events.onSnapshotSent(id);
        },
        onFailed: (id, reason) => {
          over();
          this.#logger.warn("a checkpoint could not be sent", { peer: id, index: file.index, reason });
          events.onSnapshotFailed(id, reason);
        },
      },
    });
    this.#sendings.set(to, sending);
  }

  async close(): Promise<void> {
    if (this.#isClosed) return;
    this.#isClosed = true;
    this.#beat?.clear();
    for (const link of this.#links.values()) this.#giveUp(link);
    this.#links.clear();
    for (const sending of this.#sendings.values()) this.#await(sending.cancel());
    this.#sendings.clear();
    await this.#listener?.close();
    await this.#receiver?.close();
    await Promise.all(this.#ending);
  }

  #link(id: NodeId, address: Address): Link {
    return {
      address,
      channels: { control: this.#channel(id, address, "control"), log: this.#channel(id, address, "log") },
    };
  }

  #dialOptions(to: NodeId, address: Address): Omit<DialOptions, "onOpen" | "channel" | "silentTicksMax"> {
    const events = present(this.#events, "started");
    return {
      network: this.#options.network,
      clock: this.#options.clock,
      self: present(this.#self, "started"),
      to,
      address,
      connectTimeoutMs: this.#limits.connectTimeoutMs,
      helloTimeoutMs: this.#limits.helloTimeoutMs,
      refuses: (peer) => events.refuses(peer),
    };
  }

  #channel(id: NodeId, address: Address, kind: "control" | "log"): PeerChannel {
    const silentTicksMax = this.#limits.silentTicksMax[kind];
    const channel: PeerChannel = new PeerChannel({
      dial: { ...this.#dialOptions(id, address), channel: kind, silentTicksMax },
      backoff: this.#limits,
      random: this.#options.random,
      logger: this.#logger,
      onOpen: (connection, peer) => this.#opened(connection, peer, kind),
      onEnd: (end) => {
        if (this.#links.get(id)?.channels[kind] === channel) this.#ended(id, kind, end);
      },
      // A peer without any contact is down, and has not moved.
      elsewhere: () =>
        (this.#listener?.inbound(id, "control") === undefined ? this.#fallbackAddresses : this.#reportedAddresses).get(
          id,
        ),
    });
    return channel;
  }

  #giveUp({ channels }: Link): void {
    this.#await(channels.control.close());
    this.#await(channels.log.close());
  }

  /** Tracks an aborted operation, so that `close` waits for it. */
  #await(ending: Promise<void>): void {
    this.#ending.add(ending);
    void ending.then(() => this.#ending.delete(ending));
  }

  #opened(connection: PeerConnection, peer: PeerIdentity, kind: "control" | "log"): void {
    this.#serve(connection, peer);
    if (kind === "control") this.#sendReport(connection);
    const link = this.#links.get(peer.id);
    if (link === undefined || !isOpen(link)) return;
    this.#logger.info("connected with a peer", { peer: peer.id, remote: connection.remote });
    const { address } = link.channels.control;
    this.#events?.onConnected(peer, address === link.address ? undefined : formatAddress(address));
  }

  #ended(id: NodeId, kind: "control" | "log", end: DialEnd): void {
    if (end.refusal === "theirs" && kind === "control") this.#events?.onRefused(id, end.reason);
    // Not only after a refusal: a proxy in front of a dead process accepts the connection, and then closes it.
    if (!end.wasOpen) return this.#reportIfGone(id);
    // The entries connection is useless without the control connection, and would notice a silent peer later.
    if (kind === "control") this.#links.get(id)?.channels.log.connection?.destroy("the control connection broke");
    this.#events?.onUnreachable(id);
  }

  #reportIfGone(id: NodeId): void {
    const hasConnection = (["control", "log"] as const).some(
      (kind) => (this.#links.get(id)?.channels[kind].connection ?? this.#listener?.inbound(id, kind)) !== undefined,
    );
    if (!hasConnection) this.#events?.onGone(id);
  }

  #acceptPeer(connection: PeerConnection, { peer, channel }: Hello): void {
    if (channel === "snapshot") {
      this.#receiver?.accept(connection, peer.id);
      return;
    }
    this.#serve(connection, peer);
    if (channel !== "control") return;
    if (peer.address !== undefined) this.#reportedAddresses.set(peer.id, parseAddress(peer.address));
    const link = this.#links.get(peer.id);
    if (link === undefined) this.#sendReport(connection);
    else for (const own of Object.values(link.channels)) own.redialNow();
  }

  #inboundClosed(id: NodeId, channel: ChannelKind): void {
    // If there is an outbound connection, it reports losses: the peer's connection carried none of this side's
    // messages.
    if (channel === "control" && this.#links.get(id)?.channels.control.connection === undefined)
      this.#events?.onUnreachable(id);
  }

  /** Starts accepting the peer's frames. */
  #serve(connection: PeerConnection, peer: PeerIdentity): void {
    const { id } = peer;
    const self = present(this.#self, "started").id;
    const events = present(this.#events, "started");
    let received: Message[] = [];
    connection.onFrame = (frame: Frame): void => {
      switch (frame.kind) {
        case frameKind.messages:
          received.push(...decodeMessages(frame.head, frame.body, id, self));
          return;
        case frameKind.report:
          events.onReport(id, readReport(frame.head));
          return;
        case frameKind.refusal: {
          const reason = readRefusal(frame.head);
          events.onRefused(id, reason);
          connection.destroy(reason);
          return;
        }
        default:
          connection.destroy(`frame of kind ${frame.kind} does not belong here`);
      }
    };
    connection.onPieceEnd = () => {
      if (received.length === 0) return;
      const messages = received;
      received = [];
      events.onMessages(messages, peer);
    };
  }

  /** The connection for sending to `id`: the outbound one, else the one that the peer has dialled. */
  #path(id: NodeId, channel: "control" | "log"): PeerSender | undefined {
    const link = this.#links.get(id);
    let connection = link?.channels[channel].connection;
    connection ??= link?.channels.control.connection === undefined ? this.#listener?.inbound(id, "control") : undefined;
    if (connection === undefined || connection.isClosed) return undefined;
    let sender = this.#senders.get(connection);
    if (sender === undefined) {
      for (const known of this.#senders.keys()) if (known.isClosed) this.#senders.delete(known);
      sender = new PeerSender({ connection, limits: this.#limits });
      this.#senders.set(connection, sender);
    }
    return sender;
  }

  /** One control connection per peer. */
  *#controls(): Generator<PeerConnection> {
    const ids = new Set([...this.#links.keys(), ...(this.#listener?.inboundIds() ?? [])]);
    for (const id of ids) {
      const sender = this.#path(id, "control");
      if (sender !== undefined) yield sender.connection;
    }
  }

  #sendReport(connection: PeerConnection): void {
    if (this.#report === undefined) return;
    connection.writeJson(frameKind.report, this.#report);
    connection.flush();
  }

  #plan(): void {
    this.#beat = this.#options.clock.timer(this.#limits.keepAliveMs, () => {
      this.#plan();
      this.#listener?.tick();
      for (const { channels } of this.#links.values())
        for (const channel of Object.values(channels)) channel.connection?.tick();
      for (const sending of this.#sendings.values()) sending.tick();
    });
  }
}

/** Appends stay in order, and a commit notification must not overtake its entries. */
function channelOf({ type }: Message): "control" | "log" {
  return type === "append" || type === "commit" ? "log" : "control";
}

function isOpen({ channels }: Link): boolean {
  return channels.control.connection !== undefined && channels.log.connection !== undefined;
}

/** Parses a report, ignoring the fields of other releases. Throws `corrupt`. */
function readReport(head: Uint8Array): PeerReport {
  const value = readJson(head);
  if (value === undefined)
    throw new HeadpondError("corrupt", `invalid peer report: its ${head.length} bytes are not JSON`);
  return {
    rpc: textOf(value, "rpc"),
    http: textOf(value, "http"),
    appliedIndex: countOf(value, "appliedIndex"),
    digestIndex: countOf(value, "digestIndex"),
    digest: textOf(value, "digest"),
    software: textOf(value, "software"),
    featureLevel: countOf(value, "featureLevel"),
    ...(value["full"] === true ? { full: true } : {}),
    ...(value["sees"] === undefined ? {} : { sees: textsOf(value["sees"]) }),
    ...(value["founded"] === undefined ? {} : { founded: textsOf(value["founded"]) }),
    ...(value["moved"] === undefined ? {} : { moved: textsOf(value["moved"]) }),
    ...(value["wallMs"] === undefined ? {} : { wallMs: countOf(value, "wallMs") }),
    ...(value["health"] === undefined ? {} : { health: healthOf(value["health"]) }),
    ...(value["declaredDigest"] === undefined ? {} : { declaredDigest: textOf(value, "declaredDigest") }),
  };
}

function healthOf(value: unknown): MasterHealth {
  if (typeof value !== "object" || value === null)
    throw new HeadpondError("corrupt", "invalid peer report: health is invalid");
  const fields = value as Readonly<Record<string, unknown>>;
  return {
    receivedIndex: countOf(fields, "receivedIndex"),
    durableIndex: countOf(fields, "durableIndex"),
    flushMs: countOf(fields, "flushMs"),
    lastFlushMs: countOf(fields, "lastFlushMs"),
    pendingMs: countOf(fields, "pendingMs"),
    waitingMs: countOf(fields, "waitingMs"),
    ...(fields["error"] === undefined ? {} : { error: textOf(fields, "error") }),
    ...(fields["stalledAgoMs"] === undefined ? {} : { stalledAgoMs: countOf(fields, "stalledAgoMs") }),
  };
}

function textsOf(value: unknown): Readonly<Record<string, string>> {
  const isMap =
    typeof value === "object" && value !== null && Object.values(value).every((text) => typeof text === "string");
  if (!isMap) throw new HeadpondError("corrupt", "invalid peer report: expected a map of strings");
  return value as Readonly<Record<string, string>>;
}

function textOf(value: Readonly<Record<string, unknown>>, field: string): string {
  const text = value[field];
  if (typeof text !== "string")
    throw new HeadpondError("corrupt", `invalid peer report: ${field} is missing or invalid`);
  return text;
}

function countOf(value: Readonly<Record<string, unknown>>, field: string): number {
  const count = value[field];
  if (!Number.isSafeInteger(count) || (count as number) < 0)
    throw new HeadpondError("corrupt", `invalid peer report: ${field} is missing or invalid`);
  return count as number;
}
