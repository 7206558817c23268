/**
 * Keeps commands out of the log until all masters understand them (namespace/feature-level.ts). The leader raises the
 * cluster's feature level automatically once every member, including learners, has reported support for it. A member
 * that has never reported counts as lacking support.
 */

import { HeadpondError, isHeadpondError } from "../../base/errors.ts";
import type { Clock } from "../../io/clock.ts";
import type { Logger } from "../../io/logger.ts";
import type { Journal, JournalMember } from "../../journal/journal.ts";
import type { Command } from "../../namespace/command.ts";
import { featureLevelMax, featureLevelOf } from "../../namespace/feature-level.ts";

export type FeatureLevelsDependencies = {
  readonly namespace: { readonly featureLevel: number };
  readonly journal: Pick<Journal<unknown>, "cluster" | "onMembersChange">;
  readonly clock: Clock;
  readonly logger: Logger;
  /** The level that this software supports; overridden in tests. */
  readonly understood?: number;
  readonly levelOf?: (command: Command) => number;
};

/** Proposes the new level. Rejects on failure. */
export type RaiseLevel = (level: number) => Promise<unknown>;

/** Members are checked on each change, and at this interval. */
const intervalMs = 5000;
const raiseWaitMs = 5000;
const raisePollMs = 20;

export class FeatureLevels {
  readonly #deps: FeatureLevelsDependencies;
  readonly #understood: number;
  readonly #levelOf: (command: Command) => number;
  #stopping: AbortController | undefined;
  #loop: Promise<void> = Promise.resolve();
  #wake: () => void = () => {};

  constructor(dependencies: FeatureLevelsDependencies) {
    this.#deps = dependencies;
    this.#understood = dependencies.understood ?? featureLevelMax;
    this.#levelOf = dependencies.levelOf ?? featureLevelOf;
    const { journal } = dependencies;
    const wake = (): void => this.#wake();
    if (journal.onMembersChange === undefined) journal.cluster?.onMembersChange(wake);
    else journal.onMembersChange(wake);
  }

  /** Throws `unsupported` when the cluster's level does not allow `command` yet. */
  check(command: Command): void {
    const level = this.#levelOf(command);
    const { featureLevel } = this.#deps.namespace;
    if (level <= featureLevel) return;
    throw new HeadpondError(
      "unsupported",
      `${nameOf(command)} needs feature level ${level}, the cluster has ${featureLevel}: ${this.#obstacle(level)}`,
      { details: { featureLevel, needed: level } },
    );
  }

  /**
   * Waits briefly for the level that `command` needs, which is about to be raised after a first start or an upgrade.
   * Does not wait if a master is known to be too old.
   */
  async allow(command: Command, signal?: AbortSignal): Promise<void> {
    const { clock, namespace, journal } = this.#deps;
    const level = this.#levelOf(command);
    const untilMs = clock.monotonicMs() + raiseWaitMs;
    const isOlder = ({ featureLevel = level }: JournalMember): boolean => featureLevel < level;
    while (namespace.featureLevel < level && clock.monotonicMs() < untilMs) {
      if ((journal.cluster?.members() ?? []).some(isOlder)) return;
      await clock.sleep(raisePollMs, signal);
    }
  }

  /** Starts raising the level whenever possible. Runs while this master leads. */
  start(raise: RaiseLevel): void {
    this.#stopping = new AbortController();
    this.#loop = this.#run(raise, this.#stopping.signal);
  }

  async stop(): Promise<void> {
    this.#stopping?.abort(new HeadpondError("cancelled", "this master is no longer the leader"));
    this.#stopping = undefined;
    await this.#loop;
  }

  async #run(raise: RaiseLevel, signal: AbortSignal): Promise<void> {
    const { clock, logger, namespace } = this.#deps;
    while (!signal.aborted) {
      const woken = new AbortController();
      this.#wake = () => woken.abort();
      const level = this.#commonLevel();
      if (level > namespace.featureLevel) {
        try {
          await raise(level);
          logger.info("all masters understand a newer feature level: it is in force", { level });
        } catch (error) {
          if (!isHeadpondError(error)) throw error;
          if (!signal.aborted)
            logger.warn("the feature level could not be raised yet", { level, error: error.message });
        }
      }
      await clock.sleep(intervalMs, AbortSignal.any([signal, woken.signal])).catch(() => {});
    }
  }

  /** Highest level that all masters understand. */
  #commonLevel(): number {
    const { journal, namespace } = this.#deps;
    let common = this.#understood;
    for (const member of journal.cluster?.members() ?? []) {
      common = Math.min(common, member.featureLevel ?? namespace.featureLevel);
    }
    return common;
  }

  #obstacle(level: number): string {
    if (this.#understood < level) return `this master understands ${this.#understood}: update it`;
    const members = this.#deps.journal.cluster?.members() ?? [];
    const older = members.filter(({ featureLevel }) => featureLevel === undefined || featureLevel < level);
    if (older.length === 0) return "it is being raised, try again in a moment";
    const names = older.map(
      ({ id, featureLevel }) => `${id} ${featureLevel === undefined ? "was not heard of" : `has ${featureLevel}`}`,
    );
    return `${names.join(", ")}: update or remove ${older.length === 1 ? "it" : "them"}`;
  }
}

/** A name that users recognize, such as `policy chat`. */
function nameOf(command: Command): string {
  const isNamed = command.kind === "set-setting" && command.key.includes("/");
  return isNamed ? command.key.replace("/", " ") : command.kind;
}
