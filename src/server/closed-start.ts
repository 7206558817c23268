/** Refuses to start a node that is set up for other machines, but would serve none of them (io/local-rule.ts). */

import { lookup } from "node:dns/promises";
import { networkInterfaces } from "node:os";
import { isLoopback, isWildcardHost, parseAddressSetting, parseMasterAddress } from "../base/address.ts";
import type { Config } from "../base/config.ts";
import { HeadpondError } from "../base/errors.ts";
import { waysOut } from "../io/local-rule.ts";
import { knownHost, type Runtime } from "./serve.ts";

type Credentials = Pick<Runtime, "network" | "nodeToken">;

/** Masters and peers on other machines call a worker, so even the masters' own `cluster.open` is not enough. */
export async function requireWorkerCanServe(config: Config, { network, nodeToken }: Credentials): Promise<void> {
  if (config["cluster.open"] || network.tls !== undefined || nodeToken !== undefined) return;
  const host = await firstElsewhere(config["worker.masters"].map((text) => parseAddressSetting(text).host));
  if (host !== undefined) throw refusal(`the master at ${host} is on another machine`, "worker");
}

/** `seeds` are the masters that it joins. Only a certificate is a credential at the Raft port. */
export async function requireMasterCanServe(
  config: Config,
  { network, nodeToken }: Credentials,
  seeds: readonly string[] = [],
): Promise<void> {
  if (config["cluster.open"] || network.tls !== undefined) return;
  const type = config["journal.type"];
  if (type === "raft") {
    const members = [...Object.values(config["journal.raft.members"]), ...seeds.map(parseMasterAddress)];
    const host = await firstElsewhere(members.map((member) => member.host));
    if (host !== undefined) throw refusal(`the master at ${host} is on another machine`, "master");
  }
  // These masters find each other only after they have started.
  const host = type === "zookeeper" && nodeToken === undefined && knownHost(config["master.rpc"].host, config);
  if (host && !isLoopback({ host, port: 0 })) throw refusal(`other machines are to reach it at ${host}`, "master");
}

function refusal(reason: string, role: string): HeadpondError {
  return new HeadpondError(
    "invalid",
    `cannot start this ${role}: ${reason}, and without TLS it serves only callers on its own: ${waysOut}`,
  );
}

/** A name that does not resolve is not this machine's. */
async function firstElsewhere(hosts: readonly string[]): Promise<string | undefined> {
  const isOwn = (host: string): boolean =>
    isLoopback({ host, port: 0 }) ||
    isWildcardHost(host) ||
    Object.values(networkInterfaces()).some((all) => all?.some(({ address }) => address === host));
  for (const host of hosts) {
    const found = await lookup(host, { all: true }).catch(() => []);
    if (!found.some(({ address }) => isOwn(address))) return host;
  }
  return undefined;
}
