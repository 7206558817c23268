/**
 * Sends the Raft core's messages to peers, attaching the checkpoint to snapshot messages. Only commit notifications are
 * delayed.
 *
 * No client waits for those, and the next append nearly always carries the commit index, so a separate message would
 * wake every follower once more per batch. A delayed notification leaves with the next append, heartbeat or tick, or as
 * soon as a read on the follower waits for it.
 */

import type { Message, NodeId } from "../../raft/types.ts";
import type { Peers, SnapshotMessage } from "../peers/peers.ts";
import type { RaftParts } from "./wiring.ts";

type CommitMessage = Extract<Message, { readonly type: "commit" }>;

export class MessageSender {
  readonly #peers: Peers;
  /** At most one per peer, because the newest supersedes the others. */
  readonly #held = new Map<NodeId, CommitMessage>();

  constructor(peers: Peers) {
    this.#peers = peers;
  }

  send(parts: Pick<RaftParts<unknown>, "core" | "checkpointer">, messages: readonly Message[]): void {
    if (messages.length === 0) return;
    const now = messages.some(isCommit) || this.#held.size > 0 ? this.#withoutCommitNotices(messages) : messages;
    if (!now.some(isSnapshot)) {
      if (now.length > 0) this.#peers.send(now);
      return;
    }
    this.#peers.send(now.filter((message) => !isSnapshot(message)));
    for (const message of now.filter(isSnapshot)) {
      const { newest } = parts.checkpointer;
      if (newest?.index === message.snapshot.index) this.#peers.sendSnapshot(message, newest);
      else parts.core.snapshotFailed(message.to);
    }
  }

  /** Called on every tick. */
  tick(): void {
    if (this.#held.size === 0) return;
    const held = [...this.#held.values()];
    this.#held.clear();
    this.#peers.send(held);
  }

  #withoutCommitNotices(messages: readonly Message[]): Message[] {
    const now: Message[] = [];
    for (const message of messages) {
      if (isCommit(message)) {
        this.#held.set(message.to, message);
        continue;
      }
      // Both carry the commit index up to the follower's last entry, which covers the held update.
      if (message.type === "append" || message.type === "heartbeat") this.#held.delete(message.to);
      now.push(message);
    }
    // Do this last, because the core may grant a read before it emits the commit that the read waits for.
    for (const message of messages) {
      if (message.type !== "read-reply") continue;
      const commitUpdate = this.#held.get(message.to);
      if (commitUpdate === undefined) continue;
      this.#held.delete(message.to);
      now.push(commitUpdate);
    }
    return now;
  }
}

function isCommit(message: Message): message is CommitMessage {
  return message.type === "commit";
}

function isSnapshot(message: Message): message is SnapshotMessage {
  return message.type === "snapshot";
}
