/**
 * Keeps the automatic Hub mount in line with the settings `hub.endpoint` and `hub.tokenFile`. The leader's settings
 * apply if they are set, and once more when they are removed. Otherwise a worker's mirror may apply its own. A mount
 * with other options was made by hand and is left alone.
 */

import { toHeadpondError } from "../../base/errors.ts";
import {
  type HubSettings,
  hasOwnHubSource,
  hubMountOptions,
  isAutomaticHubMount,
} from "../../base/models/hub-settings.ts";
import type { Clock } from "../../io/clock.ts";
import type { Logger } from "../../io/logger.ts";
import type { Leadership } from "../leader/leadership.ts";

/** Present in the journal while the mount follows the masters' settings. */
const followsKey = "hub/follows-masters";
const retryMs = 15_000;

type HubMountSettingsDependencies = {
  readonly settings: HubSettings | undefined;
  readonly leadership: Pick<Leadership, "namespace" | "proposer" | "mounts" | "leads">;
  /** Checks the options against the Hub, then replaces those of the mount. */
  readonly replace: (path: string, options: Record<string, string>, signal: AbortSignal) => Promise<unknown>;
  readonly clock: Clock;
  readonly logger: Logger;
};

export class HubMountSettings {
  readonly #deps: HubMountSettingsDependencies;
  #nextMs = 0;
  #problem: string | undefined;

  constructor(dependencies: HubMountSettingsDependencies) {
    this.#deps = dependencies;
  }

  /** Why the settings are not in effect, if so. */
  warnings(): string[] {
    return this.#problem === undefined || !this.#deps.leadership.leads ? [] : [this.#problem];
  }

  /** The leader calls this every second. Changes are made in the background. */
  tick(signal: AbortSignal): void {
    const { settings, clock, logger } = this.#deps;
    if (settings === undefined || settings.endpoint === "off" || clock.monotonicMs() < this.#nextMs) return;
    this.#nextMs = Number.POSITIVE_INFINITY;
    this.#apply(settings, signal).then(
      (problem) => {
        this.#problem = problem;
        this.#nextMs = 0;
      },
      (thrown: unknown) => {
        const error = toHeadpondError(thrown);
        this.#problem = notInEffect(settings, error.message);
        this.#nextMs = clock.monotonicMs() + retryMs;
        if (!signal.aborted) logger.warn("could not apply the hub.* settings; will retry", { error });
      },
    );
  }

  async #apply(settings: HubSettings, signal: AbortSignal): Promise<string | undefined> {
    const { leadership, replace, logger } = this.#deps;
    const { namespace, proposer } = leadership;
    const mount = leadership.mounts().find(({ path }) => path === settings.path);
    if (mount === undefined || !isAutomaticHubMount(mount)) return undefined;
    const isSet = hasOwnHubSource(settings);
    const follows = namespace.documents.setting(followsKey) !== undefined;
    if (!isSet && !follows) return undefined;
    const options = hubMountOptions(settings);
    const differs = ["endpoint", "token"].some((name) => options[name] !== mount.options[name]);
    const hadToken = namespace.documents.setting(followsKey) === JSON.stringify({ hasToken: true });
    const hasToken = settings.tokenFile !== undefined;
    const record = async (): Promise<void> => {
      const value = isSet ? JSON.stringify({ hasToken }) : null;
      if (value === (namespace.documents.setting(followsKey) ?? null)) return;
      await proposer.propose({ kind: "set-setting", key: followsKey, value, timeMs: proposer.nowMs() });
    };
    // Record a token before it is applied and forget it afterwards, so that a crash cannot leave it behind.
    if (hasToken) await record();
    // A token that only the workers name stays as long as the endpoint does.
    const isWorkersToken = !hasToken && !hadToken && mount.options["endpoint"] === settings.endpoint;
    if (differs && !isWorkersToken) {
      await replace(settings.path, options, signal);
      logger.info("applied the hub.* settings to the Hub mount", { path: settings.path, endpoint: settings.endpoint });
    }
    await record();
    return undefined;
  }
}

function notInEffect({ path }: HubSettings, reason: string): string {
  return `hub.endpoint and hub.tokenFile differ from the mount at ${path} and are not in effect: ${reason}`;
}
