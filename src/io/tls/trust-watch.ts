/**
 * Ends open TLS connections that a new handshake would refuse: the peer's CA is no longer trusted, or a certificate has
 * expired or was revoked. TLS checks certificates only once, and cluster connections last for months.
 */

import type { X509Certificate } from "node:crypto";
import type net from "node:net";
import type { Clock, Timer } from "../clock.ts";
import type { Logger } from "../logger.ts";
import { certificatesIn, isIssuedBy } from "./certificates.ts";
import { handshakeOf } from "./handshake.ts";
import type { RevokedCertificates } from "./revoked-certificates.ts";

export type TrustWatchOptions = {
  readonly clock: Clock;
  readonly logger: Logger;
  readonly checkEveryMs: number;
  readonly revoked: Pick<RevokedCertificates, "has" | "onChange">;
  /** Reloads the trusted CAs (PEM) and this process's own expiry. */
  readonly current: () => { readonly ca: string; readonly expiresMs: number };
};

type Watched = {
  /** Empty for a client without a certificate. */
  readonly chain: readonly string[];
  /** Expiry of the certificate that this process presented. */
  readonly ownExpiresMs: number;
};

const untrusted = Number.NEGATIVE_INFINITY;

export class TrustWatch {
  readonly #options: TrustWatchOptions;
  readonly #sockets = new Map<net.Socket, Watched>();
  /** The end of trust in each open connection's chain. Valid for `#ca`. */
  #untilMs = new Map<string, number>();
  #ca = "";
  #timer: Timer | undefined;

  constructor(options: TrustWatchOptions) {
    this.#options = options;
    options.revoked.onChange(() => this.#check());
  }

  /** Watches a socket from the end of its handshake until it closes. */
  add(socket: net.Socket, ownExpiresMs: number): void {
    if (socket.destroyed) return;
    this.#sockets.set(socket, { chain: handshakeOf(socket)?.certificate?.chain ?? [], ownExpiresMs });
    socket.once("close", () => {
      this.#sockets.delete(socket);
      if (this.#sockets.size > 0) return;
      this.#timer?.clear();
      this.#timer = undefined;
    });
    this.#timer ??= this.#schedule();
  }

  #schedule(): Timer {
    return this.#options.clock.timer(this.#options.checkEveryMs, () => {
      this.#timer = this.#schedule();
      this.#check();
    });
  }

  #check(): void {
    const { clock, logger, current, revoked } = this.#options;
    const { ca, expiresMs } = current();
    const nowMs = clock.wallMs();
    const known = ca === this.#ca ? this.#untilMs : new Map<string, number>();
    const untilMs = new Map<string, number>();
    let authorities: readonly X509Certificate[] | undefined;
    const faultOf = ({ chain, ownExpiresMs }: Watched): string | undefined => {
      // After a renewal, the peer decides when a connection with the previous certificate ends.
      if (Math.max(ownExpiresMs, expiresMs) <= nowMs) return "this node's certificate has expired";
      if (chain.length === 0) return undefined;
      if (revoked.has(chain[0])) return "the peer's certificate was revoked";
      const id = chain.join();
      const endMs =
        untilMs.get(id) ?? known.get(id) ?? trustedUntilMs(chain, (authorities ??= certificatesIn("tls.ca", ca)));
      untilMs.set(id, endMs);
      if (endMs === untrusted) return "the peer's CA is no longer in tls.ca";
      return endMs <= nowMs ? "the peer's certificate has expired" : undefined;
    };
    for (const [socket, watched] of this.#sockets) {
      const reason = faultOf(watched);
      if (reason === undefined) continue;
      logger.warn("closing a connection", { remote: socket.remoteAddress, reason });
      socket.destroy();
    }
    this.#ca = ca;
    this.#untilMs = untilMs;
  }
}

/** The latest time until which some path from the chain's first certificate to a CA is valid. */
function trustedUntilMs(chain: readonly string[], authorities: readonly X509Certificate[]): number {
  const { X509Certificate: Certificate } = process.getBuiltinModule("node:crypto");
  let bestMs = untrusted;
  let pathMs = Number.POSITIVE_INFINITY;
  let previous: X509Certificate | undefined;
  for (const encoded of chain) {
    const link = new Certificate(Buffer.from(encoded, "base64"));
    // The peer chose the chain, and the handshake may have verified another path.
    if (previous !== undefined && !isIssuedBy(previous, link)) break;
    pathMs = Math.min(pathMs, link.validToDate.getTime());
    for (const authority of authorities) {
      if (!authority.raw.equals(link.raw) && !isIssuedBy(link, authority)) continue;
      bestMs = Math.max(bestMs, Math.min(pathMs, authority.validToDate.getTime()));
    }
    previous = link;
  }
  return bestMs;
}
