/** A link to the public store on which two loads compete. It measures waits in requests, not in time. */

import type { Clock } from "../../io/clock.ts";
import { smallBytes } from "../../worker/cache/index-file.ts";
import type { MemoryCluster } from "../memory/cluster.ts";

export const coldModel = { path: "/public/cold", files: 32 };
export const bulkModel = { path: "/public/bulk", files: 15 * coldModel.files };
/** Smaller files hardly queue. */
const fileBytes = smallBytes + 1;
/** The pause after a turn that the cold model has missed. */
const idleMs = 20;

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
    for (let number = 0; number < files; number++)
      this.#cluster.put(`${path}/${number}`, Buffer.alloc(fileBytes, `${path} ${number}`));
  }

  /**
   * Answers the two models in turn, so the cold one waits only while the workers hold its requests back. Returns the number
   * of requests that were answered until it had all its files.
   */
  async serveCold(clock: Clock, signal: AbortSignal): Promise<number> {
    const served = new Set<string>();
    let count = 0;
    while (served.size < coldModel.files) {
      const [cold, bulk] = [this.#answer("cold/"), this.#answer("bulk/")];
      count += Number(cold !== undefined) + Number(bulk !== undefined);
      if (cold === undefined) await clock.sleep(idleMs, signal);
      else served.add(cold);
    }
    return count;
  }

  open(): void {
    this.#isLimited = false;
    for (const { answer } of this.#waiting.splice(0)) answer();
  }

  #answer(prefix: string): string | undefined {
    const at = this.#waiting.findIndex(({ key }) => key.startsWith(prefix));
    const [request] = at < 0 ? [] : this.#waiting.splice(at, 1);
    request?.answer();
    return request?.key;
  }
}
