/**
 * The requests of a writable mount to its keeper, which sees the callers in `/proc` and writes the kernel's notifications.
 * The mount is correct without an answer, so a keeper that is away or slow counts as not knowing.
 */

import type { Clock } from "../../../io/clock.ts";
import type { ChannelToKeeper } from "../messages.ts";
import type { Processes } from "./authors.ts";
import type { RestartedCallsParts } from "./restarted-calls.ts";

export type KeeperHelp = Processes & Pick<RestartedCallsParts, "invalidate">;

/** The keeper may itself be waiting for the call that needs its answer. */
const answerMs = 2000;

export function keeperHelp(keeper: () => ChannelToKeeper | undefined, clock: Clock): KeeperHelp {
  const valueOf = <T>(reply: Promise<{ readonly value: T }> | undefined): Promise<T | undefined> => {
    const { promise, resolve } = Promise.withResolvers<T | undefined>();
    const timer = clock.timer(answerMs, () => resolve(undefined));
    Promise.resolve(reply).then(
      (answer) => resolve(answer?.value),
      () => resolve(undefined),
    );
    return promise.finally(() => timer.clear());
  };
  return {
    processOf: async (thread) => (await valueOf(keeper()?.call("describeThread", thread)))?.process,
    hasOpen: async (file) => (await valueOf(keeper()?.call("hasOpen", file))) === true,
    invalidate: async (node) => void (await valueOf(keeper()?.call("invalidate", node))),
  };
}
