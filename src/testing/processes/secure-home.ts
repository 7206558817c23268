/** A cluster on loopback with the chart's security: TLS, worker certificates and access control. It serves a directory. */

import { mkdir } from "node:fs/promises";
import { setTimeout as sleep } from "node:timers/promises";
import { parseAddress } from "../../base/address.ts";
import { connect, type HeadpondClient } from "../../client/connect.ts";
import { digestHex } from "../../io/hash/hash.ts";
import type { Address } from "../../io/network.ts";
import { makeClusterSecurity } from "./cluster-security.ts";
import { ProcessCluster } from "./process-cluster.ts";
import { type StartedRole, type StartOptions } from "./role-process.ts";

export type SecureHome = AsyncDisposable & {
  /** PEM. Its certificates name `home.internal`, and no address. */
  readonly ca: string;
  /** May read `/models`. Its id is `site`. */
  readonly siteToken: string;
  readonly admin: HeadpondClient;
  readonly workers: readonly StartedRole[];
  readonly dataAddresses: readonly Address[];
};

/** Mounts `store` at `/models`. */
export async function startSecureHome(
  directory: string,
  store: string,
  workerCount: number,
  options: StartOptions = {},
): Promise<SecureHome> {
  await mkdir(directory, { recursive: true });
  const security = await makeClusterSecurity(directory, "home.internal");
  await using stack = new AsyncDisposableStack();
  const processes = stack.use(new ProcessCluster(directory));
  await processes.startMaster({ sections: security.master, ...options });
  const workers: StartedRole[] = [];
  while (workers.length < workerCount)
    workers.push(await processes.startWorker(`h${workers.length}`, { sections: security.worker, ...options }));
  const admin = stack.use(connect({ masters: processes.masters, ...security.client }));
  await admin.mount("/models", `file://${store}`, { readOnly: true });
  await admin.permissions.change({
    addCredentials: [{ id: "site", name: "site", hash: digestHex("sha256", "secret") }],
    grant: [{ to: "site", right: "read", path: "/models" }],
  });
  while ((await admin.workers()).workers.length < workerCount) await sleep(20);
  const registered = (await admin.workers()).workers.toSorted((a, b) => a.id.localeCompare(b.id));
  const started = stack.move();
  return {
    ca: security.client.tls.ca,
    siteToken: "hp_site_secret",
    admin,
    workers,
    dataAddresses: registered.map(({ data }) => parseAddress(data)),
    [Symbol.asyncDispose]: () => started.disposeAsync(),
  };
}
