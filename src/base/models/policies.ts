/**
 * Policies: what shall become of the models that a pattern names, without a person or a script. Where several patterns match a model, the one
 * that says more about where decides alone (path-pattern.ts); of equal ones the policy whose name comes first.
 */

import type { Static } from "typebox";
import { Count, oneOf, PathSchema, TimeMs, Type, WorkerIdSchema } from "../schema.ts";

export const policyNamePattern = "^[A-Za-z0-9][A-Za-z0-9._-]{0,62}$";
/** Who has begun to read a version finds its other files for as long. */
export const freeAfterMsDefault = 600_000;
/** Versions of one model that can be held. */
export const keepMax = 100;

export const Policy = Type.Object({
  /** Absolute patterns (path-pattern.ts). */
  match: Type.Array(Type.String({ minLength: 1, maxLength: 4096, pattern: "^/" }), { minItems: 1, maxItems: 100 }),
  /** Where the newest version is brought when it is published (placement.ts). Absent: nothing is brought anywhere. */
  to: Type.Optional(Type.String({ minLength: 1, maxLength: 1024 })),
  /** So many of the last versions that were READY stay, against eviction, too. Absent: one. */
  keep: Type.Optional(Type.Integer({ minimum: 1, maximum: keepMax })),
  /** False: what has been brought may be evicted like anything else, and is not brought again. */
  pin: Type.Optional(Type.Boolean()),
  /** What is not kept any more is freed so long after the newest version was READY and no alias led there. Absent: it goes when its room is needed. */
  freeAfterMs: Type.Optional(Count),
  /** Where both do not fit, the version before is given up first. */
  makeRoom: Type.Optional(Type.Boolean()),
  /** Bytes of a version are freed so long after it was published. */
  ttlMs: Type.Optional(Count),
  /** Of its loads: 0 (least) to 9. */
  priority: Type.Optional(Type.Integer({ minimum: 0, maximum: 9 })),
  /** The name of an alias of each model that goes to its newest version when that is READY everywhere. */
  alias: Type.Optional(Type.String({ maxLength: 63 })),
  /** A version is published when a file of this name is in it. */
  marker: Type.Optional(Type.String({ minLength: 1, maxLength: 255 })),
});
export type Policy = Static<typeof Policy>;

/** As the state keeps it. */
export const StoredPolicy = Type.Object({
  name: Type.String({ pattern: policyNamePattern }),
  ...Policy.properties,
  /** Raised by every change. */
  version: Count,
  changedMs: TimeMs,
  changedBy: Type.String(),
});
export type StoredPolicy = Static<typeof StoredPolicy>;

export const PolicyStatus = Type.Object({
  ...StoredPolicy.properties,
  /** Models that it decides on. */
  models: Count,
  /** Policies that say as much about where, and something else; loads that do not fit; and the like. */
  problems: Type.Array(Type.String()),
});
export type PolicyStatus = Static<typeof PolicyStatus>;

/**
 * `waiting`: not all of it is there, or it still changes; `loading`: it is being brought to its places; `ready`: it is at all of them; `kept`: an
 * older one that stays; `replaced`: an older one that nobody holds on to.
 */
export const VersionState = oneOf("waiting", "loading", "ready", "kept", "replaced");
export type VersionState = Static<typeof VersionState>;

/** One version of a model, as far as it matters to policies and aliases. */
export const VersionStatus = Type.Object({
  /** What all versions of the model have in common. */
  model: PathSchema,
  path: PathSchema,
  commit: Type.String(),
  bytes: Count,
  state: VersionState,
  /** False: it was overwritten, and its bytes are in caches only. */
  isInStore: Type.Boolean(),
  publishedMs: Type.Optional(TimeMs),
  readyMs: Type.Optional(TimeMs),
  /** Workers that have all of it. */
  readyOn: Type.Array(WorkerIdSchema),
  aliases: Type.Array(Type.String()),
  policy: Type.Optional(Type.String()),
  /** Why it is in this state, when that is not plain. */
  reason: Type.Optional(Type.String()),
});
export type VersionStatus = Static<typeof VersionStatus>;

/** What a policy would do now with one version. */
export const PlannedStep = Type.Object({
  kind: oneOf("load", "free", "hold", "wait"),
  model: PathSchema,
  path: PathSchema,
  commit: Type.String(),
  policy: Type.String(),
  /** Those that it is brought to, freed from, or held on. */
  workers: Type.Array(WorkerIdSchema),
  /** Of a `load`: to be moved to all of them; of others: what they hold. */
  bytes: Count,
  /** Of a `load`: to be read from the under store. */
  originBytes: Type.Optional(Count),
  /** Of a `load`: what moving them costs, where prices are known. */
  dollars: Type.Optional(Type.Number()),
  reason: Type.Optional(Type.String()),
});
export type PlannedStep = Static<typeof PlannedStep>;

export const PolicyPlan = Type.Object({
  steps: Type.Array(PlannedStep),
  /** Models that each policy decides on. */
  models: Type.Record(Type.String(), Count),
  loadBytes: Count,
  freeBytes: Count,
  dollars: Type.Optional(Type.Number()),
  /** What does not fit, contradicts itself or matches nothing. */
  problems: Type.Array(Type.String()),
});
export type PolicyPlan = Static<typeof PolicyPlan>;
