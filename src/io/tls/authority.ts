/**
 * A certificate authority for clusters that have none, issuing X.509 v3 certificates (RFC 5280). Keys are P-256, which
 * is widely supported and much cheaper than RSA in handshakes. Import
 * it lazily, because its library is larger than most commands.
 */

// The library's dependency injection needs this first.
import "reflect-metadata";
import { createPrivateKey, createPublicKey, type webcrypto, X509Certificate } from "node:crypto";
import net from "node:net";
import * as x509 from "@peculiar/x509";
import { HeadpondError } from "../../base/errors.ts";
import { dayMs } from "../../base/units.ts";
import { certificatesIn, holderOf, isIssuedBy, workerUnit } from "./certificates.ts";
import { newKeyPair } from "./key-pair.ts";

/** A certificate and its key, both PEM. */
export type Issued = { readonly certificate: string; readonly key: string };

export type IssueOptions = {
  /** Host names and IP addresses; the first is the subject. */
  readonly names: readonly string[];
  /** `master`: may also act as a worker. `worker`: only a worker. `client`: a user or program. */
  readonly use: "master" | "worker" | "client";
  readonly nowMs: number;
  readonly days: number;
};

type Signer = {
  readonly key: webcrypto.CryptoKey;
  /** Undefined when self-signing. */
  readonly certificate: x509.X509Certificate | undefined;
};

/** Certificates are backdated by this much to tolerate clock skew. */
const earlierMs = 3_600_000;

/** Creates a self-signed CA. */
export async function makeAuthority(name: string, nowMs: number, days: number): Promise<Issued> {
  const { publicKey, key } = newKeyPair();
  const extensions = [
    new x509.BasicConstraintsExtension(true, 0, true),
    new x509.KeyUsagesExtension(x509.KeyUsageFlags.keyCertSign | x509.KeyUsageFlags.cRLSign, true),
  ];
  const signer = { key: signingKey(key), certificate: undefined };
  const untilMs = nowMs + days * dayMs;
  return {
    certificate: await certify({ publicKey, subject: subjectOf(name), extensions, nowMs, untilMs, signer }),
    key,
  };
}

/** Throws `invalid` for a malformed name, or for a CA that cannot sign. */
export async function issue(authority: Issued, options: IssueOptions): Promise<Issued> {
  const { publicKey, key } = newKeyPair();
  return { certificate: await issueTo(publicKey, authority, options), key };
}

/** Like `issue`, for an existing public key (PEM). Throws `invalid` unless it is P-256. */
export async function issueTo(publicKey: string, authority: Issued, options: IssueOptions): Promise<string> {
  const { names, use, nowMs, days } = options;
  const [name] = names;
  if (name === undefined) throw new HeadpondError("invalid", "a certificate needs a name");
  const subject = subjectOf(name, use === "worker" ? workerUnit : undefined);
  const { signer, untilMs } = openAuthority(authority, nowMs);
  const { clientAuth, serverAuth } = x509.ExtendedKeyUsage;
  const extensions = [
    new x509.BasicConstraintsExtension(false, undefined, true),
    new x509.KeyUsagesExtension(x509.KeyUsageFlags.digitalSignature, true),
    new x509.ExtendedKeyUsageExtension(use === "client" ? [clientAuth] : [clientAuth, serverAuth]),
    new x509.SubjectAlternativeNameExtension(names.map(generalName)),
  ];
  const until = Math.min(nowMs + days * dayMs, untilMs);
  return certify({ publicKey, subject, extensions, nowMs, untilMs: until, signer });
}

/**
 * Reissues a master's or worker's certificate (DER) with the same key, subject, names, usages and lifetime, so renewal
 * cannot widen it. Throws `denied` for a client's certificate, an expired one or one of another CA, and `invalid` if the
 * CA cannot sign or extend it.
 */
export async function renew(der: Uint8Array, authority: Issued, nowMs: number): Promise<string> {
  const current = new X509Certificate(der);
  const { signer, untilMs: authorityUntilMs, known } = openAuthority(authority, nowMs);
  const expiresMs = current.validToDate.getTime();
  if (!holderOf(current).isNode || current.ca) {
    throw new HeadpondError("denied", "only the certificates of masters and workers are renewed");
  }
  if (expiresMs <= nowMs) throw new HeadpondError("denied", "the certificate has expired");
  // Otherwise a certificate could escape the removal of its CA.
  if (!isIssuedBy(current, known)) {
    throw new HeadpondError("denied", `the certificate is not from ${known.subject}, whose key this master has`);
  }
  if (authorityUntilMs <= expiresMs) {
    throw new HeadpondError("invalid", `the CA ${known.subject} expires on ${known.validTo}: replace it`);
  }
  const lifetimeMs = Math.max(dayMs, expiresMs - current.validFromDate.getTime() - earlierMs);
  const parsed = new x509.X509Certificate(current.toString());
  const extensions = parsed.extensions.filter(
    (each) =>
      !(each instanceof x509.SubjectKeyIdentifierExtension || each instanceof x509.AuthorityKeyIdentifierExtension),
  );
  const publicKey = current.publicKey.export({ type: "spki", format: "pem" }).toString();
  const untilMs = Math.min(nowMs + lifetimeMs, authorityUntilMs);
  return certify({ publicKey, subject: parsed.subjectName, extensions, nowMs, untilMs, signer });
}

