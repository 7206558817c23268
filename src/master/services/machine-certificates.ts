/**
 * Journals the certificates with which each worker has attached, so that any later leader can revoke them when the
 * machine is gone. A certificate that does not name its machine, like that of the chart's pods, is known only to the
 * leader that has seen it.
 */

import { BoundedMap } from "../../base/bounded-map.ts";
import type { WorkerAddress } from "../../base/cluster.ts";
import type { WorkerId } from "../../base/ids.ts";
import { hostOf, isWorkerNamed } from "../../base/status/node-names.ts";
import type { Logger } from "../../io/logger.ts";
import type { PeerCertificate } from "../../io/network.ts";
import { type Certificate, decodeCertificate, hasAddress, holderOf, keyIdOf } from "../../io/tls/certificates.ts";
import { StoredDocuments, type StoredDocumentsParts } from "../policies/stored-documents.ts";

/** Twice the workers of a cluster. Beyond it, the oldest record of an absent worker is dropped. */
const machinesMax = 20_000;
const certificatesPerMachineMax = 8;
const retryMs = 5000;

export type KnownCertificate = {
  readonly name: string;
  readonly key: string;
  readonly lifetimeMs: number;
  /** A master could use it too. */
  readonly isUnrestricted: boolean;
};

/** `certificates` has the newest first, which the worker has used since `sinceMs`. */
export type Machine = Pick<WorkerAddress, "id" | "place" | "data"> & {
  readonly certificates: readonly KnownCertificate[];
  readonly sinceMs: number;
  /** The newest certificate has none of this machine's names, so it was made for many. */
  readonly isGeneric?: true;
};

type Dependencies = StoredDocumentsParts & { readonly isAttached: (id: WorkerId) => boolean; readonly logger: Logger };

export class MachineCertificates {
  readonly #deps: Dependencies;
  readonly #stored: StoredDocuments<Machine>;
  /** What this leader has seen, and when each connection's certificate must be looked at again. */
  readonly #state: () => { readonly seen: BoundedMap<WorkerId, Machine>; readonly dueMs: WeakMap<object, number> };

  constructor(dependencies: Dependencies) {
    this.#deps = dependencies;
    this.#stored = new StoredDocuments(dependencies, "worker-certificate/", machinesMax);
    this.#state = dependencies.terms.local(() => ({
      seen: new BoundedMap({ entriesMax: machinesMax }),
      dueMs: new WeakMap(),
    }));
  }

  /** On the leader, for each heartbeat. */
  note({ id, place, data }: WorkerAddress, shown: PeerCertificate | undefined): void {
    const [encoded] = shown?.chain ?? [];
    const { seen, dueMs } = this.#state();
    if (shown === undefined || encoded === undefined || dueMs.get(shown) === Number.POSITIVE_INFINITY) return;
    const { nowMs } = this.#stored;
    if (nowMs < (dueMs.get(shown) ?? 0)) return;
    dueMs.set(shown, Number.POSITIVE_INFINITY);
    const certificate = decodeCertificate(encoded);
    const known = knownCertificate(certificate);
    const stored = this.#stored.get(id);
    const isStored = stored?.certificates[0]?.key === known.key;
    const earlier = stored?.certificates.filter(({ key }) => key !== known.key) ?? [];
    const certificates = [known, ...earlier].slice(0, certificatesPerMachineMax);
    const machine = { id, place, data, certificates, sinceMs: isStored ? stored.sinceMs : nowMs };
    const isOwn = namesMachine(certificate, machine);
    seen.set(id, isOwn ? machine : { ...machine, isGeneric: true });
    if (!isOwn || JSON.stringify(machine) === JSON.stringify(stored)) return;
    this.#store(machine).catch((error: unknown) => {
      dueMs.set(shown, nowMs + retryMs);
      this.#deps.logger.warn("could not record a worker's certificate", { worker: id, error });
    });
  }

  all(): Machine[] {
    return [
      ...new Map([...this.#stored.all().map((each) => [each.id, each] as const), ...this.#state().seen]).values(),
    ];
  }

  async remove(id: WorkerId): Promise<void> {
    await this.#stored.change(id, () => undefined);
    this.#state().seen.delete(id);
  }

  async #store(machine: Machine): Promise<void> {
    if (this.#stored.get(machine.id) === undefined && this.#stored.isFull) {
      const absent = this.#stored.all().filter(({ id }) => !this.#deps.isAttached(id));
      const [oldest] = absent.sort((one, other) => one.sinceMs - other.sinceMs);
      if (oldest !== undefined) await this.remove(oldest.id);
    }
    await this.#stored.change(machine.id, () => machine);
  }
}

export function knownCertificate(certificate: Certificate): KnownCertificate {
  const { name, limitedTo } = holderOf(certificate);
  const lifetimeMs = certificate.validToDate.getTime() - certificate.validFromDate.getTime();
  return { name, key: keyIdOf(certificate), lifetimeMs, isUnrestricted: limitedTo === undefined };
}

function namesMachine(certificate: Certificate, machine: Machine): boolean {
  const names = certificate.subjectAltName?.split(", ").flatMap((name) => /^DNS:(.*)/.exec(name)?.[1] ?? []) ?? [];
  const isItsName = (name: string): boolean =>
    isWorkerNamed(name, machine) || isWorkerNamed(name.split(".")[0] ?? "", machine);
  return hasAddress(certificate, hostOf(machine.data)) || [holderOf(certificate).name, ...names].some(isItsName);
}
