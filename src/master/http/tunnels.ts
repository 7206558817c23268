/** Decides who may open a tunnel, and where to: callers that may see the cluster's status, to its masters and workers. */

import { parseAddress } from "../../base/address.ts";
import { HeadpondError } from "../../base/errors.ts";
import { Type } from "../../base/schema.ts";
import type { Clock } from "../../io/clock.ts";
import { serveTunnel, tunnelPath, tunnelProtocol } from "../../io/http/tunnel.ts";
import type { Metrics } from "../../io/metrics.ts";
import type { MutualTls } from "../../io/tls/mutual-tls.ts";
import type { Route } from "./route.ts";

/** Open tunnels through one master. */
const tunnelsMax = 1024;

export type TunnelDependencies = {
  /** This master's RPC port. */
  readonly rpcAddress: () => string;
  readonly isAccessOn: () => boolean;
  /** Calls `check` after each change of the access policy. */
  readonly watchAccess: (check: () => void) => void;
  readonly tls: MutualTls | undefined;
  readonly clock: Clock;
  readonly metrics: Metrics;
};

export function tunnelRoute(dependencies: TunnelDependencies): Route {
  const { rpcAddress, isAccessOn, tls, clock, metrics } = dependencies;
  // A node sees a tunnel as a local caller, which may do everything once access control is off.
  const limited = new Set<() => void>();
  dependencies.watchAccess(() => {
    if (!isAccessOn()) for (const cut of limited) cut();
  });
  let openCount = 0;
  metrics.gauge("headpond_master_tunnels", "Connections that clients have open through this master", () => openCount);
  return {
    method: "GET",
    path: tunnelPath,
    operationId: "openTunnel",
    summary: `With \`Upgrade: ${tunnelProtocol}\`: a TCP connection to a master or worker.`,
    query: { to: "The node's address. Default: this master's RPC port." },
    reply: Type.String(),
    contentType: "application/octet-stream",
    serve: async ({ request, response, handlers, context }) => {
      if (request.headers["upgrade"] !== tunnelProtocol) {
        throw new HeadpondError("invalid", `${tunnelPath} needs the header Upgrade: ${tunnelProtocol}`);
      }
      const { masters, workers } = await handlers.clusterStatus({}, context);
      const to = request.query.get("to") ?? rpcAddress();
      const nodes = [rpcAddress(), ...masters.map(({ address }) => address), ...workers.map(({ data }) => data)];
      if (!nodes.includes(to)) {
        throw new HeadpondError("unavailable", `${to.slice(0, 256)} is not a master or worker of this cluster`);
      }
      if (openCount >= tunnelsMax) {
        throw new HeadpondError("overloaded", `${tunnelsMax} tunnels are open through this master: use another`);
      }
      const address = parseAddress(to);
      openCount++;
      const ended = new AbortController();
      const cut = (): void => ended.abort();
      if (isAccessOn()) limited.add(cut);
      const onClose = (): void => {
        openCount--;
        limited.delete(cut);
      };
      await serveTunnel(response, address, { tls, clock, signal: ended.signal, onClose });
    },
  };
}
