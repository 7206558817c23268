/**
 * Raises the feature level for an administrative call that is the first to need it, and reports the step. The masters
 * only refuse such a call, so the level cannot rise unless a client can tell its user.
 */

import type { FeatureLevelChange } from "../base/cluster.ts";
import { HeadpondError, isHeadpondError } from "../base/errors.ts";
import { masterService } from "../rpc/master-service.ts";
import type { MasterCallOptions, MasterCalls } from "./master-calls.ts";

const { methods } = masterService;

/** Calls that turn a feature on. Reads and writes of files never raise the level. */
const mayRaise: ReadonlySet<object> = new Set([
  methods.mount,
  methods.changeAccess,
  methods.secretKeys,
  methods.setAlias,
  methods.setPolicy,
  methods.setHook,
  methods.inviteSite,
  methods.joinHome,
  methods.setEgressBudget,
]);

export function withFeatureLevelRaising(
  masters: MasterCalls,
  onRaised: (change: FeatureLevelChange) => void,
): MasterCalls {
  const raiseFor = async (refusal: unknown, neededBy: string, options: MasterCallOptions = {}): Promise<void> => {
    if (!isHeadpondError(refusal, "unsupported")) throw refusal;
    const level = refusal.details?.["needed"];
    if (typeof level !== "number") throw refusal;
    const request = { level, neededBy, ignoreLostWorkers: true };
    const change = await masters
      .call(methods.raiseFeatureLevel, request, { ...options, retryUnknown: true })
      .catch((cause: unknown) => {
        if (!isHeadpondError(cause, "unsupported") && !isHeadpondError(cause, "denied")) throw cause;
        // A caller who is no administrator may not raise it.
        if (cause.details?.["featureLevel"] === undefined) throw refusal;
        const [need] = refusal.message.split(": finish the upgrade");
        throw new HeadpondError("unsupported", `${need}: ${cause.message}`, { cause, details: { ...refusal.details } });
      });
    // The level may also have been raised by an attempt whose response was lost.
    onRaised(change.to > change.from ? change : { ...change, from: Number(refusal.details?.["featureLevel"]) });
  };
  return {
    call: (method, request, options) => {
      const reply = masters.call(method, request, options);
      if (!mayRaise.has(method)) return reply;
      return reply.catch(async (refusal: unknown) => {
        await raiseFor(refusal, method.name, options);
        return masters.call(method, request, options);
      });
    },
    openStream: (method, request, options) => masters.openStream(method, request, options),
    close: () => masters.close(),
  };
}

/** One sentence for users. */
export function describeRaise({ from, to, oldestRelease }: FeatureLevelChange): string {
  const older = oldestRelease === undefined ? "older releases" : `releases before ${oldestRelease}`;
  return `raised the cluster's feature level from ${from} to ${to}: ${older} can no longer run this cluster`;
}
