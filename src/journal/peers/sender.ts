/** Bounded send queue for the Raft messages of one connection. Drops messages when full, because Raft retransmits. */

import { KiB, MiB } from "../../base/units.ts";
import type { Entry, Message } from "../../raft/types.ts";
import { entryBytes } from "../../raft/types.ts";
import { encodeEntries, encodeMessage, messageBytes, smallMessageBytes } from "./codec.ts";
import type { PeerConnection } from "./connection.ts";
import { type FrameBody, frameBody, frameKind } from "./frame.ts";

export type SenderLimits = {
  /** Maximum bytes and messages queued for one connection. */
  readonly queueBytes: number;
  readonly queueMessages: number;
};

/** Twice a leader's default in-flight limit per member. */
export const defaultSenderLimits: SenderLimits = { queueBytes: 16 * MiB, queueMessages: 16_384 };

/** Maximum size of the small messages in one frame. */
const headBytesMax = 32 * KiB;

export class PeerSender {
  readonly connection: PeerConnection;
  readonly #limits: SenderLimits;
  #messages: Message[] = [];
  #gatheredBytes = 0;
  /** Sent since the connection had nothing left to send. */
  #pendingMessages = 0;

  constructor(options: { readonly connection: PeerConnection; readonly limits: SenderLimits }) {
    this.connection = options.connection;
    this.#limits = options.limits;
  }

  /** False: it was dropped. */
  add(message: Message): boolean {
    const { connection } = this;
    if (connection.isClosed) return false;
    const sizeBytes = sizeOf(message);
    const pendingBytes = connection.pendingBytes + this.#gatheredBytes;
    if (pendingBytes === 0) this.#pendingMessages = 0;
    // A message larger than the whole queue is accepted when the queue is empty, or it could never be sent.
    if (pendingBytes > 0 && pendingBytes + sizeBytes > this.#limits.queueBytes) return false;
    if (this.#pendingMessages >= this.#limits.queueMessages) return false;
    this.#messages.push(message);
    this.#gatheredBytes += sizeBytes;
    this.#pendingMessages++;
    return true;
  }

  flush(entries: EntriesCache): void {
    const messages = this.#messages;
    this.#messages = [];
    this.#gatheredBytes = 0;
    const head = entries.scratch;
    let at = 0;
    for (const message of messages) {
      if (at + messageBytes(message) > head.length) {
        this.connection.write(frameKind.messages, head.subarray(0, at));
        at = 0;
      }
      at = encodeMessage(head, at, message);
      if (message.type !== "append" || message.entries.length === 0) continue;
      this.connection.write(frameKind.messages, head.subarray(0, at), entries.encoded(message.entries));
      at = 0;
    }
    if (at > 0) this.connection.write(frameKind.messages, head.subarray(0, at));
    this.connection.flush();
  }
}

function sizeOf(message: Message): number {
  let sizeBytes = smallMessageBytes;
  if (message.type === "append") for (const entry of message.entries) sizeBytes += entryBytes(entry);
  return sizeBytes;
}

/** Encodes and checksums entries once for all peers that get them in the same tick. */
export class EntriesCache {
  /** A buffer for heads, which are copied at once. */
  readonly scratch = Buffer.allocUnsafeSlow(headBytesMax);
  readonly #known: { readonly entries: readonly Entry[]; readonly body: FrameBody }[] = [];

  encoded(entries: readonly Entry[]): FrameBody {
    for (const known of this.#known) if (areSame(known.entries, entries)) return known.body;
    const body = frameBody(encodeEntries(entries));
    this.#known.push({ entries, body });
    return body;
  }

  /** Called at the end of a tick, so that the cache keeps nothing alive. */
  clear(): void {
    this.#known.length = 0;
  }
}

function areSame(a: readonly Entry[], b: readonly Entry[]): boolean {
  if (a === b) return true;
  if (a.length !== b.length) return false;
  for (let i = 0; i < a.length; i++) if (a[i] !== b[i]) return false;
  return true;
}
