/** Builds the connections to other workers, and what is known about them. */

import { HttpClient } from "../../io/http/client.ts";
import { nodeHeader } from "../../rpc/access-updates.ts";
import type { WorkerContext } from "../options.ts";
import { PeerBandwidth } from "../peers/bandwidth.ts";
import { Holders } from "../peers/holders.ts";
import { Members } from "../peers/members.ts";
import { PlainBlocks } from "../peers/plain-blocks.ts";
import { ThroughputMonitor } from "../peers/throughput-monitor.ts";
import { PeerClient } from "./peer-client.ts";

export type PeeringParts = ReturnType<typeof makePeering>;

export function makePeering(context: WorkerContext) {
  const { id, place, clock, random, limits, threads, tls: clusterTls, metrics, links, nodeToken } = context;
  const members = new Members({ self: id, place, clock });
  const few = { connectionsPerOriginMax: limits.peerControlConnectionsMax };
  const headers = nodeToken === undefined ? {} : { [nodeHeader]: nodeToken };
  const many = { connectionsPerOriginMax: limits.peerConnectionsMax, keptMs: limits.peerIdleMs };
  const bulk = new HttpClient({ clock, clusterTls, headers, threads, limits: many });
  const control = new HttpClient({ clock, clusterTls, headers, limits: few });
  const onBytes = (bytes: number): void => metrics.peerBytesIn(bytes);
  const plainBlocks =
    clusterTls !== undefined && context.hasPlainBlocks === true
      ? new PlainBlocks({ clock, place, members, control, plain: new HttpClient({ clock, threads, limits: many }) })
      : undefined;
  clusterTls?.revoked.onChange(() => plainBlocks?.discardTokens());
  const peers = new PeerClient({
    http: bulk,
    control,
    plain: plainBlocks,
    clock,
    limits: limits.peer,
    onBytes,
    cache: context.cache,
  });
  const throughput = new ThroughputMonitor({
    clock,
    random,
    members,
    peers,
    receivedBytes: () => metrics.receivedBytes,
  });
  const holders = new Holders({
    self: id,
    members,
    clock,
    ask: (file) =>
      links.describe(file).then(
        (reply) => reply.holders,
        () => undefined,
      ),
    holdings: async (worker, file) => {
      const address = members.address(worker);
      return address === undefined ? undefined : peers.holdings(address, file);
    },
  });
  return {
    members,
    bulk,
    control,
    peers,
    throughput,
    holders,
    plainBlocks,
    bandwidth: new PeerBandwidth(clock, context.peerRate),
  };
}
