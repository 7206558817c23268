/**
 * Decides whom a listener serves while access control is off: callers with a certificate of the cluster or the nodes'
 * secret, and processes on loopback that run as the server's user or as root. In an open cluster, everybody. With
 * access control on, grants decide instead.
 */

import { HeadpondError } from "../base/errors.ts";
import { equalSecrets } from "./hash/hash.ts";
import type { PeerCertificate } from "./network.ts";

/** What a connection or a request proves about its caller. */
export type Arrival = {
  /** Says why the caller does not count as local. Undefined if it does, as do all callers within the process. */
  readonly outsider?: string | undefined;
  readonly certificate?: PeerCertificate | undefined;
};

export const waysOut =
  "turn on TLS and access control, or on a trusted network set cluster.open: true on every node (docs/operations/security.md)";

export class LocalRule {
  readonly isOpen: boolean;
  readonly #nodeToken: string | undefined;

  constructor(settings: { readonly isOpen?: boolean | undefined; readonly nodeToken?: string | undefined } = {}) {
    this.isOpen = settings.isOpen === true;
    this.#nodeToken = settings.nodeToken;
  }

  /** `token` is what the caller presented, unverified. */
  admits(arrival: Arrival, token?: string): boolean {
    if (this.isOpen || arrival.outsider === undefined || arrival.certificate !== undefined) return true;
    return token !== undefined && this.#nodeToken !== undefined && equalSecrets(token, this.#nodeToken);
  }

  /** Throws `unauthenticated` unless it `admits` the caller. */
  require(arrival: Arrival, token?: string): void {
    if (!this.admits(arrival, token)) throw refusalOf(arrival);
  }
}

export function refusalOf({ outsider }: Arrival): HeadpondError {
  const rule = "without a credential, this cluster serves only its own user and root, on loopback";
  return new HeadpondError("unauthenticated", `${outsider}, and ${rule}: ${waysOut}`);
}
