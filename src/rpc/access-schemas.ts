/** Wire schemas of access control: identities, grants, tokens and keys. base/auth/access.ts defines the types. */

import { type Credential, type Grant, type Identification, type Limit, rights } from "../base/auth/access.ts";
import type { Path } from "../base/path.ts";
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
  hidden: Type.Optional(Type.Unsafe<readonly Path[]>(Type.Array(PathSchema))),
});

/** A credential to identify; empty means the sender's own. Gateways forward their clients' credentials. */
export const CredentialSchema = Type.Unsafe<Credential>(
  Type.Object({
    isNobody: Type.Optional(Type.Boolean()),
    token: Type.Optional(Type.String({ maxLength: 16_384 })),
    accessKeyId: Type.Optional(CredentialIdText),
    hidesLinks: Type.Optional(Type.Boolean()),
    isAfterLookup: Type.Optional(Type.Boolean()),
  }),
);

export const IdentificationSchema = Type.Unsafe<Identification>(
  Type.Object({
    isOn: Type.Boolean(),
    caller: CallerSchema,
    grants: Grants,
    /** Increases with each change of the policy. */
    version: Count,
    /** When the credential expires, if it does. */
    expiresMs: Type.Optional(TimeMs),
    secretAccessKey: Type.Optional(Type.String()),
  }),
);

/**
 * A new token or access key, with exactly one of `hash` and `secret`. The client generates a token's secret and sends
 * only its hexadecimal SHA-256. An S3 key's secret must be sent, and is stored encrypted.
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

/** An atomic change. Removals and revocations apply first. */
export const AccessChange = Type.Object({
  isOn: Type.Optional(Type.Boolean()),
  addCredentials: Type.Optional(Type.Array(NewCredential, { maxItems: 100 })),
  removeCredentials: Type.Optional(Type.Array(CredentialIdText, { maxItems: 100 })),
  /** Each replaces the grantee's existing grant on the same path. */
  grant: Type.Optional(
    Type.Array(Type.Object({ to: NameText, right: RightSchema, path: PathText }), { maxItems: 1000 }),
  ),
  revoke: Type.Optional(Type.Array(Type.Object({ to: NameText, path: PathText }), { maxItems: 1000 })),
});

/** Later additions to `AccessChange`. Fields are positional, so on the wire these follow the fields of a mutation. */
export const AccessChangeOptions = Type.Object({
  /** Keep the tokens and keys that were created with `removeCredentials`. Needs `admin` on the root. */
  keepCreated: Type.Optional(Type.Boolean()),
});
export type AccessChange = Static<typeof AccessChange> & Static<typeof AccessChangeOptions>;

/** A listed token or key, without its secret or hash. */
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
  /** Last use at the responding master since it started. */
  usedMs: Type.Optional(TimeMs),
  /** Id of the token that created it. It is revoked with that token, and `expiresMs` is no later than that token's. */
  madeWith: Type.Optional(Type.String()),
});
export type CredentialInfo = Static<typeof CredentialInfo>;

/**
 * The policy as far as the caller may see it: its own grants and tokens, and the grants on paths that it administers.
 */
export const AccessState = Type.Object({
  isOn: Type.Boolean(),
  version: Count,
  grants: Grants,
  credentials: Type.Array(CredentialInfo),
});
export type AccessState = Static<typeof AccessState>;
