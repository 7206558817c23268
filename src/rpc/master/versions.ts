/** Methods for model versions: aliases and rollout policies. */

import { Alias, ModelVersion } from "../../base/models/aliases.ts";
import {
  firstPolicyFields,
  laterPolicyFields,
  Policy,
  PolicyPlan,
  PolicyStatus,
  StoredPolicy,
  VersionStatus,
} from "../../base/models/policies.ts";
import { OldVersion, pruneLimits } from "../../base/models/pruning.ts";
import { RolloutAction, RolloutStatus } from "../../base/models/rollouts.ts";
import { Count, Type } from "../../base/schema.ts";
import { unary } from "../method.ts";
import { Empty, PathText } from "./fields.ts";

const VersionName = Type.String({ maxLength: 255 });

export const versionMethods = {
  /** Aliases at or below `path`, and those of the model at `path`. */
  aliases: unary(
    "Aliases and their history.",
    Type.Object({
      path: Type.Optional(PathText),
      /** Maximum history entries per alias, keeping the newest. Absent: all. */
      historyMax: Type.Optional(Count),
      /** The reply may leave out the aliases. */
      onlyRejected: Type.Optional(Type.Boolean()),
    }),
    /** `rejected`, without `path`: the versions that were rolled back, with a commit if overwritten in place. */
    Type.Object({ aliases: Type.Array(Alias), rejected: Type.Optional(Type.Array(ModelVersion)) }),
  ),
  /** Atomically points an alias (`/models/acme/chat@prod`) at a version. Idempotent. */
  setAlias: unary(
    "Atomically points an alias at a version.",
    Type.Object({
      path: PathText,
      /** A directory with a model, or another alias. */
      target: PathText,
      /** An earlier commit of `target` (at least 7 digits). Absent: its current content. */
      commit: Type.Optional(Type.String({ maxLength: 64 })),
      /** Switch only if the alias has this version; 0 requires that it does not exist. */
      ifVersion: Type.Optional(Count),
      /** Wait until the new version is READY wherever the current one is. */
      whenReady: Type.Optional(Type.Boolean()),
      /**
       * By default an unfinished version fails with `corrupt`. `true` also requires
       * weights, and reads a published version again. `false` skips the check.
       */
      check: Type.Optional(Type.Boolean()),
      /** Reject what the alias has served since `target`. Default: if a policy drives it, and it moves back. */
      rollback: Type.Optional(Type.Boolean()),
    }),
    Alias,
  ),
  /** The status of the name `path`, or of all names of the models at or below it. */
  rollouts: unary(
    "What each name of a model serves and loads, here and at every site.",
    Type.Object({
      path: Type.Optional(PathText),
      /** Only those that are not complete, or whose rejected versions are in use. */
      isUnsettled: Type.Optional(Type.Boolean()),
    }),
    /** `isRestored`: a restore holds names. */
    Type.Object({ rollouts: Type.Array(RolloutStatus), isRestored: Type.Optional(Type.Boolean()) }),
  ),
  changeRollout: unary(
    "Promotes, pauses, resumes, aborts or retries the rollout of a name.",
    Type.Object({
      /** A name. To resume after a restore, also a model or a directory. */
      path: PathText,
      action: RolloutAction,
      /** Fail with `version-mismatch` unless this version (its name, path or commit) and this wave are running. `retry`: the rejected version. */
      version: Type.Optional(PathText),
      wave: Type.Optional(Count),
      /** For `promote`: skip all remaining waves. */
      full: Type.Optional(Type.Boolean()),
    }),
    Empty,
  ),
  removeAlias: unary("Removes an alias.", Type.Object({ path: PathText }), Empty),
  /** Versions of the models at or below `path` that policies or aliases manage. */
  versions: unary(
    "The model versions that policies or aliases manage.",
    Type.Object({
      path: Type.Optional(PathText),
      /** The `next` of the previous page. */
      after: Type.Optional(PathText),
      /** How many versions to list besides the new, kept and aliased ones. Default and maximum: 1,000. */
      olderMax: Type.Optional(Count),
    }),
    Type.Object({
      versions: Type.Array(VersionStatus),
      /** Present if older versions follow: the `after` of the next page. */
      next: Type.Optional(PathText),
    }),
  ),
  /** A page of the versions of one model that are beyond both a count and an age, oldest first. Changes nothing. */
  planPrune: unary(
    "A page of the old versions of a model, and what still needs them.",
    Type.Object({
      path: PathText,
      /** How many of the newest complete versions stay. Default: 1. */
      keep: Type.Optional(Type.Integer({ minimum: 1 })),
      olderThanMs: Type.Optional(Count),
      /** The `next` of the previous page. */
      after: Type.Optional(VersionName),
    }),
    Type.Object({ versions: Type.Array(OldVersion), next: Type.Optional(VersionName) }),
  ),
  /** Deletes these version directories of a model from its store, except those that are needed. Idempotent. */
  pruneVersions: unary(
    "Deletes versions of a model from its store, except those that are needed.",
    Type.Object({ path: PathText, versions: Type.Array(VersionName, { maxItems: pruneLimits.deletedMax }) }),
    Type.Object({ versions: Type.Array(OldVersion) }),
  ),
  policies: unary(
    "The policies, and how many models each matches.",
    Type.Object({ name: Type.Optional(Type.String({ maxLength: 256 })) }),
    Type.Object({ policies: Type.Array(PolicyStatus) }),
  ),
  /** Idempotent. Throws `invalid`, or `already-exists` if another policy has the pattern. */
  setPolicy: unary(
    "Creates or replaces a policy.",
    Type.Object({
      name: StoredPolicy.properties.name,
      ...firstPolicyFields,
      ifVersion: Type.Optional(Count),
      ...laterPolicyFields,
    }),
    StoredPolicy,
  ),
  /** Cancels the policy's running loads. Cached data stays. */
  removePolicy: unary(
    "Removes a policy. Its models stay cached.",
    Type.Object({ name: StoredPolicy.properties.name }),
    Empty,
  ),
  planPolicies: unary(
    "What the policies would do now, optionally with one added or removed.",
    Type.Object({
      policy: Type.Optional(Type.Object({ name: StoredPolicy.properties.name, ...Policy.properties })),
      without: Type.Optional(Type.String({ maxLength: 64 })),
      /** Plans only for the models that `policy` matches or has matched. */
      onlyItsModels: Type.Optional(Type.Boolean()),
    }),
    PolicyPlan,
  ),
};
