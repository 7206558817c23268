/**
 * Keeps one policy for each `CachedModel`. The controller is an administrator, so it checks the grants of the resource's
 * service account itself, in every pass. It needs no permission to create that account's tokens.
 */

import { mayDo } from "../../base/auth/access.ts";
import { HeadpondError, ignoring, isHeadpondError, toHeadpondError } from "../../base/errors.ts";
import type { Policy, StoredPolicy } from "../../base/models/policies.ts";
import { describeSelection } from "../../base/models/selection.ts";
import type { Path } from "../../base/path.ts";
import type { AccessState, Policies } from "../../client/connect.ts";
import type { Logger } from "../../io/logger.ts";
import { type CachedModel, callerOf, ownerOf, ownerPrefix, policyNameOf, policyOf } from "./cached-model.ts";
import { refusal } from "./resolutions.ts";

/** The policy that is in effect for the current spec, or why there is none. Undefined while the model is being resolved. */
export type Applied = (Policy & { readonly to: string }) | HeadpondError | undefined;

type Inputs = {
  readonly policies: Pick<Policies, "list" | "set" | "remove">;
  readonly access: AccessState;
  readonly resolved: (resource: CachedModel) => Path | HeadpondError | undefined;
  readonly logger: Logger;
  readonly signal: AbortSignal;
};

/**
 * A resource whose spec cannot be applied keeps its previous policy, so that a typo or an outage releases nothing. A
 * policy is removed when its resource is gone, or its service account has lost the grant.
 */
export async function applyPolicies(
  resources: readonly CachedModel[],
  inputs: Inputs,
): Promise<Map<CachedModel, Applied>> {
  const { policies, access, logger, signal } = inputs;
  const stored = new Map((await policies.list({ signal })).map((policy) => [policy.name, policy]));
  const applied = new Map<CachedModel, Applied>();
  const staying = new Set<string>();
  for (const resource of resources) {
    const name = policyNameOf(resource);
    const present = stored.get(name);
    const outcome = await apply(resource, present, inputs).catch((thrown: unknown) => {
      const error = toHeadpondError(thrown);
      // The masters are in trouble, which says nothing about this resource.
      if (signal.aborted || isHeadpondError(error, "unavailable", "timeout", "not-leader")) throw error;
      return error;
    });
    applied.set(resource, outcome);
    const current = outcome instanceof HeadpondError ? present : (outcome ?? present);
    if (current !== undefined && missingRight(resource, current, access) === undefined) staying.add(name);
  }
  for (const { name, owner } of stored.values()) {
    if (owner?.startsWith(ownerPrefix) !== true || staying.has(name)) continue;
    await policies.remove(name, { signal }).catch(ignoring("not-found"));
    logger.info("removed a policy", { policy: name, owner });
  }
  return applied;
}

async function apply(resource: CachedModel, present: StoredPolicy | undefined, inputs: Inputs): Promise<Applied> {
  const { policies, access, logger, signal } = inputs;
  const path = inputs.resolved(resource);
  if (typeof path !== "string") return path;
  const name = policyNameOf(resource);
  const policy = policyOf(resource, path);
  const right = missingRight(resource, policy, access);
  if (right !== undefined) return refusal(resource, right, path);
  if (present !== undefined && present.owner !== ownerOf(resource)) {
    const message = `the policy ${name} exists and was not created for this resource: remove it, or rename the resource`;
    return new HeadpondError("already-exists", message);
  }
  if (present === undefined || textOf(present) !== textOf(policy)) {
    await policies.set(name, policy, { signal });
    logger.info("set a policy", { policy: name, path, to: policy.to });
  }
  return policy;
}

/** An alias changes what other teams' pods get, so it needs more than a load does. */
function missingRight(resource: CachedModel, { match, alias }: Policy, { isOn, grants }: AccessState) {
  const rights = alias === undefined ? (["load"] as const) : (["load", "admin"] as const);
  return rights.find((right) => isOn && !match.every((path) => mayDo(callerOf(resource), right, path as Path, grants)));
}

/** Equal for policies that have the same effect. */
function textOf(policy: Policy): string {
  const fields = [
    "match",
    "to",
    "keep",
    "pin",
    "freeAfterMs",
    "makeRoom",
    "ttlMs",
    "priority",
    "alias",
    "sites",
    "siteTo",
    "waitForSitesMs",
    "waves",
    "autoAbort",
    "abortWindowMs",
    "verdictTeams",
  ] as const;
  return JSON.stringify([...fields.map((field) => policy[field]), describeSelection(policy.selection ?? {})]);
}
