/** Runs the slow store's proxy on a thread of its own, so that its work does not delay the client that is measured. */

import { once } from "node:events";
import { isMainThread, parentPort, Worker, workerData } from "node:worker_threads";
import { type SlowStore, type SlowStoreOptions, startSlowStore } from "../../src/testing/processes/slow-store.ts";

type Options = Omit<SlowStoreOptions, "onRequest">;

const countIntervalMs = 10;

export async function startSlowStoreThread(options: Options): Promise<SlowStore> {
  const uploaded = new BigInt64Array(new SharedArrayBuffer(8));
  const thread = new Worker(new URL(import.meta.url), { workerData: { options, uploaded } });
  const [endpoint] = (await once(thread, "message")) as [string];
  return {
    endpoint,
    get uploadedBytes() {
      return Number(Atomics.load(uploaded, 0));
    },
    [Symbol.asyncDispose]: async () => void (await thread.terminate()),
  };
}

if (!isMainThread) {
  const { options, uploaded } = workerData as { readonly options: Options; readonly uploaded: BigInt64Array };
  const store = await startSlowStore(options);
  setInterval(() => Atomics.store(uploaded, 0, BigInt(store.uploadedBytes)), countIntervalMs);
  parentPort?.postMessage(store.endpoint);
}
