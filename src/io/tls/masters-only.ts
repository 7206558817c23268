/**
 * Restricts a network to traffic between masters: neither end may have a worker's or a client's certificate, and a caller
 * without a certificate must pass the local rule.
 */

import { formatAddress } from "../../base/address.ts";
import { HeadpondError } from "../../base/errors.ts";
import type { Clock } from "../clock.ts";
import { LocalRule, refusalOf } from "../local-rule.ts";
import type { Logger } from "../logger.ts";
import type { Connection, Network } from "../network.ts";
import { refusalBytes } from "./reasons.ts";

/** Time for a rejected peer to read the reason. */
const lingerMs = 1000;

export function mastersOnly(
  network: Network,
  { clock, logger, isOpen }: { readonly clock: Clock; readonly logger: Logger; readonly isOpen?: boolean | undefined },
): Network {
  const local = new LocalRule({ isOpen });
  return {
    tls: network.tls,
    connect: async (address, signal) => {
      const connection = await network.connect(address, signal);
      const refusal = limitOf(connection, formatAddress(address));
      if (refusal === undefined) return connection;
      connection.destroy();
      throw refusal;
    },
    listen: (address, onConnection) =>
      network.listen(address, (connection) => {
        const refusal = local.admits(connection) ? limitOf(connection, connection.remote) : refusalOf(connection);
        if (refusal === undefined) return onConnection(connection);
        logger.warn("a connection was refused", { remote: connection.remote, reason: refusal.message });
        connection.onData = () => {};
        connection.write(refusalBytes(refusal, 403));
        connection.end();
        clock.timer(lingerMs, () => connection.destroy());
      }),
  };
}

function limitOf({ certificate }: Connection, peer: string): HeadpondError | undefined {
  if (certificate?.limitedTo === undefined) return undefined;
  return new HeadpondError(
    "unauthenticated",
    `${peer} has a ${certificate.limitedTo} certificate (${certificate.name}), and the journal port is only for masters`,
  );
}
