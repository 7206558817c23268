/**
 * A `Network` over TLS. Clients always verify the server's certificate and present their own if they have one; servers
 * may require one. Keys and certificates are PEM. To use a renewed certificate, create a new network.
 */

import net from "node:net";
import tls from "node:tls";
import type { Address } from "../base/address.ts";
import { defined } from "../base/defined.ts";
import type { Connection, Listener, Network } from "./network.ts";
import { systemAuthorities } from "./outbound/trust.ts";
import { TcpConnection } from "./tcp-connection.ts";
import { boundAddress, established, listenOn } from "./tcp-network.ts";
import { certificatesIn, trustAnchors } from "./tls/certificates.ts";
import { clientKeyExchange } from "./tls/key-exchange.ts";

export type TlsNetworkOptions = {
  /** The CAs that peers' certificates must come from; the system's if absent. */
  readonly ca?: string | undefined;
  /** This side's certificate chain and key. Required for listening. */
  readonly certificate?: string | undefined;
  readonly key?: string | undefined;
  /** The name to verify in the server's certificate, if it differs from the host. */
  readonly serverName?: string | undefined;
  /** Require clients to present a certificate from `ca`. */
  readonly asksForCertificates?: boolean;
};

export class TlsNetwork implements Network {
  readonly #options: TlsNetworkOptions;

  constructor(options: TlsNetworkOptions) {
    const { ca } = options;
    this.#options = { ...options, ca: ca === undefined ? ca : trustAnchors(certificatesIn("the CA file", ca)) };
  }

  connect(address: Address, signal?: AbortSignal): Promise<Connection> {
    const { ca, certificate, key, serverName = address.host } = this.#options;
    const options: tls.ConnectionOptions = {
      host: address.host,
      port: address.port,
      ca: ca ?? [...systemAuthorities().values()],
      ...defined({ cert: certificate, key }),
      // SNI does not allow an IP address, but it is still verified.
      ...(net.isIP(serverName) === 0 ? { servername: serverName } : {}),
      checkServerIdentity: (_name, seen) => tls.checkServerIdentity(serverName, seen),
      minVersion: "TLSv1.2",
      ...clientKeyExchange,
    };
    return established(() => tls.connect(options), { address, event: "secureConnect", signal });
  }

  async listen(address: Address, onConnection: (connection: Connection) => void): Promise<Listener> {
    const { ca, certificate, key, asksForCertificates = false } = this.#options;
    const server = tls.createServer({
      ...defined({ ca, cert: certificate, key }),
      requestCert: asksForCertificates,
      rejectUnauthorized: asksForCertificates,
      minVersion: "TLSv1.2",
    });
    server.on("secureConnection", (socket) => onConnection(new TcpConnection(socket)));
    // A failed handshake affects only its connection.
    server.on("tlsClientError", () => {});
    await listenOn(server, address);
    return { address: boundAddress(server), close: async () => void server.close() };
  }
}
