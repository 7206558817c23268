/**
 * Keeps commands out of the log until the cluster's feature level allows them (namespace/feature-level.ts). A new
 * cluster starts at the newest level. After that, only a client's request raises it (services/upgrade.ts), because each
 * step closes the way back to an older release.
 */

import { HeadpondError } from "../../base/errors.ts";
import type { Clock } from "../../io/clock.ts";
import type { Journal } from "../../journal/journal.ts";
import type { Command } from "../../namespace/command.ts";
import { featureLevelMax, featureLevelOf } from "../../namespace/feature-level.ts";

export type FeatureLevelsDependencies = {
  /** Id of this master. */
  readonly id: string;
  readonly namespace: { readonly featureLevel: number; readonly version: number };
  readonly journal: Pick<Journal<unknown>, "cluster">;
  readonly clock: Clock;
};

/** How long the first leader of a new cluster waits for the other masters to report their level. */
const reportsWaitMs = 1000;
const reportsPollMs = 20;

export class FeatureLevels {
  readonly #deps: FeatureLevelsDependencies;

  constructor(dependencies: FeatureLevelsDependencies) {
    this.#deps = dependencies;
  }

  /** Throws `unsupported`, with the level in `details.needed`, if the cluster's level does not allow `command`. */
  check(command: Command): void {
    const needed = featureLevelOf(command);
    const { featureLevel } = this.#deps.namespace;
    if (needed <= featureLevel) return;
    throw new HeadpondError(
      "unsupported",
      `${nameOf(command)} needs feature level ${needed}, the cluster has ${featureLevel}: finish the upgrade, then run \`headpond cluster confirm-upgrade\``,
      { details: { featureLevel, needed } },
    );
  }

  /**
   * The level for a cluster that has never applied a command: the newest that no master is known to lack. Undefined for
   * any other cluster, and if there is nothing to raise.
   */
  async initialLevel(signal: AbortSignal): Promise<number | undefined> {
    const { id, namespace, journal, clock } = this.#deps;
    if (namespace.version > 0) return undefined;
    const members = () => journal.cluster?.members() ?? [];
    const isSilent = (): boolean => members().some((member) => member.id !== id && member.featureLevel === undefined);
    const untilMs = clock.monotonicMs() + reportsWaitMs;
    while (isSilent() && clock.monotonicMs() < untilMs) await clock.sleep(reportsPollMs, signal);
    const level = Math.min(featureLevelMax, ...members().map(({ featureLevel = featureLevelMax }) => featureLevel));
    return level > namespace.featureLevel ? level : undefined;
  }
}

/** A name that users recognize, such as `policy chat`. */
function nameOf(command: Command): string {
  if (command.kind === "put-job") return "a load with --weights, --include or --exclude";
  if (command.kind === "symlink") return "a symbolic link";
  if (command.kind === "mount" && command.options["archive"] !== undefined) return "a mount with an archive";
  const isNamed = command.kind === "set-setting" && command.key.includes("/");
  return isNamed ? command.key.replace("/", " ") : command.kind;
}
