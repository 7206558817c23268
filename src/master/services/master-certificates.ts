/** Journals the certificates that the masters show, so that a later leader can revoke that of a lost or removed one. */

import { parseAddress } from "../../base/address.ts";
import type { MasterStatus } from "../../base/cluster.ts";
import type { Network } from "../../io/network.ts";
import { certificatesIn, decodeCertificate } from "../../io/tls/certificates.ts";
import { StoredDocuments, type StoredDocumentsParts } from "../policies/stored-documents.ts";
import type { Term } from "../state/term.ts";
import { type KnownCertificate, knownCertificate } from "./machine-certificates.ts";

/** Ids of masters that have ever joined. Beyond it, no more are recorded. */
const mastersMax = 1000;
const certificatesPerMasterMax = 8;
const everyMs = 30_000;
const dialTimeoutMs = 5000;

export type MasterCertificatesParts = StoredDocumentsParts & {
  /** This master. */
  readonly id: string;
  readonly network: Network;
  readonly otherMasters: () => readonly Pick<MasterStatus, "id" | "address">[];
};

type Recorded = { readonly id: string; readonly certificates: readonly KnownCertificate[] };

export class MasterCertificates {
  readonly #parts: MasterCertificatesParts;
  readonly #stored: StoredDocuments<Recorded>;

  constructor(parts: MasterCertificatesParts) {
    this.#parts = parts;
    this.#stored = new StoredDocuments(parts, "master-certificate/", mastersMax);
  }

  lead(term: Term): void {
    if (this.#parts.network.tls !== undefined) term.loop("master-certificates", { everyMs }, () => this.record());
  }

  /** A master that cannot be reached is asked again in the next pass. */
  async record(): Promise<void> {
    const { id: self, otherMasters } = this.#parts;
    const others = otherMasters().map(
      async ({ id, address }) => [id, await this.shownAt(address).catch(() => undefined)] as const,
    );
    for (const [id, shown] of [[self, this.own()] as const, ...(await Promise.all(others))]) {
      const before = this.#stored.get(id)?.certificates;
      if (shown === undefined || (before?.some(({ key }) => key === shown.key) ?? this.#stored.isFull)) continue;
      const certificates = [shown, ...(before ?? [])].slice(0, certificatesPerMasterMax);
      await this.#stored.change(id, () => ({ id, certificates }));
    }
  }

  /** By a master's id, or the name in its certificate. */
  named(word: string): KnownCertificate[] {
    const isIt = (name: string): boolean => name.toLowerCase() === word.trim().toLowerCase();
    return this.#stored
      .all()
      .flatMap(({ id, certificates }) => certificates.filter(({ name }) => isIt(id) || isIt(name)));
  }

  own(): KnownCertificate | undefined {
    const [leaf] = certificatesIn("tls.certificate", this.#parts.network.tls?.identity().cert ?? "");
    return leaf && knownCertificate(leaf);
  }

  /** Rejects if that master cannot be reached. */
  async shownAt(address: string): Promise<KnownCertificate | undefined> {
    const connection = await this.#parts.network.connect(parseAddress(address), AbortSignal.timeout(dialTimeoutMs));
    const [shown] = connection.certificate?.chain ?? [];
    // A reset would be logged there as a failed handshake.
    connection.onData = () => {};
    connection.end();
    return shown === undefined ? undefined : knownCertificate(decodeCertificate(shown));
  }
}
