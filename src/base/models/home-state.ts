/**
 * The state that a home cluster wants at a site: its policies, and the versions and aliases of its models. It is a set
 * of entries, divided into buckets, so that only the buckets that differ cross the link (docs/formats/site-state.md).
 */

import { Count, PathSchema, type Static, Type } from "../schema.ts";
import { Alias, Contents, ModelVersion } from "./aliases.ts";
import { StoredPolicy } from "./policies.ts";
import { Rejection, VerdictTeams } from "./rollouts.ts";

export const homeStateLimits = {
  buckets: 256,
  /** A reply takes no further bucket beyond this many entries. */
  entriesPerReply: 1000,
  entriesMax: 100_000,
  /** Switches per alias that a site learns. */
  historyMax: 10,
} as const;

/** The format of the entries that a site asks for. Every supported home sends this one. */
export const homeStateFormat = 7;

const Commit = Type.String({ maxLength: 64 });
const Tag = Type.String({ maxLength: 40 });

const HomeVersion = Type.Object({
  path: PathSchema,
  commit: Commit,
  /** The digest of the files as a site lists them. It differs from `commit` if that is a Hub's. */
  listing: Commit,
  /** Since format 6, like the following. */
  contents: Contents,
  /** Its version directory has other contents now, and home serves these from its caches. */
  isOverwritten: Type.Optional(Type.Boolean()),
});
export type HomeVersion = Static<typeof HomeVersion>;

const HomeModel = Type.Object({
  path: PathSchema,
  /** The versions that policies retain, that aliases point to, or that `main` means. */
  versions: Type.Array(HomeVersion),
  /** The policies that apply to the model at this site, each with the version that it rolls out. */
  policies: Type.Array(Type.Object({ name: Type.String(), path: PathSchema, commit: Commit })),
  aliases: Type.Array(Alias),
  /** The name of the version directory that `main` means. */
  main: Type.Optional(Type.String()),
  /** The path is a mount of one Hub repository, whose commits only home knows. */
  isFromHub: Type.Optional(Type.Boolean()),
  /** `main`, if a policy drives it. Since format 2, like the following. */
  mainAlias: Type.Optional(Alias),
  rejected: Type.Optional(Type.Array(Rejection)),
  /** Present while a restore holds names at home: those that no operator or upload has confirmed. */
  held: Type.Optional(Type.Array(Type.String())),
  /** Changes when home is restored. */
  epoch: Type.Optional(Tag),
  /** The names that an operator has paused at home. Since format 3. */
  paused: Type.Optional(Type.Array(Type.String())),
  /** Its store keeps earlier commits, so a site can list and load them. Since format 4. */
  keepsCommits: Type.Optional(Type.Boolean()),
  /** Its versions are a registry's tags, so listing one can make home download it. Since format 4. */
  hasTags: Type.Optional(Type.Boolean()),
  /** The versions that an automatic abort would return to. Since format 6. */
  good: Type.Optional(Type.Array(ModelVersion)),
  /** For each policy that names teams: the name that it drives, and those teams. Since format 7. */
  verdictTeams: Type.Optional(Type.Array(Type.Object({ alias: Type.String(), teams: VerdictTeams }))),
  /** The versions whose engines get the whole deadline, because they are being tried again. */
  retried: Type.Optional(Type.Array(ModelVersion)),
});
export type HomeModel = Static<typeof HomeModel>;

/** Has one of the optional fields. */
export const HomeEntry = Type.Object({
  key: Type.String(),
  /** Changes with the content. */
  tag: Tag,
  /** The paths that the site was invited to. */
  paths: Type.Optional(Type.Array(PathSchema)),
  policy: Type.Optional(StoredPolicy),
  model: Type.Optional(HomeModel),
  /** Written by a site that is cut off: the wall time of home's last reply. */
  repliedMs: Type.Optional(Count),
  /** The team whose quota `policy` counts against. Since format 2. */
  team: Type.Optional(Type.String()),
});
export type HomeEntry = Static<typeof HomeEntry>;

/** One digest per bucket; empty for an empty bucket. */
export const BucketTags = Type.Array(Tag, { minItems: homeStateLimits.buckets, maxItems: homeStateLimits.buckets });

export const HomeBucket = Type.Object({ index: Count, entries: Type.Array(HomeEntry) });
export type HomeBucket = Static<typeof HomeBucket>;
