/** Journals the transitions that the verdicts of a pass have found due, and remembers for how long each name has waited. */

import { BoundedMap } from "../../base/bounded-map.ts";
import { HeadpondError, toHeadpondError } from "../../base/errors.ts";
import type { Path } from "../../base/path.ts";
import type { Clock } from "../../io/clock.ts";
import type { Logger } from "../../io/logger.ts";
import type { Namespace } from "../../namespace/namespace.ts";
import type { Verdict } from "../rollout/evaluate.ts";
import type { NameLoads } from "../rollout/name-loads.ts";
import { stepOf } from "../rollout/names.ts";
import { type Name, pathOf } from "../rollout/state.ts";
import type { Terms } from "../state/term.ts";
import type { AliasStore } from "./alias-store.ts";

const errorsMax = 100_000;

export type NameDriverDependencies = {
  readonly terms: Terms;
  readonly aliases: AliasStore;
  readonly namespace: Pick<Namespace, "find">;
  readonly clock: Clock;
  readonly logger: Logger;
};

class TermState {
  /** Per name: the reason why its last transition could not be journaled. */
  readonly errors = new BoundedMap<Path, string>({ entriesMax: errorsMax });
  /** Thousands of names may fail in every pass. */
  readonly loggedCodes = new Set<string>();
  /** By name and reason: the monotonic time since which an idle site has been awaited. */
  idleSinceMs: ReadonlyMap<string, number> = new Map();
}

export class NameDriver {
  readonly #deps: NameDriverDependencies;
  readonly #state: () => TermState;

  constructor(dependencies: NameDriverDependencies) {
    this.#deps = dependencies;
    this.#state = dependencies.terms.local(() => new TermState());
  }

  errorOf(name: Path): string | undefined {
    return this.#state().errors.get(name);
  }

  waitedMs(name: Path, reason: string): number {
    const nowMs = this.#deps.clock.monotonicMs();
    return Math.round(nowMs - (this.#state().idleSinceMs.get(`${name} ${reason}`) ?? nowMs));
  }

  async apply({ names }: Verdict, loads: NameLoads, signal: AbortSignal): Promise<void> {
    for (const { state, due } of names) {
      if (due === state) this.#state().errors.delete(pathOf(state));
      else await this.#journal(state, loads);
      signal.throwIfAborted();
    }
  }

  /** Called with the last verdicts of each pass. */
  recordWaits(verdicts: readonly Verdict[]): void {
    const nowMs = this.#deps.clock.monotonicMs();
    const before = this.#state().idleSinceMs;
    const keys = verdicts
      .flatMap(({ names }) => names.filter(({ state }) => state.pausedBy === undefined))
      .flatMap(({ state, wait, ending }) =>
        [wait, ending].flatMap((each) => (each?.isIdle === true ? `${pathOf(state)} ${each.reason}` : [])),
      );
    this.#state().idleSinceMs = new Map(keys.map((key) => [key, before.get(key) ?? nowMs]));
  }

  /** Finds the transition again, because a command may have changed the name since the pass began. */
  async #journal(name: Name, loads: NameLoads): Promise<void> {
    const { aliases, namespace, logger } = this.#deps;
    const { errors, loggedCodes } = this.#state();
    const path = pathOf(name);
    try {
      await aliases.names.change(name, (now) => {
        const { state } = stepOf(now, aliases.names.of(name.series), loads);
        if (now.serving !== undefined || state.serving === undefined) return state;
        aliases.requireOwn(path);
        if (namespace.find(path) === undefined) return state;
        throw new HeadpondError("already-exists", `${path} already exists: an alias would hide it`);
      });
      errors.delete(path);
    } catch (thrown) {
      const error = toHeadpondError(thrown);
      if (error.code === "not-leader") throw error;
      errors.set(path, `the alias could not be switched: ${error.message}`);
      if (!loggedCodes.has(error.code)) logger.warn("could not switch an alias for its policy", { alias: path, error });
      loggedCodes.add(error.code);
    }
  }
}
