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
import { BitString, Integer, OctetString, Utf8String } from "asn1js";
import {
  AltName,
  AttributeTypeAndValue,
  AuthorityKeyIdentifier,
  BasicConstraints,
  Certificate,
  Extension,
  ExtKeyUsage,
  GeneralName,
} from "pkijs";
import { HeadpondError } from "../../base/errors.ts";
import { newKeyPair } from "./key-pair.ts";

/** A certificate and its key, both PEM. */
export type Issued = { readonly certificate: string; readonly key: string };

export type IssueOptions = {
  /** Host names and IP addresses; the first is the subject. */
  readonly names: readonly string[];
  /** `part`: a master or worker, both server and client. `client`: a user or program, which cannot act as a node. */
  readonly use: "part" | "client";
  readonly nowMs: number;
  readonly days: number;
};

type Extensions = { readonly critical: boolean; readonly id: string; readonly value: ArrayBuffer };
type Signer = {
  readonly key: webcrypto.CryptoKey;
  /** Undefined when self-signing. */
  readonly certificate: Certificate | undefined;
};

const dayMs = 86_400_000;
/** Certificates are backdated by this much to tolerate clock skew. */
const earlierMs = 3_600_000;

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
  return { certificate: await certify({ publicKey, subject: name, extensions, nowMs, untilMs, signer }), key };
}

/** Throws `invalid` for a malformed name, or for a CA that cannot sign. */
export async function issue(authority: Issued, options: IssueOptions): Promise<Issued> {
  const { publicKey, key } = newKeyPair();
  return { certificate: await issueTo(publicKey, authority, options), key };
}

/** Like `issue`, for an existing public key (PEM). Throws `invalid` unless it is P-256. */
export async function issueTo(publicKey: string, authority: Issued, options: IssueOptions): Promise<string> {
  const { names, use, nowMs, days } = options;
  const [subject] = names;
  if (subject === undefined) throw new HeadpondError("invalid", "a certificate needs a name");
  const untilMs = checkAuthority(authority, nowMs);
  const signer = { key: signingKey(authority.key), certificate: Certificate.fromBER(derOf(authority.certificate)) };
  const uses = ["1.3.6.1.5.5.7.3.2", ...(use === "part" ? ["1.3.6.1.5.5.7.3.1"] : [])];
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

async function certify(options: {
  readonly publicKey: string;
  readonly subject: string;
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
  certificate.subject.typesAndValues.push(
    new AttributeTypeAndValue({ type: "2.5.4.3", value: new Utf8String({ value: subject.slice(0, 64) }) }),
  );
  certificate.issuer = signer.certificate?.subject ?? certificate.subject;
  certificate.notBefore.value = new Date(nowMs - earlierMs);
  certificate.notAfter.value = new Date(untilMs);
  await certificate.subjectPublicKeyInfo.importKey(keyToCertify(publicKey) as never);
  const identifier = identifierOf(certificate);
  const issuer = signer.certificate === undefined ? identifier : identifierOf(signer.certificate);
  certificate.extensions = [
    ...extensions,
    { critical: false, id: "2.5.29.14", value: identifier.toBER() },
    {
      critical: false,
      id: "2.5.29.35",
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

/** Validates the CA and returns its expiry, in ms since 1970. */
function checkAuthority({ certificate, key }: Issued, nowMs: number): number {
  const known = new X509Certificate(certificate);
  if (!known.ca) throw new HeadpondError("invalid", `${known.subject} is not a CA: it may not issue certificates`);
  if (!known.checkPrivateKey(createPrivateKey(key))) {
    throw new HeadpondError("invalid", `the key is not that of the authority ${known.subject}`);
  }
  const untilMs = known.validToDate.getTime();
  if (untilMs > nowMs) return untilMs;
  throw new HeadpondError("invalid", `the authority ${known.subject} has expired (${known.validTo}): make a new one`);
}

function derOf(pem: string): ArrayBuffer {
  return Uint8Array.from(new X509Certificate(pem).raw).buffer;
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

/** RFC 5280, 4.2.1.2, method 1. */
function identifierOf(certificate: Certificate): OctetString {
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
  const [first, last] = [groups(head), groups(tail)];
  const all = [...first, ...Array<number>(8 - first.length - last.length).fill(0), ...last];
  return Uint8Array.from(all.flatMap((group) => [group >> 8, group & 0xff]));
}
