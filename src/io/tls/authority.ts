/**
 * A certificate authority for clusters that have none, issuing X.509 v3 certificates (RFC 5280). Keys are P-256, which
 * is widely supported and much cheaper than RSA in handshakes. There is no revocation: replace the CA instead. Import
 * it lazily, because its library is larger than most commands.
 */

import {
  createHash,
  createPrivateKey,
  createPublicKey,
  randomBytes,
  type webcrypto,
  X509Certificate,
} from "node:crypto";
import net from "node:net";
import { BitString, fromBER, Integer, OctetString, Sequence, Set as SetOf, Utf8String } from "asn1js";
import {
  AltName,
  AttributeTypeAndValue,
  AuthorityKeyIdentifier,
  BasicConstraints,
  Certificate,
  Extension,
  ExtKeyUsage,
  GeneralName,
  RelativeDistinguishedNames,
} from "pkijs";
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

type Extensions = { readonly critical: boolean; readonly id: string; readonly value: ArrayBuffer };
type Signer = {
  readonly key: webcrypto.CryptoKey;
  /** Undefined when self-signing. */
  readonly certificate: Certificate | undefined;
};

/** Certificates are backdated by this much to tolerate clock skew. */
const earlierMs = 3_600_000;
const subjectKeyId = "2.5.29.14";
const authorityKeyId = "2.5.29.35";

