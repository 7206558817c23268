/** Journals the transitions that verdicts have found due, and remembers for how long each name has waited. */

import { BoundedMap } from "../../base/bounded-map.ts";
import { HeadpondError, toHeadpondError } from "../../base/errors.ts";
import type { Path } from "../../base/path.ts";
import { ReverseIndex } from "../../base/reverse-index.ts";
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
  /** Thousands of names may fail again and again. */
  readonly loggedCodes = new Set<string>();
  /** By name and reason: the monotonic time since which an idle site has been awaited. */
  readonly idleSinceMs = new Map<string, number>();
  /** Its keys by model. */
  readonly waits = new ReverseIndex<Path, string>();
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

  /** Called with each model's last verdict. */
  recordWaits(series: Path, names: Verdict["names"]): void {
    const { idleSinceMs, waits } = this.#state();
    const keys = names
      .filter(({ state }) => state.pausedBy === undefined)
      .flatMap(({ state, wait, ending }) =>
        [wait, ending].flatMap((each) => (each?.isIdle === true ? `${pathOf(state)} ${each.reason}` : [])),
      );
    for (const key of waits.keysOf(series)) if (!keys.includes(key)) idleSinceMs.delete(key);
    for (const key of keys) if (!idleSinceMs.has(key)) idleSinceMs.set(key, this.#deps.clock.monotonicMs());
    waits.set(series, keys);
  }

  /** Finds the transition again, because a command may have changed the name since the verdict. */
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
