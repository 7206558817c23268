/**
 * Tokens of callers that the Hub has granted access to a repository which the mount's own token cannot read. The leader
 * uses each only for that repository. They exist only in its memory: they are never journaled, logged or sent to workers.
 */

import { BoundedMap } from "../../base/bounded-map.ts";
import type { HubRepository } from "../../base/models/hub-uri.ts";
import type { Clock } from "../../io/clock.ts";

/** Lifetime after the caller's last request. It must outlast the load of a large model. */
const keptMs = 12 * 60 * 60 * 1000;
const repositoriesMax = 1000;
/** The others take over if the latest is revoked. */
const perRepositoryMax = 4;

export class CallerTokens {
  readonly #clock: Clock;
  /** Per repository: the monotonic expiry time of each token, in order of arrival. */
  readonly #tokens = new BoundedMap<string, Map<string, number>>({ entriesMax: repositoriesMax });

  constructor(clock: Clock) {
    this.#clock = clock;
  }

  add(repository: HubRepository, token: string): void {
    const tokens = this.#tokens.get(keyOf(repository)) ?? new Map<string, number>();
    tokens.delete(token);
    tokens.set(token, this.#clock.monotonicMs() + keptMs);
    for (const old of [...tokens.keys()].slice(0, -perRepositoryMax)) tokens.delete(old);
    this.#tokens.set(keyOf(repository), tokens);
  }

  /** The latest, so that a fetch uses the token of the caller that has just asked for it. */
  get(repository: HubRepository): string | undefined {
    const tokens = this.#tokens.get(keyOf(repository));
    for (const [token, untilMs] of [...(tokens ?? [])].reverse()) {
      if (untilMs > this.#clock.monotonicMs()) return token;
      tokens?.delete(token);
    }
    return undefined;
  }

  delete(repository: HubRepository, token: string): void {
    this.#tokens.get(keyOf(repository))?.delete(token);
  }
}

function keyOf({ kind, name }: HubRepository): string {
  return `${kind} ${name}`;
}
