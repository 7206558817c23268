/**
 * Schemas for policies, which load, retain and free the models that match a pattern. If several patterns match a model,
 * only the most specific applies (path-pattern.ts). Ties go to the policy whose name sorts first. Policies with an
 * `owner` do not compete: each applies in addition to all others.
 */

import type { Static } from "typebox";
import { Count, oneOf, PathSchema, TimeMs, Type, WorkerIdSchema } from "../schema.ts";
import { rolloutLimits, VerdictTeams, Wave } from "./rollouts.ts";
import { FileSelection } from "./selection-schema.ts";

export const policyNamePattern = "^[A-Za-z0-9][A-Za-z0-9._-]{0,62}$";
/** Grace period in which a client that has started reading a version can still read its other files. */
export const freeAfterMsDefault = 600_000;
/** Maximum retained versions per model. */
export const keepMax = 100;

/** Messages are positional, so fields that were added later come last in each (`laterPolicyFields`). */
export const firstPolicyFields = {
  /** Absolute patterns (path-pattern.ts). */
  match: Type.Array(Type.String({ minLength: 1, maxLength: 4096, pattern: "^/" }), { minItems: 1, maxItems: 100 }),
  /** Placement of each newly published version (placement.ts). If absent, nothing is loaded. */
  to: Type.Optional(Type.String({ minLength: 1, maxLength: 1024 })),
  /** The number of most recent READY versions to retain and protect from eviction. Default: 1. */
  keep: Type.Optional(Type.Integer({ minimum: 1, maximum: keepMax })),
  /** If false, loaded versions can be evicted and are not reloaded. */
  pin: Type.Optional(Type.Boolean()),
  /**
   * Delay before a replaced version is freed, once the newest is READY and no alias points to the old one. If absent,
   * the old version stays until it is evicted.
   */
  freeAfterMs: Type.Optional(Count),
  /** Free the previous version first if both do not fit. */
  makeRoom: Type.Optional(Type.Boolean()),
  /** Free a version this long after it was published. */
  ttlMs: Type.Optional(Count),
  /** Load priority, from 0 (lowest) to 9. */
  priority: Type.Optional(Type.Integer({ minimum: 0, maximum: 9 })),
  /** An alias of each model that switches to the newest version once that is READY on all targets. */
  alias: Type.Optional(Type.String({ maxLength: 63 })),
  /** A version counts as published only when it contains a file of this name. */
  marker: Type.Optional(Type.String({ minLength: 1, maxLength: 255 })),
};
export const laterPolicyFields = {
  /** The files of each version to load and retain. Default: all. */
  selection: Type.Optional(FileSelection),
  /**
   * The team or tool that the policy belongs to. Such a policy applies in addition to all others that match a model: a
   * version is loaded onto the targets of each, and retained while any of them retains it. It cannot have a `marker`.
   */
  owner: Type.Optional(Type.String({ minLength: 1, maxLength: 512, pattern: "^[!-~]+$" })),
  /** The sites that the policy drives. Absent: all. */
  sites: Type.Optional(Type.Array(Type.String({ minLength: 1, maxLength: 63 }), { maxItems: 100 })),
  /** Placement at each site. Default: `to`. */
  siteTo: Type.Optional(Type.String({ minLength: 1, maxLength: 1024 })),
  /** The alias also waits until the sites are READY, except for those that have been silent for this long. */
  waitForSitesMs: Type.Optional(Count),
  /** Sites whose alias switches before that of this cluster and the other sites, in order. */
  waves: Type.Optional(Type.Array(Wave, { minItems: 1, maxItems: rolloutLimits.wavesMax })),
  /** Reject a version on which most engines fail. */
  autoAbort: Type.Optional(Type.Boolean()),
  /** For how long engines must run a version until `autoAbort` is disarmed. */
  abortWindowMs: Type.Optional(Count),
  /** The teams whose pods and engines count for verdicts and gates. Absent or empty: all. With `ifVersion`, absent keeps them. */
  verdictTeams: Type.Optional(VerdictTeams),
};

/** The owner of the policies that a site has from its home. */
export const homeOwner = "headpond:home";
export const abortWindowMsDefault = 1_800_000;
export const waitForSitesMsDefault = 300_000;
/** A connected site reports every five seconds, and must not count as silent in between. */
export const waitForSitesMsMin = 15_000;

export function drivesSite({ sites }: Pick<Policy, "sites">, site: string): boolean {
  return sites?.includes(site) ?? true;
}

export const Policy = Type.Object({ ...firstPolicyFields, ...laterPolicyFields });
export type Policy = Static<typeof Policy>;

const firstStoredFields = {
  name: Type.String({ pattern: policyNamePattern }),
  ...firstPolicyFields,
  /** Incremented by every change. */
  version: Count,
  changedMs: TimeMs,
  changedBy: Type.String(),
};

/** The team of the caller that set the policy, whose quota applies. Stored, but not sent. */
export type PolicyTeam = { readonly team?: string };

export const StoredPolicy = Type.Object({ ...firstStoredFields, ...laterPolicyFields });
export type StoredPolicy = Static<typeof StoredPolicy>;

/** The controller is an administrator, and names each `CachedModel` as the owner of its policy. */
export function teamOfPolicy({ team, owner = "" }: StoredPolicy & PolicyTeam): string | undefined {
  return team ?? /^cachedmodel\/([a-z0-9-]+)\//.exec(owner)?.[1];
}

