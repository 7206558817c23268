/**
 * Access control of the data port. While access control is on, it admits masters, workers, and clients with a ticket
 * for the requested content. The masters send the setting and their signing keys; until the first master has answered,
 * a newly started worker lets any client read its cache.
 */

import { HeadpondError } from "../../base/errors.ts";
import type { Clock } from "../../io/clock.ts";
import { equalSecrets } from "../../io/hash/hash.ts";
import type { PeerCertificate } from "../../io/network.ts";
import type { AccessUpdates, TicketKey } from "../../rpc/access-updates.ts";
import { checkTicket, refusal, type TicketSubject } from "../../rpc/tickets.ts";

/** The newest signing keys that are remembered; each master start adds one. */
const keysMax = 256;

/** The credentials of a request. */
export type Shown = {
  readonly certificate: PeerCertificate | undefined;
  readonly part: string | undefined;
  readonly ticket: string | undefined;
};

export class Admission {
  readonly #clock: Clock;
  readonly #partToken: string | undefined;
  readonly #keys = new Map<string, TicketKey>();
  #isOn = false;
  #version = -1;

  constructor({ clock, partToken }: { readonly clock: Clock; readonly partToken?: string | undefined }) {
    this.#clock = clock;
    this.#partToken = partToken;
  }

  learn({ isOn, version, key }: AccessUpdates): void {
    if (!this.#keys.has(key.id)) {
      this.#keys.set(key.id, key);
      for (const id of this.#keys.keys()) {
        if (this.#keys.size <= keysMax) break;
        this.#keys.delete(id);
      }
    }
    if (version < this.#version) return;
    this.#version = version;
    this.#isOn = isOn;
  }

  /** Throws `unauthenticated`. `subject` is what a ticket must cover; undefined admits only masters and workers. */
  check({ certificate, part, ticket }: Shown, subject: TicketSubject | undefined): void {
    if (!this.#isOn || certificate?.isPart === true) return;
    if (part !== undefined && this.#partToken !== undefined && equalSecrets(part, this.#partToken)) return;
    if (subject === undefined)
      throw new HeadpondError("unauthenticated", "only masters and workers of this cluster may ask for this");
    if (ticket === undefined) throw refusal("is missing");
    checkTicket(ticket, subject, this.#keys, this.#clock.wallMs());
  }
}
