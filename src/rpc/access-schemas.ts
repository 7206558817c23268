/** What masters are asked and answer about who may do what: identities, grants, tokens and keys (base/auth/access.ts has the words). */

import { type Credential, type Grant, type Identification, type Limit, rights } from "../base/auth/access.ts";
import { Count, oneOf, PathSchema, type Static, TimeMs, Type } from "../base/schema.ts";

const RightSchema = oneOf(...rights);
const NameText = Type.String({ minLength: 1, maxLength: 255 });
const CredentialIdText = Type.String({ minLength: 1, maxLength: 63 });
const PathText = Type.String({ minLength: 1, maxLength: 4096 });

const Grants = Type.Unsafe<readonly Grant[]>(
  Type.Array(Type.Object({ to: NameText, right: RightSchema, path: PathSchema })),
);
const Limits = Type.Unsafe<readonly Limit[]>(Type.Array(Type.Object({ right: RightSchema, path: PathSchema })));
const Names = Type.Unsafe<readonly string[]>(Type.Array(Type.String()));

const CallerSchema = Type.Object({
  name: Type.String(),
  groups: Names,
  isPart: Type.Boolean(),
  within: Type.Optional(Limits),
});

/**
 * Who somebody is. An empty one: the one who asks. Doors, which are parts of the cluster, ask for others: by what their own caller showed them.
 */
export const CredentialSchema = Type.Unsafe<Credential>(
  Type.Object({
    isNobody: Type.Optional(Type.Boolean()),
    token: Type.Optional(Type.String({ maxLength: 16_384 })),
    accessKeyId: Type.Optional(CredentialIdText),
  }),
);

export const IdentificationSchema = Type.Unsafe<Identification>(
  Type.Object({
    isOn: Type.Boolean(),
    caller: CallerSchema,
    grants: Grants,
    /** Grows with each change of the policy. */
    version: Count,
    /** When the credential expires, if it does. */
    expiresMs: Type.Optional(TimeMs),
    secretAccessKey: Type.Optional(Type.String()),
  }),
);

/**
 * A token or key, as whoever makes it sends it. The secret of a token stays with its maker, who draws it: masters are told its SHA-256 (hexadecimal). The secret of
 * a key that signs (S3) has to be told, and is kept sealed. One of the two.
 */
const NewCredential = Type.Object({
  id: CredentialIdText,
  name: NameText,
  groups: Type.Optional(Type.Array(NameText, { maxItems: 100 })),
  hash: Type.Optional(Type.String({ pattern: "^[0-9a-f]{64}$" })),
  secret: Type.Optional(Type.String({ minLength: 16, maxLength: 256 })),
  expiresMs: Type.Optional(TimeMs),
  within: Type.Optional(Type.Array(Type.Object({ right: RightSchema, path: PathText }), { maxItems: 100 })),
  /** For masters and workers of a cluster without certificates. */
  isPart: Type.Optional(Type.Boolean()),
});
export type NewCredential = Static<typeof NewCredential>;

/** All of it happens, or nothing: what is taken back goes first. */
export const AccessChange = Type.Object({
  isOn: Type.Optional(Type.Boolean()),
  addCredentials: Type.Optional(Type.Array(NewCredential, { maxItems: 100 })),
  removeCredentials: Type.Optional(Type.Array(CredentialIdText, { maxItems: 100 })),
  /** In the place of what the same one had on the same path. */
  grant: Type.Optional(
    Type.Array(Type.Object({ to: NameText, right: RightSchema, path: PathText }), { maxItems: 1000 }),
  ),
  revoke: Type.Optional(Type.Array(Type.Object({ to: NameText, path: PathText }), { maxItems: 1000 })),
});
export type AccessChange = Static<typeof AccessChange>;

/** A token or key as it is listed: nothing that could be used. */
export const CredentialInfo = Type.Object({
  id: Type.String(),
  kind: oneOf("token", "key"),
  name: Type.String(),
  groups: Names,
  isPart: Type.Boolean(),
  within: Type.Optional(Limits),
  expiresMs: Type.Optional(TimeMs),
  madeMs: TimeMs,
  madeBy: Type.String(),
  /** At the master that answers, since it started. */
  usedMs: Type.Optional(TimeMs),
});
export type CredentialInfo = Static<typeof CredentialInfo>;

/** As far as whoever asks may see it: grants where he may change them and his own, his own tokens; an administrator sees all. */
export const AccessState = Type.Object({
  isOn: Type.Boolean(),
  version: Count,
  grants: Grants,
  credentials: Type.Array(CredentialInfo),
});
export type AccessState = Static<typeof AccessState>;