function subjectOf(name: string, unit?: string): x509.Name {
  const units = unit === undefined ? [] : [{ OU: [{ utf8String: unit }] }];
  return new x509.Name([...units, { CN: [{ utf8String: name.slice(0, 64) }] }]);
}

async function certify(options: {
  readonly publicKey: string;
  readonly subject: x509.Name;
  readonly extensions: readonly x509.Extension[];
  readonly nowMs: number;
  readonly untilMs: number;
  readonly signer: Signer;
}): Promise<string> {
  const { subject, extensions, nowMs, untilMs, signer } = options;
  const publicKey = keyToCertify(options.publicKey);
  // The identifier that the CA states, because other CAs derive it by other methods.
  const issuerKey =
    signer.certificate?.getExtension(x509.SubjectKeyIdentifierExtension) ??
    (await x509.SubjectKeyIdentifierExtension.create(signer.certificate?.publicKey ?? publicKey));
  const certificate = await x509.X509CertificateGenerator.create({
    subject,
    issuer: signer.certificate?.subjectName ?? subject,
    notBefore: new Date(nowMs - earlierMs),
    notAfter: new Date(untilMs),
    publicKey,
    signingKey: signer.key,
    extensions: [
      ...extensions,
      await x509.SubjectKeyIdentifierExtension.create(publicKey),
      new x509.AuthorityKeyIdentifierExtension(issuerKey.keyId),
    ],
  });
  return `${certificate.toString("pem")}\n`;
}

function keyToCertify(pem: string): webcrypto.CryptoKey {
  try {
    return createPublicKey(pem).toCryptoKey({ name: "ECDSA", namedCurve: "P-256" }, true, ["verify"]);
  } catch (error) {
    throw new HeadpondError("invalid", "a certificate needs a public key of the curve P-256", { cause: error });
  }
}

/** Finds and validates the CA of `key`. During a change of CAs, `certificate` lists several. */
function openAuthority(
  { certificate, key }: Issued,
  nowMs: number,
): { readonly known: X509Certificate; readonly signer: Signer; readonly untilMs: number } {
  const listed = certificatesIn("the CA file", certificate);
  const privateKey = createPrivateKey(key);
  const known = listed
    .filter((candidate) => candidate.checkPrivateKey(privateKey))
    .toSorted((one, other) => one.validToDate.getTime() - other.validToDate.getTime())
    .at(-1);
  if (known === undefined) {
    const subjects = listed.map(({ subject }) => subject).join(" or ");
    throw new HeadpondError("invalid", `the key is not that of the authority ${subjects}`);
  }
  if (!known.ca) throw new HeadpondError("invalid", `${known.subject} is not a CA: it may not issue certificates`);
  const untilMs = known.validToDate.getTime();
  if (untilMs <= nowMs) {
    throw new HeadpondError("invalid", `the authority ${known.subject} has expired (${known.validTo}): make a new one`);
  }
  const signer = { key: signingKey(key), certificate: new x509.X509Certificate(known.toString()) };
  return { known, signer, untilMs };
}

function signingKey(pem: string): webcrypto.CryptoKey {
  const key = createPrivateKey(pem);
  const { namedCurve } = key.asymmetricKeyDetails ?? {};
  const curves: Readonly<Record<string, string>> = { prime256v1: "P-256", secp384r1: "P-384", secp521r1: "P-521" };
  const known = curves[namedCurve ?? ""];
  if (known !== undefined) return key.toCryptoKey({ name: "ECDSA", namedCurve: known }, false, ["sign"]);
  if (key.asymmetricKeyType === "rsa") {
    return key.toCryptoKey({ name: "RSASSA-PKCS1-v1_5", hash: "SHA-256" }, false, ["sign"]);
  }
  throw new HeadpondError(
    "unsupported",
    `a key of the kind ${key.asymmetricKeyType} ${namedCurve ?? ""} cannot sign here`,
  );
}

function generalName(name: string): x509.JsonGeneralName {
  if (net.isIP(name) !== 0) return { type: "ip", value: name };
  if (/^(\*\.)?[A-Za-z0-9_]([A-Za-z0-9._-]{0,251}[A-Za-z0-9])?$/.test(name)) return { type: "dns", value: name };
  throw new HeadpondError("invalid", `${JSON.stringify(name)} is not a valid host name or IP address`);
}
