/**
 * A client's or worker's view of the masters, their addresses and the leader, merged from their reports. Does no I/O.
 *
 * The claim with the higher term wins, so a partitioned or paused old leader is ignored once any master has reported
 * its successor, and the view never oscillates. Only a leader defines the membership; until one has reported, every
 * named master counts.
 */

import type { MasterList } from "../base/masters.ts";

export class KnownMasters {
  readonly #seeds: readonly string[];
  /** The known addresses of the masters, by id. */
  #members = new Map<string, string>();
  #membersTerm = -1;
  #term = -1;
  #leader: string | undefined;
  #readyTerm = -1;
  /** The last master that denied being the leader, and its term. Older claims are ignored. */
  #denied: { readonly address: string; readonly term: number } | undefined;
  /** The addresses at which masters have replied, by id. These may differ from the advertised ones. */
  readonly #reachedAt = new Map<string, string>();

  /** `seeds` are the configured addresses. */
  constructor(seeds: readonly string[]) {
    this.#seeds = seeds;
  }

  /** Highest known term of a leader, or -1. */
  get term(): number {
    return this.#term;
  }

  /** The address of the leader of that term, unless it has denied it. */
  get leader(): string | undefined {
    return this.#leader;
  }

  /** The last term whose leader said that it has taken over. */
  get readyTerm(): number {
    return this.#readyTerm;
  }

  /** Whether a leader has reported the membership. */
  get isComplete(): boolean {
    return this.#membersTerm >= 0;
  }

  /** By id. */
  get members(): ReadonlyMap<string, string> {
    return this.#members;
  }

  /** All addresses to try: members first, then other seeds, which may still lead to a member. */
  get addresses(): readonly string[] {
    return [...new Set([...this.#members.values(), ...this.#seeds])];
  }

  /** Records the list from the master at `from`. Returns true if the leader or its address changed. */
  note(from: string, list: MasterList): boolean {
    this.#reachedAt.set(list.self, from);
    this.#noteMembers(list);
    const { leader, term, leads } = list;
    if (leader === undefined) return false;
    if (leads === true) this.#readyTerm = Math.max(this.#readyTerm, term);
    const address = this.#members.get(leader);
    return address !== undefined && this.#claim(address, term);
  }

  /** Records a redirect to the leader, with its term if given. Returns true if it is accepted and new. */
  hint(address: string, term: number | undefined): boolean {
    if (term === undefined) {
      // Without terms, the latest redirect wins.
      if (this.#term >= 0 || this.#leader === address) return false;
      this.#leader = address;
      return true;
    }
    return this.#claim(address, term);
  }

  /** Records that `address` does not lead in `term`. Returns true if that leaves no known leader. */
  deny(address: string, term: number | undefined): boolean {
    if (this.#leader !== address) return false;
    if (term !== undefined && term < this.#term) return false;
    this.#denied = { address, term: Math.max(term ?? this.#term, this.#term) };
    this.#leader = undefined;
    return true;
  }

  /** Forgets an unreachable address, so that the master's advertised one is tried. */
  unreachable(address: string): void {
    for (const [id, at] of this.#reachedAt) if (at === address) this.#reachedAt.delete(id);
  }

  #noteMembers(list: MasterList): void {
    const isLeaders = list.leader === list.self;
    if (isLeaders ? list.term < this.#membersTerm : this.#membersTerm >= 0) {
      this.#noteAddresses(list);
      return;
    }
    const members = new Map(isLeaders ? [] : this.#members);
    for (const { id, rpc } of list.masters) {
      const address = this.#reachedAt.get(id) ?? rpc;
      if (address !== undefined) members.set(id, address);
    }
    this.#members = members;
    if (isLeaders) this.#membersTerm = list.term;
  }

  /** Updates members whose address the leader did not know, or reported as one that is unreachable. */
  #noteAddresses(list: MasterList): void {
    if (list.term < this.#membersTerm) return;
    for (const { id, rpc } of list.masters) {
      const address = this.#reachedAt.get(id) ?? rpc;
      if (address !== undefined && this.#members.has(id)) this.#members.set(id, address);
    }
  }

  #claim(address: string, term: number): boolean {
    if (term < this.#term) return false;
    if (this.#denied !== undefined) {
      if (term < this.#denied.term || (term === this.#denied.term && address === this.#denied.address)) return false;
      this.#denied = undefined;
    }
    const isNew = term !== this.#term || this.#leader !== address;
    this.#term = term;
    this.#leader = address;
    return isNew;
  }
}
