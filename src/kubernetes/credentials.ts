/**
 * Keeps a cluster's credentials in Secrets: generates those that are missing, and renews certificates. Idempotent, so
 * the Helm chart runs it at each installation and daily, and its templates contain nothing random.
 */

import { type Issued, type IssueOptions, issue, makeAuthority } from "../io/tls/authority.ts";
import { certificatesIn, holderOf, isIssuedBy } from "../io/tls/certificates.ts";

export type Entries = Readonly<Record<string, string>>;

/** Secrets or ConfigMaps, by name. */
export type ObjectStore = {
  read(name: string): Promise<Entries | undefined>;
  /** Throws `already-exists` if the object has been created or changed since `read`. */
  write(name: string, entries: Entries): Promise<void>;
};

export type WantedCertificate = Pick<IssueOptions, "names" | "use"> & { readonly secret: string };

export type WantedCredentials = {
  /** Secrets whose content is generated once and never changed. */
  readonly generated: Readonly<Record<string, () => Entries>>;
  /** Names the CA's Secret, and the ConfigMap that publishes its certificate. */
  readonly authority: string;
  /** Without any, no CA is created. */
  readonly certificates: readonly WantedCertificate[];
  readonly days: number;
};

export type Outcome = { readonly name: string; readonly action: "created" | "renewed" | "kept" };

type Parts = { readonly secrets: ObjectStore; readonly configMaps: ObjectStore; readonly nowMs: number };

const authorityDays = 3650;
/** A certificate is renewed after this share of its lifetime. */
const renewalShare = 2 / 3;

export async function ensureCredentials(wanted: WantedCredentials, parts: Parts): Promise<Outcome[]> {
  const { secrets, configMaps, nowMs } = parts;
  const outcomes: Outcome[] = [];
  const ensure = async (
    name: string,
    make: () => Entries | Promise<Entries>,
    isCurrent: (present: Entries) => boolean = () => true,
  ): Promise<Entries> => {
    const present = await secrets.read(name);
    const entries = present !== undefined && isCurrent(present) ? present : await make();
    if (entries !== present) await secrets.write(name, entries);
    outcomes.push({ name, action: entries === present ? "kept" : present === undefined ? "created" : "renewed" });
    return entries;
  };
  for (const [name, generate] of Object.entries(wanted.generated)) await ensure(name, generate);
  if (wanted.certificates.length === 0) return outcomes;

  const stored = await ensure(wanted.authority, async () =>
    entriesOf(await makeAuthority(wanted.authority, nowMs, authorityDays)),
  );
  const authority = { certificate: stored["tls.crt"] ?? "", key: stored["tls.key"] ?? "" };
  const trusted = { "ca.crt": authority.certificate };
  for (const { secret, names, use } of wanted.certificates) {
    await ensure(
      secret,
      async () => ({ ...trusted, ...entriesOf(await issue(authority, { names, use, nowMs, days: wanted.days })) }),
      (present) => isCurrent(present, { names, use }, authority, nowMs),
    );
  }
  const published = await configMaps.read(wanted.authority);
  if (published?.["ca.crt"] !== authority.certificate) await configMaps.write(wanted.authority, trusted);
  return outcomes;
}

function entriesOf({ certificate, key }: Issued): Entries {
  return { "tls.crt": certificate, "tls.key": key };
}

function isCurrent(
  present: Entries,
  { names, use }: Pick<IssueOptions, "names" | "use">,
  authority: Issued,
  nowMs: number,
): boolean {
  if (present["ca.crt"] !== authority.certificate || !present["tls.key"]) return false;
  try {
    const [certificate] = certificatesIn("tls.crt", present["tls.crt"] ?? "");
    if (certificate === undefined) return false;
    const fromMs = certificate.validFromDate.getTime();
    const untilMs = certificate.validToDate.getTime();
    const listed = certificate.subjectAltName?.split(", ") ?? [];
    const [signer] = certificatesIn("the CA", authority.certificate);
    return (
      nowMs < fromMs + (untilMs - fromMs) * renewalShare &&
      signer !== undefined &&
      isIssuedBy(certificate, signer) &&
      (holderOf(certificate).limitedTo ?? "master") === use &&
      listed.length === names.length &&
      names.every((name) => listed.includes(`DNS:${name}`) || listed.includes(`IP Address:${name}`))
    );
  } catch {
    // A damaged certificate is replaced like an expired one.
    return false;
  }
}
