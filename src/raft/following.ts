/**
 * The follower side of log replication: accepts entries that extend the shared prefix, or a snapshot. A conflict with a
 * committed entry is fatal: some member has lost acknowledged data, and continuing would spread the loss.
 */

import { assert } from "../base/assert.ts";
import type { RaftLog } from "./log.ts";
import { decodeConfiguration, type Membership } from "./membership.ts";
import type { Outbox } from "./outbox.ts";
import type { Message, NodeId, SnapshotPoint } from "./types.ts";

type Of<Type extends Message["type"]> = Extract<Message, { readonly type: Type }>;

export class Following {
  readonly #id: NodeId;
  readonly #log: RaftLog;
  readonly #membership: Membership;
  readonly #outbox: Outbox;
  #installing: Of<"snapshot"> | undefined;
  #isInstallNew = false;

  constructor(options: {
    readonly id: NodeId;
    readonly log: RaftLog;
    readonly membership: Membership;
    readonly outbox: Outbox;
  }) {
    this.#id = options.id;
    this.#log = options.log;
    this.#membership = options.membership;
    this.#outbox = options.outbox;
  }

  /** A snapshot is about to replace state and log: neither changes meanwhile. */
  get isInstalling(): boolean {
    return this.#installing !== undefined;
  }

  onAppend(message: Of<"append">): void {
    const { from: to, term, prevIndex, prevTerm, entries, sentAtMs } = message;
    if (this.isInstalling) return;
    if (prevIndex < this.#log.commit) return this.#acknowledge(message, this.#log.commit);
    if (!this.#log.matches(prevIndex, prevTerm)) {
      const { index: hintIndex, term: hintTerm } = this.#log.lastOfTerm(prevIndex, prevTerm);
      const hint = { hintIndex, hintTerm };
      return this.#outbox.send({ type: "append-reject", from: this.#id, to, term, prevIndex, sentAtMs, ...hint });
    }
    const { added, truncatedFrom } = this.#log.merge(entries);
    if (truncatedFrom !== undefined) this.#membership.truncate(truncatedFrom);
    for (const { index, kind, payload } of added) {
      if (kind === "configuration") this.#membership.append(index, decodeConfiguration(payload));
    }
    const lastIndex = prevIndex + entries.length;
    this.#log.commitTo(Math.min(message.commit, lastIndex));
    this.#acknowledge(message, lastIndex);
  }

  onSnapshot(message: Of<"snapshot">): void {
    if (this.isInstalling) return;
    const { from, snapshot } = message;
    const { index, term } = snapshot;
    const ownTerm = this.#log.term(index);
    if (index <= this.#log.commit) {
      assert(
        ownTerm === undefined || ownTerm === term,
        `snapshot ${term}/${index} from ${from} contradicts entry ${ownTerm}/${index}, which is committed`,
      );
      return this.#acknowledge(message, this.#log.commit);
    }
    if (ownTerm === term) {
      this.#log.commitTo(index);
      return this.#acknowledge(message, index);
    }
    this.#installing = message;
    this.#isInstallNew = true;
  }

  takeInstall(): SnapshotPoint | undefined {
    const isNew = this.#isInstallNew;
    this.#isInstallNew = false;
    return isNew ? this.#installing?.snapshot : undefined;
  }

  /** State and log have been replaced. Reported to the sender if it still leads. */
  installed(index: number): void {
    const message = this.#installing;
    assert(message?.snapshot.index === index, `no snapshot at ${index} is being installed`);
    this.#installing = undefined;
    this.#log.restore(index);
    this.#membership.reset(index, message.snapshot.configuration);
    this.#acknowledge(message, index);
  }

  /**
   * Responds in the request's term. The response is held until the entries are durable, and dropped if that term ends.
   */
  #acknowledge({ from: to, term, sentAtMs }: Of<"append" | "snapshot">, index: number): void {
    this.#outbox.hold({ type: "append-ok", from: this.#id, to, term, index, sentAtMs });
  }
}
