/** Certificate expiry checks: remaining days, overdue renewals, and fetching a peer's certificate. */

import type { X509Certificate } from "node:crypto";
import type tls from "node:tls";
import { type Address, formatAddress } from "../../base/address.ts";
import { HeadpondError } from "../../base/errors.ts";
import type { MutualTls } from "./mutual-tls.ts";

const dayMs = 86_400_000;
const warnedDays = 30;

export function daysLeft({ validToDate }: X509Certificate, nowMs: number): number {
  return Math.floor((validToDate.getTime() - nowMs) / dayMs);
}

/** True in the last 30 days or last quarter of validity, whichever is shorter: automatic renewal runs at two thirds. */
export function isOverdue({ validFromDate, validToDate }: X509Certificate, nowMs: number): boolean {
  const leftMs = validToDate.getTime() - nowMs;
  return leftMs < Math.min(warnedDays * dayMs, (validToDate.getTime() - validFromDate.getTime()) / 4);
}

/** A node's certificate; undefined if it uses plain text. Throws `unauthenticated` if untrusted, or a network error. */
export async function shownCertificate(
  parts: MutualTls,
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
