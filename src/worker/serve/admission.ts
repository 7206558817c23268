/**
 * Who may have bytes of this worker, while access is on: other masters and workers, and whoever shows a ticket for just this content. Masters tell whether access is on, and by
 * which keys they sign; until one of them has been heard, a worker that has just started lets everybody read what it holds.
 */

import { HeadpondError } from "../../base/errors.ts";
import type { Clock } from "../../io/clock.ts";
import { equalSecrets } from "../../io/hash/hash.ts";
import type { PeerCertificate } from "../../io/network.ts";
import type { AccessUpdates, TicketKey } from "../../rpc/access-updates.ts";
import { checkTicket, refusal, type TicketSubject } from "../../rpc/tickets.ts";

/** Of masters that were heard of, the newest; each start of one brings another. */
const keysMax = 256;

/** What whoever asks has shown. */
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

  /** Throws `unauthenticated`. `subject`: what a ticket would be for; undefined: only parts of the cluster may. */
  check({ certificate, part, ticket }: Shown, subject: TicketSubject | undefined): void {
    if (!this.#isOn || certificate?.isPart === true) return;
    if (part !== undefined && this.#partToken !== undefined && equalSecrets(part, this.#partToken)) return;
    if (subject === undefined)
      throw new HeadpondError("unauthenticated", "only masters and workers of this cluster may ask for this");
    if (ticket === undefined) throw refusal("is missing");
    checkTicket(ticket, subject, this.#keys, this.#clock.wallMs());
  }
}
