/** A secure home and its sites as processes on loopback, with one worker each, and the steps of a rollout of one model. */

import { mkdir } from "node:fs/promises";
import { join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { formatAddress } from "../../base/address.ts";
import { present } from "../../base/assert.ts";
import { connect, type HeadpondClient } from "../../client/connect.ts";
import { safetensors } from "../fixtures/weight-files.ts";
import { writeModel } from "./cluster.ts";
import { ProcessCluster } from "./process-cluster.ts";
import { type StartOptions } from "./role-process.ts";
import { startSecureHome } from "./secure-home.ts";

export const chat = "/models/acme/chat";
const stepMsMax = 60_000;

export function filesOfVersion(number: number): Record<string, string | Buffer> {
  return { "config.json": "{}", "model.safetensors": safetensors([1 << 20], number) };
}

/** The sites are called `s0`, `s1` and so on. `started` stops everything. */
export async function startHomeAndSites(
  directory: string,
  started: AsyncDisposableStack,
  options: { readonly home: StartOptions; readonly sites: readonly StartOptions[] },
) {
  const store = join(directory, "store");
  await mkdir(store);
  const { admin: home, dataAddresses } = started.use(
    await startSecureHome(join(directory, "home"), store, 1, options.home),
  );
  const address = formatAddress(present(dataAddresses[0], "home has a worker"));
  const sites: HeadpondClient[] = [];
  for (const [i, each] of options.sites.entries()) {
    const { invitation } = await home.sites.invite(`s${i}`, ["/models"], { address });
    const { client } = await startSite(join(directory, `s${i}`), invitation, started, each);
    sites.push(client);
  }
  const publish = async (number: number, files = filesOfVersion(number)): Promise<void> => {
    await writeModel(join(store, `acme/chat/v${number}`), files);
    for await (const _ of home.sync("/models", { recursive: true }));
  };
  return { home, sites, publish };
}

/** `settings` are those of its worker. */
export async function startSite(
  directory: string,
  invitation: string,
  started: AsyncDisposableStack,
  options: StartOptions,
  settings: object = {},
) {
  await mkdir(directory);
  const processes = started.use(new ProcessCluster(directory));
  const sections = { site: { invitation } };
  await processes.startMaster({ sections, ...options });
  await processes.startWorker("w1", { capacity: "1GiB", settings, ...options });
  return { client: started.use(connect({ masters: processes.masters })) };
}

/** Waits until the alias points to the version, and a worker has it. */
export async function serves(client: HeadpondClient, number: number): Promise<void> {
  const startMs = performance.now();
  const path = `${chat}/v${number}`;
  const isCached = async (): Promise<boolean> =>
    (await client.policies.versions({ path })).some(({ readyOn }) => readyOn.length > 0);
  while ((await client.aliases.list({ historyMax: 0 }))[0]?.target.path !== path || !(await isCached())) {
    if (performance.now() - startMs > stepMsMax) {
      const jobs = await client.jobs();
      throw new Error(`v${number} is not served: ${JSON.stringify([await client.rollouts.list(), jobs])}`);
    }
    await sleep(20);
  }
}
