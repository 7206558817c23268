/** A cluster on loopback with the chart's security: TLS, worker certificates and access control. It serves a directory. */

import { mkdir, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { connect, type HeadpondClient } from "../../client/connect.ts";
import { digestHex } from "../../io/hash/hash.ts";
import type { Address } from "../../io/network.ts";
import { issue, makeAuthority } from "../../io/tls/authority.ts";
import { freePorts, type StartedRole, type StartOptions, startConfiguredRole } from "./role-process.ts";

export type SecureHome = AsyncDisposable & {
  /** PEM. Its certificates name `home.internal`, and no address. */
  readonly ca: string;
  /** May read `/models`. Its id is `site`. */
  readonly siteToken: string;
  readonly admin: HeadpondClient;
  readonly workers: readonly StartedRole[];
  readonly dataAddresses: readonly Address[];
  /** Replaces the master with one of this checkout. */
  readonly upgradeMaster: () => Promise<void>;
};

const serverName = "home.internal";
const host = "127.0.0.1";

/** Mounts `store` at `/models`. */
export async function startSecureHome(
  directory: string,
  store: string,
  workerCount: number,
  options: StartOptions = {},
): Promise<SecureHome> {
  await mkdir(directory, { recursive: true });
  const authority = await makeAuthority("home", Date.now(), 2);
  const tlsOf = async (name: string, use: "master" | "worker" | "client") => {
    const issued = await issue(authority, { names: [name, serverName], use, nowMs: Date.now(), days: 1 });
    return { ca: authority.certificate, ...issued, serverName };
  };
  const [rpc, ...ports] = await freePorts(2 + 2 * workerCount);
  const masters = [`${host}:${rpc}`];
  const token = `hp_first_${digestHex("sha256", crypto.randomUUID())}`;
  const initialTokenFile = join(directory, "token");
  await writeFile(initialTokenFile, token, { mode: 0o600 });
  const roles: StartedRole[] = [];
  const admin = connect({ masters, token, tls: await tlsOf("admin", "client") });
  const stop = async (): Promise<void> => {
    await admin.close();
    await Promise.all(roles.map(({ process }) => process.stop("SIGKILL")));
  };
  try {
    const master = { dir: join(directory, "master"), rpc: masters[0], http: `${host}:${ports.pop()}` };
    const config = { master, tls: await tlsOf("m", "master"), access: { initialTokenFile } };
    roles.push(await startConfiguredRole("master", "master", directory, config, options));
    const dataAddresses = ports.splice(0, workerCount).map((port) => ({ host, port }));
    for (const [index, { port }] of dataAddresses.entries()) {
      const id = `h${index}`;
      const dirs = [{ path: join(directory, id), capacity: "10GiB" }];
      const worker = { id, masters, dirs, advertise: host, data: `${host}:${port}`, http: `${host}:${ports[index]}` };
      roles.push(
        await startConfiguredRole(id, "worker", directory, { worker, tls: await tlsOf(id, "worker") }, options),
      );
    }
    await admin.mount("/models", `file://${store}`, { readOnly: true });
    await admin.permissions.change({
      addCredentials: [{ id: "site", name: "site", hash: digestHex("sha256", "secret") }],
      grant: [{ to: "site", right: "read", path: "/models" }],
    });
    while ((await admin.workers()).workers.length < workerCount) await sleep(20);
    const home = { ca: authority.certificate, siteToken: "hp_site_secret", admin, dataAddresses };
    const upgradeMaster = async (): Promise<void> => {
      await roles[0]?.process.stop("SIGTERM");
      roles[0] = await startConfiguredRole("master", "master", directory, config, {});
    };
    return { ...home, upgradeMaster, workers: roles.slice(1), [Symbol.asyncDispose]: stop };
  } catch (error) {
    await stop();
    throw error;
  }
}
