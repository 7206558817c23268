/** `publish --wait`: follows the rollout of the published version, and reports how it has ended. */

import { partlyDone } from "../../base/errors.ts";
import { modelLabel } from "../../base/models/model-label.ts";
import { describeLaggards, describeState, type RolloutStatus } from "../../base/models/rollouts.ts";
import { backticked } from "../../base/shell.ts";
import { formatCount } from "../../base/units.ts";
import type { PublishedModel } from "../../client/models/publish.ts";
import { waitForRollout } from "../../client/models/rollout.ts";
import type { Context } from "../core/context.ts";
import { waitWithDeadline } from "../core/wait-deadline.ts";
import { progressOf } from "./rollout.ts";

/** Prints `document` with the outcome, and returns the exit code. */
export async function awaitPublished(context: Context, published: PublishedModel, document: object): Promise<number> {
  const rollout = await wait(context, published);
  if (rollout.state === "done") {
    const { aliases, readyOn } = rollout;
    const ready = `${published.version} is READY on ${formatCount(readyOn.length, "worker")}`;
    const moved = aliases.map((alias) => `${modelLabel(published.model)}@${alias} points to it`);
    context.output.message({ ...document, rollout }, [ready, ...moved].join(", and "));
    for (const { site, state, reason } of context.output.json ? [] : (rollout.sites ?? [])) {
      context.output.line(`site ${site}: ${reason ?? state}`);
    }
    await warnOfLaggards(context, published, aliases);
    return 0;
  }
  const { state, cause, reason } = rollout;
  context.output.result({ ...document, rollout: { state, cause, reason } }, () => {});
  const why = withWorkload(reason, await rolloutsOf(context, published.model));
  context.output.note(`${modelLabel(published.path)} has not been rolled out: ${why}`);
  return partlyDone;
}

/** Paused workloads, and those that were broken before, do not fail the wait. */
async function warnOfLaggards(context: Context, { model }: PublishedModel, aliases: readonly string[]): Promise<void> {
  for (const alias of aliases) {
    const rollouts = (await rolloutsOf(context, `${model}@${alias}`)) ?? [];
    for (const laggard of rollouts.flatMap(describeLaggards)) context.output.note(`warning: ${laggard}`);
  }
}

/** Only for details, so a failure neither ends the wait nor changes the exit code. */
function rolloutsOf(
  context: Context,
  path: string,
  signal = context.signal,
): Promise<readonly RolloutStatus[] | undefined> {
  const { rollouts } = context.client();
  return rollouts.list({ path, signal }).catch(() => undefined);
}

/** A version's reason names no workload or pod. Its rollout does, for callers who may see them. */
function withWorkload(reason: string, rollouts: readonly RolloutStatus[] = []): string {
  return describeState(rollouts.find((each) => each.reason === reason) ?? {}) ?? reason;
}

/** Prints each new reason for the wait. `--timeout` limits the time in which no byte arrives on any worker, here or at a site. */
function wait(context: Context, published: PublishedModel): ReturnType<typeof waitForRollout> {
  const { model, path } = published;
  const client = context.client();
  const subject = {
    what: `rollout of ${path}`,
    remedy: `it continues; see ${backticked`headpond models versions ${model}`}`,
  };
  let shown = "";
  let rollouts: readonly RolloutStatus[] = [];
  return waitWithDeadline(context, subject, (signal, onProgress) =>
    waitForRollout(client, published, {
      clock: context.clock,
      signal,
      onWaiting: async (reason, versions) => {
        // An empty list in place of the last one would count as progress.
        rollouts = (await rolloutsOf(context, model, signal)) ?? rollouts;
        const why = withWorkload(reason, rollouts);
        if (why !== shown) context.output.note(`waiting: ${why}`);
        shown = why;
        if (context.flags.timeout === undefined) return;
        // An earlier version may have to finish first.
        const loading = versions.find(({ state }) => state === "loading")?.path ?? path;
        const models = await client.models({ path: loading, signal });
        onProgress(
          ...models.flatMap(({ places }) => places.map(({ bytes }) => bytes)),
          ...versions.flatMap(({ sites = [] }) => sites.map(({ bytesDone = 0 }) => bytesDone)),
          ...progressOf(rollouts),
        );
      },
    }),
  );
}