export const PolicyStatus = Type.Object({
  ...firstStoredFields,
  /** Number of models that the policy governs. */
  models: Count,
  /** For example, equally specific policies and loads that do not fit. */
  problems: Type.Array(Type.String()),
  ...laterPolicyFields,
});
export type PolicyStatus = Static<typeof PolicyStatus>;

/**
 * `waiting`: incomplete, still changing, or without a place in the order; `loading`: being loaded onto its targets; `ready`: on all targets; `kept`:
 * an older version that is retained; `replaced`: an older version that is not.
 */
export const VersionState = oneOf("waiting", "loading", "ready", "kept", "replaced");
export type VersionState = Static<typeof VersionState>;

/** How far a version has come. `checking`: it looks complete, and its contents are being read. */
export const VersionStage = oneOf("uploading", "checking", "published", "ready", "rejected", "ignored");
export type VersionStage = Static<typeof VersionStage>;

/** A version at one site that its policy drives. If the site is `silent`, the figures are those of its last report. */
export const SiteRollout = Type.Object({
  site: Type.String(),
  state: oneOf("ready", "loading", "blocked", "absent", "silent"),
  readyWorkers: Count,
  wantedWorkers: Count,
  /** The aliases that point to the version there. */
  aliases: Type.Array(Type.String()),
  /** The age of the site's report. */
  ageMs: Count,
  /** Whether the policy waits for this site. */
  isAwaited: Type.Boolean(),
  reason: Type.Optional(Type.String()),
  /** While the site loads it. */
  bytesDone: Type.Optional(Count),
  bytesTotal: Type.Optional(Count),
  /** Why it is `blocked`, as in `VersionStatus`. */
  cause: Type.Optional(Type.String()),
});
export type SiteRollout = Static<typeof SiteRollout>;

/** One version of a model, as one policy or an alias sees it. */
export const VersionStatus = Type.Object({
  /** The path common to all versions of the model. */
  model: PathSchema,
  path: PathSchema,
  commit: Type.String(),
  bytes: Count,
  state: VersionState,
  /** False if the version was overwritten and exists only in caches. */
  isInStore: Type.Boolean(),
  publishedMs: Type.Optional(TimeMs),
  readyMs: Type.Optional(TimeMs),
  /** Workers with a complete copy. */
  readyOn: Type.Array(WorkerIdSchema),
  aliases: Type.Array(Type.String()),
  policy: Type.Optional(Type.String()),
  /** An explanation of the state, if one is needed. */
  reason: Type.Optional(Type.String()),
  /** The alias that would point to this version but for `reason`. */
  blocks: Type.Optional(Type.String()),
  /** The kind of `reason`, if it holds up a rollout, e.g. `room` or `load`. `progress` resolves by itself. */
  cause: Type.Optional(Type.String()),
  /** The alias that its policy moves. */
  policyAlias: Type.Optional(Type.String()),
  /** For a version that its policy rolls out or retains. */
  sites: Type.Optional(Type.Array(SiteRollout)),
  /** It was rolled back. */
  isRejected: Type.Optional(Type.Boolean()),
  stage: Type.Optional(VersionStage),
  /** Its policy's alias leads to it, and the rollout still waits for workloads or for sites. `reason` says which. */
  isFinishing: Type.Optional(Type.Boolean()),
});
export type VersionStatus = Static<typeof VersionStatus>;

/** A policy's next action for one version. */
export const PlannedStep = Type.Object({
  kind: oneOf("load", "free", "hold", "wait"),
  model: PathSchema,
  path: PathSchema,
  commit: Type.String(),
  policy: Type.String(),
  /** The workers that would load, free or retain the version. */
  workers: Type.Array(WorkerIdSchema),
  /** For `load`, the total bytes to transfer; otherwise the total bytes cached. */
  bytes: Count,
  /** For `load`: bytes to read from the under store. */
  originBytes: Type.Optional(Count),
  /** For `load`: the transfer cost, if prices are known. */
  dollars: Type.Optional(Type.Number()),
  reason: Type.Optional(Type.String()),
  /** For a `load` at a site. `bytes` is then what crosses its link, before compression. */
  site: Type.Optional(Type.String()),
});
export type PlannedStep = Static<typeof PlannedStep>;

export const PolicyPlan = Type.Object({
  steps: Type.Array(PlannedStep),
  /** Number of models that each policy governs. */
  models: Type.Record(Type.String(), Count),
  loadBytes: Count,
  freeBytes: Count,
  dollars: Type.Optional(Type.Number()),
  /** Loads that do not fit, conflicting policies, and patterns without a match. */
  problems: Type.Array(Type.String()),
  /** For each of `problems`: `policy` with its name, `no-space` with a path, or `steps-cut`. */
  problemCodes: Type.Optional(
    Type.Array(
      Type.Object({ code: Type.String(), policy: Type.Optional(Type.String()), path: Type.Optional(Type.String()) }),
    ),
  ),
  /** What the given policy removes from the one that it replaces, and the rollouts that it does not change. */
  changes: Type.Optional(Type.Array(Type.String())),
});
export type PolicyPlan = Static<typeof PolicyPlan>;
