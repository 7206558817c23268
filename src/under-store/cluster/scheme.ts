/** The URI and the options of `headpond://` mounts. */

import { defined } from "../../base/defined.ts";
import { HeadpondError } from "../../base/errors.ts";
import { MutualTls } from "../../io/tls/mutual-tls.ts";
import { underStoreMetrics } from "../metrics.ts";
import { httpClient, requestGate, requestsMaxOf } from "../requests/connections.ts";
import { rereading } from "../rereading.ts";
import type { Opening, Scheme } from "../scheme.ts";
import { limitOptions, requestTimeoutMsDefault } from "../scheme.ts";
import type { UnderStore } from "../under-store.ts";
import { formatClusterUri, parseClusterUri } from "./uri.ts";

export const clusterScheme: Scheme = {
  options: { tls: "text", ca: "text", serverName: "text", token: "secret", site: "text", ...limitOptions },
  normalise: (uri) => formatClusterUri(parseClusterUri(uri)),
  open: openHeadpond,
};

async function openHeadpond(opening: Opening): Promise<UnderStore> {
  const { uri, options, dependencies } = opening;
  const { clock, logger, place: near } = dependencies;
  const place = parseClusterUri(uri);
  // By default, assume that the other cluster uses TLS if this one does, with a CA that both trust.
  const isLikeHere = options.oneOf("tls", ["on", "off"], "on") === "on";
  const ca = await options.authority();
  const serverName = options.text("serverName");
  if (ca === undefined ? serverName !== undefined : !isLikeHere) {
    throw new HeadpondError("invalid", "option serverName needs option ca, and ca cannot be used with tls=off");
  }
  const requestsMax = requestsMaxOf(options);
  const [{ connectThrough }, { HeadpondUnderStore }, { connectRemote }, { RelaySites }] = await Promise.all([
    import("../../client/connect.ts"),
    import("./headpond.ts"),
    import("./remote.ts"),
    import("./relay-sites.ts"),
  ]);
  const metrics = underStoreMetrics(dependencies.metrics);
  const requestTimeoutMs = options.durationMs("requestTimeout", requestTimeoutMsDefault);
  const token = await rereading(clock, () => options.secret("token"));
  const hasToken = (await token()) !== undefined;
  const proxies = ca === undefined ? undefined : (await options.outbound()).proxies;
  const remote = connectRemote({
    proxies,
    addresses: place.masters,
    ca,
    serverName,
    token: hasToken ? async () => (await token()) ?? "" : undefined,
    network: isLikeHere ? dependencies.network : undefined,
    guard: dependencies.guard,
    timeoutMs: requestTimeoutMs,
    clock,
    logger,
  });
  const { network } = remote;
  return new HeadpondUnderStore({
    place,
    site: options.text("site"),
    remote,
    random: opening.random,
    client: connectThrough(remote, {
      clientName: "under store",
      clock,
      logger,
      network,
      ...defined({ place: near }),
    }),
    // Extra connections keep liveness probes from queueing behind the block reads that they check on.
    http: httpClient(dependencies, 2 * requestsMax, { clusterTls: network.tls, fallbackProxies: proxies }),
    relays: new RelaySites({
      connect: (relay) => {
        const clusterTls = MutualTls.trusting({ ca: relay.ca, serverName: relay.serverName, clock, logger });
        return httpClient(dependencies, requestsMax, { clusterTls, fallbackProxies: proxies });
      },
      clock,
      logger,
      onRequest: (outcome) => metrics.request({ store: formatClusterUri(place), operation: "read-relay", outcome }),
    }),
    gate: requestGate(opening, formatClusterUri(place), place.masters.join()),
    clock,
    metrics,
    near,
    requestTimeoutMs,
  });
}
