/**
 * A member's outgoing messages and disk writes. Votes, acknowledgements and vote requests are held until the write that
 * they depend on is durable, and are lost if the process dies first.
 */

import { assert } from "../base/assert.ts";
import type { RaftLog } from "./log.ts";
import type { AppendWork, HardState, Message, NodeId } from "./types.ts";

export class Outbox {
  readonly #id: NodeId;
  readonly #log: RaftLog;
  /** The hard state of the last issued write. */
  #writtenHardState: HardState;
  #lastToken = 0;
  /** Writes in flight, with the uptime at which they were issued. */
  readonly #writes: { readonly token: number; readonly sinceMs: number }[] = [];
  #messages: Message[] = [];
  /** Messages held until the next write is durable, or the last one if no other follows. */
  #heldNew: Message[] = [];
  readonly #held: { readonly token: number; readonly message: Message }[] = [];

  constructor(options: { readonly id: NodeId; readonly log: RaftLog; readonly hardState: HardState }) {
    this.#id = options.id;
    this.#log = options.log;
    this.#writtenHardState = options.hardState;
  }

  /** Sends at once. */
  send(message: Message): void {
    this.#messages.push(message);
  }

  /**
   * Sends a message once the member's current state, including term and vote, is durable. It may be addressed to
   * itself.
   */
  hold(message: Message): void {
    this.#heldNew.push(message);
  }

  takeMessages(): readonly Message[] {
    const messages = this.#messages;
    this.#messages = [];
    return messages;
  }

  /** The next write, if there is anything to write. `hardState`: as it should be on the disk. */
  takeWork(hardState: HardState, uptimeMs: number): AppendWork | undefined {
    const { term, vote } = this.#writtenHardState;
    const isNew = term !== hardState.term || vote !== hardState.vote;
    const hasWork = isNew || this.#log.hasUnwritten;
    const token = hasWork ? ++this.#lastToken : this.#lastToken;
    for (const message of this.#heldNew) this.#held.push({ token, message });
    this.#heldNew = [];
    if (!hasWork) return undefined;
    this.#writtenHardState = hardState;
    this.#writes.push({ token, sinceMs: uptimeMs });
    const { truncateFrom, entries } = this.#log.takeUnwritten(token);
    return { token, hardState: isNew ? hardState : undefined, truncateFrom, entries };
  }

  /** The write `token` and all before it have ended. */
  ended(token: number): void {
    const oldest = this.#writes[0]?.token;
    assert(
      oldest !== undefined && token >= oldest && token <= this.#lastToken,
      () => `write ${token} is not under way`,
    );
    while (this.#writes[0] !== undefined && this.#writes[0].token <= token) this.#writes.shift();
    this.#log.written(token);
  }

  /**
   * Releases the messages whose writes are durable, and returns those addressed to this member. Drops messages from
   * earlier terms, which their recipients no longer need.
   */
  release(term: number): Message[] {
    const endedToken = (this.#writes[0]?.token ?? this.#lastToken + 1) - 1;
    if (this.#held.length === 0) return [];
    const count = this.#held.findIndex(({ token }) => token > endedToken);
    const released = this.#held.splice(0, count < 0 ? this.#held.length : count);
    const toSelf: Message[] = [];
    for (const [i, { message }] of released.entries()) {
      if (message.term !== term || isSuperseded(message, released[i + 1]?.message)) continue;
      if (message.to === this.#id) toSelf.push(message);
      else this.send(message);
    }
    return toSelf;
  }

  get isWriting(): boolean {
    return this.#writes.length > 0;
  }

  /** Whether a write has been in flight for `timeoutMs` or longer. */
  isHung(uptimeMs: number, timeoutMs: number): boolean {
    const oldest = this.#writes[0];
    return oldest !== undefined && uptimeMs - oldest.sinceMs >= timeoutMs;
  }
}

/** Acknowledgements are cumulative, so the last one that a flush releases supersedes the others. */
function isSuperseded(message: Message, next: Message | undefined): boolean {
  return (
    message.type === "append-ok" &&
    next?.type === "append-ok" &&
    next.to === message.to &&
    next.term === message.term &&
    next.index >= message.index &&
    next.sentAtMs >= message.sentAtMs
  );
}
