/** Certificate expiry checks: remaining days, overdue renewals, and fetching a peer's certificate. */

import type { X509Certificate } from "node:crypto";
import type tls from "node:tls";
import { type Address, formatAddress } from "../../base/address.ts";
import { HeadpondError } from "../../base/errors.ts";
import { dayMs } from "../../base/units.ts";
import type { SecureDial } from "./options.ts";

type Dialer = {
  reach<T>(address: Address, attempt: (options: SecureDial | undefined) => Promise<T>): Promise<T>;
};

const warnedDays = 30;

export function daysLeft({ validToDate }: X509Certificate, nowMs: number): number {
  return Math.floor((validToDate.getTime() - nowMs) / dayMs);
}

/** Automatic renewal starts after two thirds of the validity, as in cert-manager. */
export function renewalDueMs({ validFromDate, validToDate }: X509Certificate): number {
  return validToDate.getTime() - (validToDate.getTime() - validFromDate.getTime()) / 3;
}

/** The start of the last 30 days or of the last quarter of validity, whichever is shorter. */
export function overdueMs({ validFromDate, validToDate }: X509Certificate): number {
  return validToDate.getTime() - Math.min(warnedDays * dayMs, (validToDate.getTime() - validFromDate.getTime()) / 4);
}

export function isOverdue(certificate: X509Certificate, nowMs: number): boolean {
  return nowMs > overdueMs(certificate);
}

/** A node's certificate; undefined if it uses plain text. Throws `unauthenticated` if untrusted, or a network error. */
export async function fetchPeerCertificate(
  parts: Dialer,
  address: Address,
  timeoutMs: number,
): Promise<X509Certificate | undefined> {
  const { connect } = process.getBuiltinModule("node:tls");
  return parts.reach(address, async (secure) => {
    if (secure === undefined) return undefined;
    const socket: tls.TLSSocket = connect({ ...address, ...secure, timeout: timeoutMs });
    try {
      return await new Promise<X509Certificate | undefined>((resolve, reject) => {
        socket.on("error", reject);
        socket.once("secureConnect", () => resolve(socket.getPeerX509Certificate()));
        const message = `${formatAddress(address)} did not answer within ${timeoutMs} ms`;
        socket.once("timeout", () => reject(new HeadpondError("timeout", message)));
      });
    } finally {
      socket.destroy();
    }
  });
}
