/**
 * A master and a worker on one host of a `HostNetwork`, with the chart's security: its own CA, a worker certificate,
 * access control and a key for secrets. They use the default ports.
 */

import { mkdir, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { MiB } from "../../base/units.ts";
import { connect, type HeadpondClient } from "../../client/connect.ts";
import { randomSecret } from "../../io/crypto/random-secret.ts";
import { newSecretKey } from "../../io/crypto/seal.ts";
import { HttpClient } from "../../io/http/client.ts";
import { NodeClock } from "../../io/node-clock.ts";
import { issue, makeAuthority } from "../../io/tls/authority.ts";
import { MutualTls } from "../../io/tls/mutual-tls.ts";
import { type CliResult, runCli } from "./cluster.ts";
import type { HostNetwork } from "./network-namespaces.ts";
import { startConfiguredRole } from "./role-process.ts";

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
  const serverName = "headpond.headpond.svc";
  await mkdir(directory);
  const save = async (name: string, text: string): Promise<string> => {
    await writeFile(join(directory, name), text, { mode: 0o600 });
    return join(directory, name);
  };
  const authority = await makeAuthority(host, Date.now(), 2);
  const ca = await save("ca.crt", authority.certificate);
  const tlsOf = async (use: "master" | "worker" | "client") => {
    const issued = await issue(authority, { names: [use, serverName], use, nowMs: Date.now(), days: 1 });
    const certificate = await save(`${use}.crt`, issued.certificate);
    const key = await save(`${use}.key`, issued.key);
    return { mode: "require", ca, certificate, key, serverName } as const;
  };
  const token = `hp_first_${randomSecret()}`;
  const masters = [`${ip}:7070`];
  const options = { prefix: network.prefix(host) };
  const secretsFile = await save("secrets.key", newSecretKey());
  const master = await startConfiguredRole(
    "master",
    "master",
    directory,
    {
      cluster: { name: host },
      master: { dir: join(directory, "master"), rpc: masters[0], http: `${ip}:7071`, secretsFile },
      access: { initialTokenFile: await save("token", token) },
      tls: await tlsOf("master"),
      ...settings,
    },
    options,
  );
  const workerTls = await tlsOf("worker");
  const pages: string[] = [];
  const startWorker = (id: string) => {
    const data = `${ip}:${7080 + 10 * pages.length}`;
    const http = `${ip}:${7081 + 10 * pages.length}`;
    pages.push(http);
    const dirs = [{ path: join(directory, `cache-${id}`), capacity: "4GiB" }];
    const config = { id, masters, dirs, files: "ready", place: `${host}/region/zone/${id}`, data, http };
    return startConfiguredRole(`worker-${id}`, "worker", directory, { worker: config, tls: workerTls }, options);
  };
  const worker = await startWorker(host);
  const tls = await tlsOf("client");
  const config = await save("client.yaml", JSON.stringify({ tls }));
  return {
    client: connect({ masters, token, tls }),
    run: (...args) =>
      runCli([...args, "--masters", masters.join(), "--config", config], directory, undefined, {
        HEADPOND_TOKEN: token,
      }),
    workerPid: Number(worker.process.child.pid),
    addWorker: async (id) => Number((await startWorker(id)).process.child.pid),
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
