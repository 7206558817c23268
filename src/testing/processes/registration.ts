/** Waits for workers to register. A worker prints its ready line before that, because it also serves without a master. */

import { polling } from "../until.ts";
import type { StartedRole } from "./role-process.ts";

/**
 * Resolves when `workers`, which are all of the cluster's and have empty caches, are attached with their gateways, and
 * live on each of `masters`. It uses probes and metrics, which need no credentials whatever the cluster's security.
 */
export async function untilRegistered(masters: readonly StartedRole[], workers: readonly StartedRole[]): Promise<void> {
  const details = () => [...masters, ...workers].map(({ process }) => `${process.name}:\n${process.log}`).join("\n");
  const until = polling({ timeoutMs: 60_000, intervalMs: 20, details });
  for (const worker of workers)
    await until(`${worker.process.name} is attached`, async () => (await get(worker, "/readyz")) === "ready\n");
  for (const master of workers.length === 0 ? [] : masters) {
    await until(`${master.process.name} has ${workers.length} live workers`, async () =>
      (await get(master, "/metrics")).includes(`\nheadpond_master_workers{state="live"} ${workers.length}\n`),
    );
  }
}

async function get({ ready }: StartedRole, path: string): Promise<string> {
  return (await fetch(`${ready.endpoints["http"]}${path}`)).text();
}
