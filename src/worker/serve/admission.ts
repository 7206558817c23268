/**
 * Access control of the data port. While access control is on, it admits masters, workers, and clients with a ticket
 * for the requested content, and it ends the transfers whose tickets are revoked. While it is off, the local rule applies.
 */

import { ticketMs } from "../../base/auth/access.ts";
import { redactError } from "../../base/auth/redaction.ts";
import { BoundedMap } from "../../base/bounded-map.ts";
import type { PriceLocation } from "../../base/egress/prices.ts";
import { HeadpondError } from "../../base/errors.ts";
import type { FileVersionId } from "../../base/ids.ts";
import { addToCount } from "../../base/maps.ts";
import type { Clock } from "../../io/clock.ts";
import { equalSecrets } from "../../io/hash/hash.ts";
import { type Arrival, LocalRule } from "../../io/local-rule.ts";
import { type AccessUpdates, everyBasis, type TicketKey } from "../../rpc/access-updates.ts";
import {
  checkTicket,
  decodeHolder,
  type Permission,
  refusal,
  type TicketHolder,
  type TicketSubject,
} from "../../rpc/tickets.ts";
import type { AccessState } from "./access-state.ts";

/** The newest signing keys that are remembered; each master start adds one. */
const keysMax = 256;
/** The last ticket of a key that no master announces has expired by then. */
const keyKeptMs = ticketMs + 60_000;
/** A longer list of revocations is replaced by one that covers all older tickets. */
const revocationsMax = 10_000;

/** The credentials of a request. */
export type Shown = Arrival & {
  readonly token: string | undefined;
  readonly ticket: string | undefined;
};

/** Removes from an error what the client may not know. */
export type Redact = (error: unknown) => unknown;

/** A client's request. `subject` is what its ticket must cover; undefined admits only masters and workers. */
export type AdmittedRequest<T> = {
  readonly shown: Shown;
  readonly subject: TicketSubject | undefined;
  /** `redact` prepares an error that `serve` sends itself. `caller` is the holder of the ticket, if one was checked. */
  readonly serve: (redact: Redact, caller?: string, site?: PriceLocation) => Promise<T>;
  /** Closes the connection when the client loses access. Absent for requests that are always short. */
  readonly cut?: () => void;
};

/** `holder` is undefined until access control is on, and `check` finds it then. */
type Transfer = { holder: TicketHolder | undefined; readonly check: () => TicketHolder; readonly cut: () => void };

export class Admission {
  readonly #clock: Clock;
  readonly #nodeToken: string | undefined;
  readonly #state: AccessState;
  readonly #local: LocalRule;
  readonly #keys = new BoundedMap<string, TicketKey & { readonly heardMs: number }>({ entriesMax: keysMax });
  /** The policy version that revoked each basis. */
  readonly #revoked = new Map<string, number>();
  readonly #transfers = new Set<Transfer>();
  /** The number of running requests that each checked ticket has admitted. */
  readonly #ticketsInUse = new Map<string, number>();

