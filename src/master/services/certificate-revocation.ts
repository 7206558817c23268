/**
 * Revokes certificates. Each revocation is a stored document, which every master hands to its TLS layer, and from there
 * to the workers with its heartbeat replies. It cannot be taken back, so a certificate is revoked only if no master and no
 * other worker needs it.
 */

import { defined } from "../../base/defined.ts";
import { HeadpondError, toHeadpondError } from "../../base/errors.ts";
import type { WorkerId } from "../../base/ids.ts";
import { isWorkerNamed } from "../../base/status/node-names.ts";
import type { Logger } from "../../io/logger.ts";
import { certificatesIn } from "../../io/tls/certificates.ts";
import { type RevokedCertificate, revocationId } from "../../io/tls/revoked-certificates.ts";
import type { Revocations, RevocationTarget } from "../../rpc/certificate-schemas.ts";
import { type FollowedDocumentsParts, StoredDocuments } from "../policies/stored-documents.ts";
import { type KnownCertificate, knownCertificate, type Machine, MachineCertificates } from "./machine-certificates.ts";
import { MasterCertificates, type MasterCertificatesParts } from "./master-certificates.ts";

/** Revocations whose certificates have not expired. */
const revokedMax = 20_000;

type Dependencies = FollowedDocumentsParts &
  MasterCertificatesParts & {
    /** Whether the worker's process is connected to this master. */
    readonly isAttached: (id: WorkerId) => boolean;
    readonly logger: Logger;
  };

export class CertificateRevocation {
  readonly machines: MachineCertificates;
  readonly masters: MasterCertificates;
  readonly #deps: Dependencies;
  readonly #stored: StoredDocuments<RevokedCertificate>;
  readonly #follow: () => void;
  readonly #unapplied: RevokedCertificate[] = [];

