/** Wire types for revoked certificates. */

import { type Static, TimeMs, Type } from "../base/schema.ts";

/** A `RevokedCertificate` (io/tls/revoked-certificates.ts). */
export const RevokedCertificateSchema = Type.Object({
  name: Type.String(),
  key: Type.Optional(Type.String()),
  timeMs: TimeMs,
  expiresMs: Type.Optional(TimeMs),
});

/** The outcome of a revocation. `kept` says why a certificate of the worker stays valid. */
export const Revocations = Type.Object({
  revoked: Type.Array(RevokedCertificateSchema),
  kept: Type.Optional(Type.String()),
});
export type Revocations = Static<typeof Revocations>;

/** Exactly one of: a worker's id, host or certificate name; a client's name; a certificate in PEM. */
export const RevocationTarget = Type.Object({
  worker: Type.Optional(Type.String({ minLength: 1, maxLength: 300 })),
  client: Type.Optional(Type.String({ minLength: 1, maxLength: 300 })),
  certificate: Type.Optional(Type.String({ minLength: 1, maxLength: 65_536 })),
});
export type RevocationTarget = Static<typeof RevocationTarget>;
