/** Restricts a network to traffic between masters: neither end may have a worker's or a client's certificate. */

import { formatAddress } from "../../base/address.ts";
import { HeadpondError } from "../../base/errors.ts";
import type { Connection, Network } from "../network.ts";
import { refusalBytes } from "./reasons.ts";

/** Time for a rejected peer to read the reason. */
const lingerMs = 1000;

export function mastersOnly(network: Network): Network {
  const { tls } = network;
  if (tls === undefined) return network;
  return {
    tls,
    connect: async (address, signal) => {
      const connection = await network.connect(address, signal);
      const refusal = refusalOf(connection, formatAddress(address));
      if (refusal === undefined) return connection;
      connection.destroy();
      throw refusal;
    },
    listen: (address, onConnection) =>
      network.listen(address, (connection) => {
        const refusal = refusalOf(connection, connection.remote);
        if (refusal === undefined) return onConnection(connection);
        tls.logger.warn("a connection was refused", { remote: connection.remote, reason: refusal.message });
        connection.onData = () => {};
        connection.write(refusalBytes(refusal, 403));
        connection.end();
        tls.clock.timer(lingerMs, () => connection.destroy());
      }),
  };
}

function refusalOf({ certificate }: Connection, peer: string): HeadpondError | undefined {
  if (certificate?.limitedTo === undefined) return undefined;
  return new HeadpondError(
    "unauthenticated",
    `${peer} has a ${certificate.limitedTo} certificate (${certificate.name}), and the journal port is only for masters`,
  );
}
