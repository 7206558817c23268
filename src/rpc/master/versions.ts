/** Methods for model versions: aliases and rollout policies. */

import { Alias } from "../../base/models/aliases.ts";
import {
  firstPolicyFields,
  laterPolicyFields,
  Policy,
  PolicyPlan,
  PolicyStatus,
  StoredPolicy,
  VersionStatus,
} from "../../base/models/policies.ts";
import { Count, Type } from "../../base/schema.ts";
import { unary } from "../method.ts";
import { Empty, PathText } from "./fields.ts";

export const versionMethods = {
  /** Aliases at or below `path`, and those of the model at `path`. */
  aliases: unary(
    "aliases",
    Type.Object({
      path: Type.Optional(PathText),
      /** Maximum history entries per alias, keeping the newest. Absent: all. */
      historyMax: Type.Optional(Count),
    }),
    Type.Object({ aliases: Type.Array(Alias) }),
  ),
  /** Atomically points an alias (`/models/acme/chat@prod`) at a version. Idempotent. */
  setAlias: unary(
    "setAlias",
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
      /** Fail with `corrupt` if a policy would refuse the version's files. Masters of 0.4.0 and earlier ignore it. */
      check: Type.Optional(Type.Boolean()),
    }),
    Alias,
  ),
  removeAlias: unary("removeAlias", Type.Object({ path: PathText }), Empty),
  /** Versions of the models at or below `path` that policies or aliases manage. */
  versions: unary(
    "versions",
    Type.Object({ path: Type.Optional(PathText) }),
    Type.Object({ versions: Type.Array(VersionStatus) }),
  ),
  policies: unary("policies", Empty, Type.Object({ policies: Type.Array(PolicyStatus) })),
  /** Idempotent. Throws `invalid`, or `already-exists` if another policy has the pattern. */
  setPolicy: unary(
    "setPolicy",
    Type.Object({
      name: StoredPolicy.properties.name,
      ...firstPolicyFields,
      ifVersion: Type.Optional(Count),
      ...laterPolicyFields,
    }),
    StoredPolicy,
  ),
  /** Cancels the policy's running loads. Cached data stays. */
  removePolicy: unary("removePolicy", Type.Object({ name: StoredPolicy.properties.name }), Empty),
  /** Dry run of the current policies, optionally with one added or removed. */
  planPolicies: unary(
    "planPolicies",
    Type.Object({
      policy: Type.Optional(Type.Object({ name: StoredPolicy.properties.name, ...Policy.properties })),
      without: Type.Optional(Type.String({ maxLength: 64 })),
    }),
    PolicyPlan,
  ),
};
