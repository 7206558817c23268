/** A link to the public store that answers one request at a time, in order. It measures waits in requests, not in time. */

import type { Clock } from "../../io/clock.ts";
import type { MemoryCluster } from "../memory/cluster.ts";

export const coldModel = { path: "/public/cold", files: 48 };
export const bulkModel = { path: "/public/bulk", files: 15 * coldModel.files };

export class StoreLink {
  readonly #cluster: MemoryCluster;
  readonly #waiting: { readonly key: string; readonly answer: () => void }[] = [];
  #isLimited = true;

  /** Requests for the two models wait until `serveCold`. */
  constructor(cluster: MemoryCluster) {
    this.#cluster = cluster;
    const memory = cluster.memory(coldModel.path);
    const read = memory.read.bind(memory);
    memory.read = async (key, options) => {
      if (this.#isLimited && /^(cold|bulk)\//.test(key))
        await new Promise<void>((answer) => this.#waiting.push({ key, answer }));
      return read(key, options);
    };
  }

  get isBusy(): boolean {
    return this.#waiting.length > 0;
  }

  fill({ path, files }: typeof coldModel): void {
    for (let number = 0; number < files; number++) this.#cluster.put(`${path}/${number}`, `${path} ${number}`);
  }

  /** Returns the number of requests that were answered until the cold model had all its files. */
  async serveCold(clock: Clock, signal: AbortSignal): Promise<number> {
    const served = new Set<string>();
    let count = 0;
    while (served.size < coldModel.files) {
      const request = this.#waiting.shift();
      request?.answer();
      count += Number(request !== undefined);
      if (request?.key.startsWith("cold/") === true) served.add(request.key);
      await clock.sleep(1, signal);
    }
    return count;
  }

  open(): void {
    this.#isLimited = false;
    for (const { answer } of this.#waiting.splice(0)) answer();
  }
}