/** Creates a self-signed CA. */
export async function makeAuthority(name: string, nowMs: number, days: number): Promise<Issued> {
  const { publicKey, key } = newKeyPair();
  const extensions = [
    {
      critical: true,
      id: "2.5.29.19",
      value: new BasicConstraints({ cA: true, pathLenConstraint: 0 }).toSchema().toBER(),
    },
    // Key usage: keyCertSign and cRLSign.
    {
      critical: true,
      id: "2.5.29.15",
      value: new BitString({ valueHex: Uint8Array.of(0x06).buffer, unusedBits: 1 }).toBER(),
    },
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
  const uses = ["1.3.6.1.5.5.7.3.2", ...(use === "client" ? [] : ["1.3.6.1.5.5.7.3.1"])];
  const extensions = [
    { critical: true, id: "2.5.29.19", value: new BasicConstraints({ cA: false }).toSchema().toBER() },
    // Key usage: digitalSignature.
    {
      critical: true,
      id: "2.5.29.15",
      value: new BitString({ valueHex: Uint8Array.of(0x80).buffer, unusedBits: 7 }).toBER(),
    },
    { critical: false, id: "2.5.29.37", value: new ExtKeyUsage({ keyPurposes: uses }).toSchema().toBER() },
    { critical: false, id: "2.5.29.17", value: new AltName({ altNames: names.map(generalName) }).toSchema().toBER() },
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
  // Otherwise a certificate could escape the removal of its CA, which is how it is revoked.
  if (!isIssuedBy(current, known)) {
    throw new HeadpondError("denied", `the certificate is not from ${known.subject}, whose key this master has`);
  }
  if (authorityUntilMs <= expiresMs) {
    throw new HeadpondError("invalid", `the CA ${known.subject} expires on ${known.validTo}: replace it`);
  }
  const lifetimeMs = Math.max(dayMs, expiresMs - current.validFromDate.getTime() - earlierMs);
  const parsed = Certificate.fromBER(Uint8Array.from(der).buffer);
  const extensions = (parsed.extensions ?? [])
    .filter(({ extnID }) => extnID !== subjectKeyId && extnID !== authorityKeyId)
    .map(({ critical, extnID, extnValue }) => ({ critical, id: extnID, value: extnValue.getValue() }));
  const publicKey = current.publicKey.export({ type: "spki", format: "pem" }).toString();
  const untilMs = Math.min(nowMs + lifetimeMs, authorityUntilMs);
  return certify({ publicKey, subject: parsed.subject, extensions, nowMs, untilMs, signer });
}

/** Each attribute gets its own set, because release 0.1.0 would misread a common name that shares one. */
function subjectOf(name: string, unit?: string): RelativeDistinguishedNames {
  const set = (type: string, value: string): SetOf =>
    new SetOf({ value: [new AttributeTypeAndValue({ type, value: new Utf8String({ value }) }).toSchema()] });
  const sets = [...(unit === undefined ? [] : [set("2.5.4.11", unit)]), set("2.5.4.3", name.slice(0, 64))];
  return RelativeDistinguishedNames.fromBER(new Sequence({ value: sets }).toBER());
}

async function certify(options: {
  readonly publicKey: string;
  readonly subject: RelativeDistinguishedNames;
  readonly extensions: readonly Extensions[];
  readonly nowMs: number;
  readonly untilMs: number;
  readonly signer: Signer;
}): Promise<string> {
  const { publicKey, subject, extensions, nowMs, untilMs, signer } = options;
  const certificate = new Certificate();
  certificate.version = 2;
  const serial = randomBytes(16);
  // Positive and of fixed length.
  serial[0] = ((serial[0] as number) & 0x3f) | 0x40;
  certificate.serialNumber = new Integer({ valueHex: Uint8Array.from(serial).buffer });
  certificate.subject = subject;
  certificate.issuer = signer.certificate?.subject ?? certificate.subject;
  certificate.notBefore.value = new Date(nowMs - earlierMs);
  certificate.notAfter.value = new Date(untilMs);
  await certificate.subjectPublicKeyInfo.importKey(keyToCertify(publicKey) as never);
  const identifier = identifierOf(certificate);
  const issuer = signer.certificate === undefined ? identifier : identifierOf(signer.certificate);
  certificate.extensions = [
    ...extensions,
    { critical: false, id: subjectKeyId, value: identifier.toBER() },
    {
      critical: false,
      id: authorityKeyId,
      value: new AuthorityKeyIdentifier({ keyIdentifier: issuer }).toSchema().toBER(),
    },
  ].map(({ critical, id, value }) => new Extension({ critical, extnID: id, extnValue: value }));
  await certificate.sign(signer.key as never, "SHA-256");
  return new X509Certificate(Buffer.from(certificate.toSchema(true).toBER())).toString();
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
  const signer = { key: signingKey(key), certificate: Certificate.fromBER(Uint8Array.from(known.raw).buffer) };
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

/** The identifier that the certificate states, because other CAs use other methods. Else RFC 5280, 4.2.1.2, method 1. */
function identifierOf(certificate: Certificate): OctetString {
  const stated = certificate.extensions?.find(({ extnID }) => extnID === subjectKeyId);
  if (stated !== undefined) return fromBER(stated.extnValue.getValue()).result as OctetString;
  const bits = certificate.subjectPublicKeyInfo.subjectPublicKey.valueBlock.valueHexView;
  return new OctetString({ valueHex: Uint8Array.from(createHash("sha1").update(bits).digest()).buffer });
}

function generalName(name: string): GeneralName {
  if (net.isIP(name) !== 0)
    return new GeneralName({ type: 7, value: new OctetString({ valueHex: addressBytes(name).buffer }) });
  if (/^(\*\.)?[A-Za-z0-9_]([A-Za-z0-9._-]{0,251}[A-Za-z0-9])?$/.test(name))
    return new GeneralName({ type: 2, value: name });
  throw new HeadpondError("invalid", `${JSON.stringify(name)} is not a valid host name or IP address`);
}

function addressBytes(address: string): Uint8Array<ArrayBuffer> {
  if (net.isIPv4(address)) return Uint8Array.from(address.split(".").map(Number));
  // The URL form has no dotted part and at most one `::`.
  const [head = "", tail = ""] = new URL(`http://[${address}]/`).hostname.slice(1, -1).split("::");
  const groups = (text: string): number[] =>
    text === "" ? [] : text.split(":").map((group) => Number.parseInt(group, 16));
  const first = groups(head);
  const last = groups(tail);
  const all = [...first, ...Array<number>(8 - first.length - last.length).fill(0), ...last];
  return Uint8Array.from(all.flatMap((group) => [group >> 8, group & 0xff]));
}