  constructor(dependencies: Dependencies) {
    this.#deps = dependencies;
    this.machines = new MachineCertificates(dependencies);
    this.masters = new MasterCertificates(dependencies);
    this.#stored = new StoredDocuments(dependencies, "revoked-certificate/", revokedMax);
    this.#follow = this.#stored.follow(
      dependencies.changedSettings,
      (_, entry) => entry && this.#unapplied.push(entry),
    );
  }

  get isOn(): boolean {
    return this.#deps.network.tls !== undefined;
  }

  /** Enforces the revocations that this master's state has. */
  refresh(): void {
    const { tls } = this.#deps.network;
    if (tls === undefined) return;
    this.#follow();
    tls.revoked.add(this.#unapplied.splice(0));
  }

  list(): Revocations {
    this.refresh();
    return { revoked: [...(this.#deps.network.tls?.revoked.all ?? [])] };
  }

  /** For a worker that is gone for good. Idempotent, except for its result. */
  async forget(id: WorkerId, keepsCertificate: boolean): Promise<{ wasKnown: boolean; certificates?: Revocations }> {
    if (!this.isOn) return { wasKnown: false };
    const all = this.machines.all();
    const machine = all.find((each) => each.id === id);
    if (machine === undefined) {
      const kept = "no master has recorded a certificate that names this machine";
      return { wasKnown: false, certificates: { revoked: [], ...(!keepsCertificate && { kept }) } };
    }
    const others = all.filter((each) => each !== machine);
    const revoked: RevokedCertificate[] = [];
    let kept: string | undefined;
    for (const [age, certificate] of (keepsCertificate ? [] : machine.certificates).entries()) {
      const reason =
        (age === 0 ? this.#whyCurrentStays(machine, others) : undefined) ??
        this.#otherWorkerWith(certificate, others, machine.sinceMs) ??
        (await this.#masterWith(certificate));
      if (reason === undefined) revoked.push(await this.#add(certificate));
      kept ??= reason;
    }
    // A running worker may still have to be revoked.
    if (!this.#deps.isAttached(id)) await this.machines.remove(id);
    return { wasKnown: true, certificates: { revoked, ...defined({ kept }) } };
  }

  /** Throws `invalid` if the certificate is needed, and `not-found` for an unknown worker. */
  async revoke({ worker, client, certificate }: RevocationTarget): Promise<Revocations> {
    if (!this.isOn) throw new HeadpondError("unsupported", "this cluster does not use TLS");
    if ([worker, client, certificate].filter((each) => each?.trim()).length !== 1)
      throw new HeadpondError("invalid", "name one worker, one client or one certificate");
    if (client?.trim()) return { revoked: [await this.#add({ name: client.trim() })] };
    const found = worker?.trim() ? await this.#ofMachine(worker) : [leafOf(certificate ?? "")];
    for (const each of found) {
      const reason = await this.#masterWith(each);
      if (reason !== undefined) throw stillNeeded(each, reason);
    }
    const revoked: RevokedCertificate[] = [];
    for (const each of found) revoked.push(await this.#add(each));
    return { revoked };
  }

  /** A master's replacement has its name, so only the certificates that no master uses are meant, if there are any. */
  async #ofMachine(word: string): Promise<KnownCertificate[]> {
    const ofMaster = this.masters.named(word);
    const workers = this.machines.all();
    if (ofMaster.length === 0 || workers.some(({ id }) => id === word)) return this.#ofWorker(word);
    const unused: KnownCertificate[] = [];
    for (const each of ofMaster) {
      const reason = this.#otherWorkerWith(each, workers, Number.POSITIVE_INFINITY);
      if (reason !== undefined) throw stillNeeded(each, reason);
      if ((await this.#masterWith(each)) === undefined) unused.push(each);
    }
    return unused.length > 0 ? unused : ofMaster;
  }

  #ofWorker(word: string): KnownCertificate[] {
    const all = this.machines.all();
    const hasName = ({ certificates }: Machine) => certificates[0]?.name.toLowerCase() === word.trim().toLowerCase();
    const exact = all.filter(({ id }) => id === word);
    const [machine, ...more] =
      exact.length > 0 ? exact : all.filter((each) => isWorkerNamed(word, each) || hasName(each));
    if (machine === undefined) {
      const remedy = "name the certificate's file, or add --client for a client's name";
      throw new HeadpondError("not-found", `no certificate is recorded for a machine ${word}: ${remedy}`);
    }
    if (more[0] !== undefined)
      throw new HeadpondError(
        "invalid",
        `${word} has several workers: name one by its id (${machine.id}, ${more[0].id})`,
      );
    const others = all.filter((each) => each !== machine);
    for (const each of machine.certificates) {
      const reason = this.#otherWorkerWith(each, others, Number.POSITIVE_INFINITY);
      if (reason !== undefined) throw stillNeeded(each, reason);
    }
    return [...machine.certificates];
  }

  /** An operator who forgets a dead machine by its name must not lock out the one that has replaced it. */
  #whyCurrentStays(machine: Machine, others: readonly Machine[]): string | undefined {
    const { isAttached } = this.#deps;
    if (machine.isGeneric === true) return "it does not name this machine, so others may share it";
    if (!isAttached(machine.id)) return undefined;
    if (machine.certificates.length > 1) return `${machine.id} is running with a newer certificate`;
    const host = machine.place.slice(machine.place.lastIndexOf("/") + 1);
    const [current] = machine.certificates;
    const replaced = others.find(
      (each) =>
        each.sinceMs < machine.sinceMs &&
        each.certificates[0]?.key !== current?.key &&
        !isAttached(each.id) &&
        isWorkerNamed(host, each),
    );
    return (
      replaced && `${machine.id} is running, and has replaced worker ${replaced.id}, which you can forget by that id`
    );
  }

  /** A worker that is away counts if it got the certificate after `sinceMs`: it is the same machine under a new id. */
  #otherWorkerWith({ key }: KnownCertificate, others: readonly Machine[], sinceMs: number): string | undefined {
    const other = others.find(
      (each) => each.certificates[0]?.key === key && (this.#deps.isAttached(each.id) || each.sinceMs > sinceMs),
    );
    return other && `worker ${other.id} uses it`;
  }

  /** Throws `unavailable` if a master that may use the certificate cannot be asked. */
  async #masterWith({ key, name, isUnrestricted }: KnownCertificate): Promise<string | undefined> {
    if (!isUnrestricted || this.#stored.get(key) !== undefined) return undefined;
    if (this.masters.own()?.key === key) return "the leader uses it";
    for (const { id, address } of this.#deps.otherMasters()) {
      try {
        if ((await this.masters.shownAt(address))?.key === key) return `master ${id} uses it`;
      } catch (cause) {
        const message = `master ${id} may use the certificate of ${name}, and cannot be asked (${toHeadpondError(cause).message}): start or remove that master first`;
        throw new HeadpondError("unavailable", message, { cause, retryable: false });
      }
    }
    return undefined;
  }

  async #add({ name, key, lifetimeMs }: Partial<KnownCertificate> & { name: string }): Promise<RevokedCertificate> {
    const { nowMs: timeMs } = this.#stored;
    for (const each of this.#stored.all()) {
      if ((each.expiresMs ?? timeMs) < timeMs) await this.#stored.change(revocationId(each), () => undefined);
    }
    // The certificate may have been renewed until now.
    const entry = { name, timeMs, ...defined({ key, expiresMs: lifetimeMs && timeMs + lifetimeMs }) };
    const stored = await this.#stored.change(revocationId(entry), (before) => before ?? entry);
    this.refresh();
    return stored ?? entry;
  }
}

function leafOf(pem: string): KnownCertificate {
  const [leaf] = certificatesIn("the file", pem);
  if (leaf?.ca === false) return knownCertificate(leaf);
  throw new HeadpondError("invalid", "this is the certificate of a CA: to stop trusting it, remove it from tls.ca");
}

function stillNeeded({ name }: KnownCertificate, reason: string): HeadpondError {
  const remedy = "remove that node, or restart it with another certificate first";
  return new HeadpondError("invalid", `the certificate of ${name} was not revoked, because ${reason}: ${remedy}`);
}
