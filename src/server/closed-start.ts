/** Refuses to start a node that is set up for the network, but would serve nobody there (io/local-rule.ts). */

import { lookup } from "node:dns/promises";
import { isLoopback, isWildcardHost, parseMasterAddress } from "../base/address.ts";
import type { Config } from "../base/config.ts";
import { HeadpondError } from "../base/errors.ts";
import { waysOut } from "../io/local-rule.ts";
import { advertisedHost, knownHost, type Runtime } from "./serve.ts";

type Credentials = Pick<Runtime, "network" | "nodeToken">;

/** Masters, peers and clients call a worker, so the masters' own `cluster.open` is not enough. */
export async function requireWorkerCanServe(config: Config, { network, nodeToken }: Credentials): Promise<void> {
  if (config["cluster.open"] || network.tls !== undefined || nodeToken !== undefined) return;
  await requireLoopback("its master", config["worker.masters"].map(hostOf));
  await requireLoopback("this worker", [advertisedHost(config["worker.data"].host, config["worker.advertise"])]);
}

/** `seeds` are the masters that it joins. */
export async function requireMasterCanServe(
  config: Config,
  { network, nodeToken }: Credentials,
  seeds: readonly string[] = [],
): Promise<void> {
  if (config["cluster.open"] || network.tls !== undefined) return;
  // Only a certificate is a credential at the Raft port.
  if (nodeToken !== undefined && config["journal.type"] !== "raft") return;
  const members = Object.values(config["journal.raft.members"]).map(({ host }) => host);
  await requireLoopback("this master", [knownHost(config["master.rpc"].host, config) ?? "127.0.0.1"]);
  await requireLoopback("another master", [...members, ...seeds.map(hostOf)]);
}

function hostOf(address: string): string {
  return parseMasterAddress(address).host;
}

async function requireLoopback(node: string, hosts: readonly string[]): Promise<void> {
  for (const host of hosts) {
    const found = await lookup(host, { all: true }).catch(() => []);
    if (found.some(({ address }) => isLoopback({ host: address, port: 0 }) || isWildcardHost(address))) continue;
    const cause = `${node} is at ${host}, but without TLS a node serves only callers on loopback`;
    throw new HeadpondError("invalid", `cannot start: ${cause}: ${waysOut}`);
  }
}
