/**
 * Binds a client to the cluster of the first master that answers; masters of other clusters get no requests. If the
 * configured addresses lead to two clusters, the intent is ambiguous, so neither gets a request and the error names
 * both.
 */

import { HeadpondError } from "../base/errors.ts";
import type { PeerInfo } from "./hello.ts";

export class OneCluster {
  readonly #given: readonly string[];
  #first: { readonly clusterId: string; readonly who: string } | undefined;
  #mixed: HeadpondError | undefined;
  readonly #answered = new Set<string>();
  #isSettled: boolean;
  readonly #onReplaced: ((error: HeadpondError) => void) | undefined;

  /** `given` are the configured addresses. `onReplaced` is called if another cluster answers later, as after a restore. */
  constructor(given: readonly string[], onReplaced?: (error: HeadpondError) => void) {
    this.#onReplaced = onReplaced;
    this.#given = given;
    this.#isSettled = given.length < 2;
  }

  /** Undefined until a master has answered. */
  get id(): string | undefined {
    return this.#first?.clusterId;
  }

  /** Calls may be sent: all reachable configured masters belong to one cluster. */
  get isSettled(): boolean {
    return this.#isSettled;
  }

  /** The error, if the configured masters belong to two clusters. */
  get mixed(): HeadpondError | undefined {
    return this.#mixed;
  }

  /** Records the hello of the master at `address`. Returns the reason, if any, not to use it. */
  refusal(address: string, { clusterId, name }: PeerInfo): string | undefined {
    this.#answered.add(address);
    if (clusterId === undefined) return undefined;
    const who = `${name} at ${address} belongs to ${clusterId}`;
    this.#first ??= { clusterId, who };
    if (this.#first.clusterId === clusterId) return undefined;
    const both = `${this.#first.who}, ${who}`;
    // After settling, a mismatch means that an address was reassigned, and the other masters remain usable.
    if (!this.#isSettled && this.#given.includes(address)) {
      this.#mixed = new HeadpondError(
        "invalid",
        `the addresses of the masters lead to two clusters: ${both}. Nothing was changed: name the masters of one cluster`,
      );
    }
    if (this.#isSettled && this.#given.includes(address))
      this.#onReplaced?.(new HeadpondError("unavailable", `the masters now belong to another cluster: ${both}`));
    return `it is a master of another cluster: ${both}`;
  }

  /** Records that a master is unreachable. */
  silent(address: string): void {
    this.#answered.add(address);
  }

  /** Whether every configured address has answered, is unreachable, or is among the reported `members`. */
  isKnown(members: readonly string[]): boolean {
    return (
      this.#mixed !== undefined ||
      this.#given.every((address) => this.#answered.has(address) || members.includes(address))
    );
  }

  settle(): void {
    this.#isSettled = true;
  }
}