  constructor(parts: {
    readonly clock: Clock;
    readonly state: AccessState;
    readonly nodeToken?: string | undefined;
    readonly isOpen?: boolean | undefined;
  }) {
    this.#local = new LocalRule(parts);
    this.#clock = parts.clock;
    this.#nodeToken = parts.nodeToken;
    this.#state = parts.state;
    parts.state.onChange(() => this.#cutRevoked());
  }

  /** Applies a heartbeat reply. */
  learn(update: AccessUpdates | undefined): void {
    const { key, nextKey, revoked = [] } = update ?? {};
    const nowMs = this.#clock.monotonicMs();
    for (const each of [key, nextKey]) if (each !== undefined) this.#keys.set(each.id, { ...each, heardMs: nowMs });
    // A removed worker may know such a key.
    for (const [id, { heardMs }] of [...this.#keys]) if (nowMs - heardMs > keyKeptMs) this.#keys.delete(id);
    const unknown = revoked.filter(({ basis, version }) => version > (this.#revoked.get(basis) ?? -1));
    for (const { basis, version } of unknown) this.#revoked.set(basis, version);
    if (this.#revoked.size > revocationsMax) {
      const newest = Math.max(...this.#revoked.values());
      this.#revoked.clear();
      this.#revoked.set(everyBasis, newest);
    }
    this.#state.learn(update);
    if (unknown.length > 0) this.#cutRevoked();
  }

  /** Serves a request if its credentials allow it. Rejects with `unauthenticated`, or `unavailable` if that is unknown. */
  admit<T>(request: AdmittedRequest<T>): Promise<T> {
    return this.#isNode(request.shown) ? request.serve(unchanged) : this.#admitClient(request);
  }

  /** Whether this caller needs a ticket. Rejects with `unauthenticated` if the local rule refuses it. */
  async needsTicket(shown: Omit<Shown, "ticket">): Promise<boolean> {
    if (this.#isNode(shown)) return false;
    if (await this.checksTickets()) return true;
    this.#local.require(shown);
    return false;
  }

  /**
   * Whether the holder of an earlier ticket may start again. As long as no permission has changed, that ticket is as
   * good as one that the leader would have issued when it was last heard, at `ledMs`. A restarted worker admits nobody.
   */
  admitsAgain(permission: Permission, ledMs: number | undefined): boolean {
    if (ledMs === undefined || this.#isRevoked(permission)) return false;
    const renewedMs = permission.version === this.#state.version ? Math.min(permission.untilMs, ledMs + ticketMs) : 0;
    return this.#clock.wallMs() < Math.max(permission.expiresMs, renewedMs);
  }

  /** Whether clients need a ticket. A starting worker first waits for a master's answer. */
  async checksTickets(): Promise<boolean> {
    await this.#state.firstContact;
    return this.#state.isOn;
  }

  /** Whether an admitted client may also read this file. */
  mayRead(id: FileVersionId, ticket: string | undefined): boolean {
    try {
      if (this.#state.isOn) this.#holderOf(ticket, { read: id });
      return true;
    } catch {
      return false;
    }
  }

  /** Whether a client may ask if this worker is still busy with a file. A transfer may outlast its ticket. */
  mayProbe(id: FileVersionId, ticket: string | undefined): boolean {
    if (ticket === undefined || !this.#state.isOn) return false;
    return this.#ticketsInUse.has(ticket) || this.mayRead(id, ticket);
  }

  #isNode({ certificate, token }: Omit<Shown, "ticket">): boolean {
    const hasSecret = token !== undefined && this.#nodeToken !== undefined && equalSecrets(token, this.#nodeToken);
    return hasSecret || certificate?.isNode === true;
  }

  async #admitClient<T>({ shown, subject, serve, cut }: AdmittedRequest<T>): Promise<T> {
    const { firstContact } = this.#state;
    if (firstContact !== undefined) await firstContact;
    if (!this.#state.isOn) this.#local.require(shown);
    const check = (): TicketHolder => this.#holderOf(shown.ticket, subject);
    const holder = this.#state.isOn ? check() : undefined;
    const own = subject !== undefined && "lease" in subject ? subject.lease : holder?.path;
    const redact: Redact = holder === undefined ? unchanged : (error) => withoutPaths(error, own);
    const transfer = cut === undefined ? undefined : { holder, check, cut };
    if (transfer !== undefined) this.#transfers.add(transfer);
    const ticket = holder && shown.ticket;
    if (ticket !== undefined) addToCount(this.#ticketsInUse, ticket, 1);
    try {
      return await serve(redact, holder?.name, holder?.site as PriceLocation | undefined);
    } catch (error) {
      throw redact(error);
    } finally {
      if (transfer !== undefined) this.#transfers.delete(transfer);
      if (ticket !== undefined) addToCount(this.#ticketsInUse, ticket, -1);
    }
  }

  #holderOf(ticket: string | undefined, subject: TicketSubject | undefined): TicketHolder {
    if (this.#state.isAssumed) {
      throw new HeadpondError(
        "unavailable",
        "this worker has not reached a master since it started, and access control may be on: it serves only masters and workers",
      );
    }
    if (subject === undefined)
      throw new HeadpondError("unauthenticated", "only masters and workers of this cluster may ask for this");
    if (ticket === undefined) throw refusal("is missing");
    const holder = decodeHolder(checkTicket(ticket, subject, this.#keys, this.#clock.wallMs()));
    if (this.#isRevoked(holder)) throw refusal("was revoked");
    return holder;
  }

  #isRevoked({ version, bases }: TicketHolder): boolean {
    return [everyBasis, ...bases].some((basis) => version < (this.#revoked.get(basis) ?? 0));
  }

  #cutRevoked(): void {
    if (!this.#state.isOn) return;
    for (const transfer of this.#transfers) {
      if (this.#mayContinue(transfer)) continue;
      this.#transfers.delete(transfer);
      transfer.cut();
    }
  }

  /** A client may have had its ticket before this worker learned that access control is on. */
  #mayContinue(transfer: Transfer): boolean {
    try {
      transfer.holder ??= transfer.check();
      return !this.#isRevoked(transfer.holder);
    } catch {
      return false;
    }
  }
}

function unchanged(error: unknown): unknown {
  return error;
}

/** Files with the same content share an id, so the worker may know a path other than `own`, which the ticket is for. */
export function withoutPaths(error: unknown, own?: string): unknown {
  return redactError(error, { sees: () => false, known: own === undefined ? [] : [own] });
}
