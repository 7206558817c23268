/** Opens a log in a shared store by URI, for the offline journal tools. */

import { NodeDisk } from "../../io/disk/node-disk.ts";
import { silentLogger } from "../../io/logger.ts";
import { NodeClock } from "../../io/node-clock.ts";
import { openSharedStore } from "../../journal/stores/open-shared-store.ts";
import type { SharedStore } from "../../journal/stores/shared-store.ts";
import { SharedLogAtRest } from "../../journal/tools/shared-inspect.ts";

export function isStoreUri(text: string): boolean {
  return text.includes("://");
}

/** Returns the values of `--store-option`. */
export function storeOptions(flags: Readonly<Record<string, unknown>>): readonly string[] {
  return (flags["storeOption"] as readonly string[] | undefined) ?? [];
}

/** `settings` are `name=value` pairs, as in `journal.zookeeper.storeOptions`. */
export async function openStore(uri: string, settings: readonly string[]): Promise<SharedStore> {
  const options: Record<string, string> = {};
  for (const setting of settings) {
    const at = setting.indexOf("=");
    options[at < 0 ? setting : setting.slice(0, at)] = at < 0 ? "" : setting.slice(at + 1);
  }
  const { Metrics } = await import("../../io/metrics.ts");
  return openSharedStore(uri, options, {
    disk: new NodeDisk({ isPrivate: true }),
    clock: new NodeClock(),
    logger: silentLogger,
    metrics: new Metrics(),
    environment: process.env,
  });
}

/** The store is closed afterwards. */
export async function withSharedLog<T>(
  uri: string,
  settings: readonly string[],
  signal: AbortSignal,
  run: (log: SharedLogAtRest, store: SharedStore) => Promise<T>,
): Promise<T> {
  const store = await openStore(uri, settings);
  try {
    return await run(await SharedLogAtRest.open({ store, clock: new NodeClock(), signal }), store);
  } finally {
    await store.close();
  }
}
