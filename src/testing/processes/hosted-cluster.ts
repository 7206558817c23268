/**
 * A master and a worker on one host of a `HostNetwork`, with the chart's security: its own CA, a worker certificate,
 * access control and a key for secrets. They use the default ports.
 */

import { mkdir, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { MiB } from "../../base/units.ts";
import { connect, type HeadpondClient } from "../../client/connect.ts";
import { newSecretKey } from "../../io/crypto/seal.ts";
import { HttpClient } from "../../io/http/client.ts";
import { NodeClock } from "../../io/node-clock.ts";
import { MutualTls } from "../../io/tls/mutual-tls.ts";
import { type CliResult, runCli } from "./cluster.ts";
import { makeClusterSecurity } from "./cluster-security.ts";
import type { HostNetwork } from "./network-namespaces.ts";
import { ProcessCluster } from "./process-cluster.ts";

export type HostedCluster = {
  /** An administrator's client, on the host `self`. */
  readonly client: HeadpondClient;
  /** Runs the CLI as an administrator. */
  readonly run: (...args: readonly string[]) => Promise<CliResult>;
  readonly logs: () => string;
  readonly workerPid: number;
  /** Starts one more worker on the host, and returns its pid. */
  readonly addWorker: (id: string) => Promise<number>;
  /** The sum of a metric without labels over all workers. */
  readonly metric: (name: string) => Promise<number>;
};

/** The processes end with the namespaces. `settings` are added to the master's. */
export async function startHostedCluster(
  network: HostNetwork,
  host: string,
  parent: string,
  settings: object = {},
): Promise<HostedCluster> {
  const directory = join(parent, host);
  const ip = network.address(host);
  await mkdir(directory);
  const security = await makeClusterSecurity(directory, "headpond.headpond.svc");
  const { token, tls } = security.client;
  const secretsFile = join(directory, "secrets.key");
  await writeFile(secretsFile, newSecretKey(), { mode: 0o600 });
  const processes = new ProcessCluster(directory);
  const onHost = { host: ip, prefix: network.prefix(host) };
  const sections = { ...security.master, cluster: { name: host }, ...settings };
  const master = await processes.startMaster({ ...onHost, settings: { secretsFile }, sections });
  const { masters } = processes;
  const pages: string[] = [];
  const startWorker = (id: string) => {
    const [data, http] = [`${ip}:${7080 + 10 * pages.length}`, `${ip}:${7081 + 10 * pages.length}`];
    pages.push(http);
    // It has to find its own address.
    const own = { advertise: undefined, files: "ready", place: `${host}/region/zone/${id}`, data, http };
    return processes.startWorker(id, { ...onHost, capacity: "4GiB", settings: own, sections: security.worker });
  };
  const worker = await startWorker(host);
  return {
    client: connect({ masters, token, tls }),
    run: (...args) => runCli([...args, "--masters", masters.join()], directory, undefined, security.environment),
    workerPid: worker.process.pid,
    addWorker: async (id) => (await startWorker(id)).process.pid,
    metric: async (name) => {
      const clock = new NodeClock();
      const http = new HttpClient({
        clock,
        clusterTls: new MutualTls({ ...tls, clock }),
        headers: { authorization: `Bearer ${token}` },
      });
      const read = async (page: string) =>
        (await http.request({ method: "GET", url: `http://${page}/metrics` })).text(MiB);
      await using _ = { [Symbol.asyncDispose]: () => http.close() };
      const texts = await Promise.all(pages.map(read));
      return texts.reduce((sum, text) => sum + Number(new RegExp(`^${name} (.*)$`, "m").exec(text)?.[1] ?? 0), 0);
    },
    logs: () =>
      [master, worker].map(({ process }) => `== ${host} ${process.name}\n${process.log.slice(-2000)}`).join("\n"),
  };
}
