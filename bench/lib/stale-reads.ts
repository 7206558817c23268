/**
 * Counts stale reads, which must be zero. One client increments a value at the leader. Some readers use only one master
 * that is partitioned or frozen, and others the current leader. A response is stale if it is older than a write
 * acknowledged before the request. Refusals are acceptable.
 */

import { connect, type HeadpondClient } from "../../src/client/connect.ts";
import { breathe, concurrencyOf } from "./benchmark.ts";

export type StaleReads = {
  /** Questions that the pinned master answered with a value. */
  readonly answered: number;
  /** Answered reads of clients that follow the leader. */
  readonly answeredFollowing: number;
  readonly refused: number;
  readonly stale: number;
  /** The counter's highest acknowledged value. */
  readonly acknowledged: number;
};

const readers = concurrencyOf(8);
const followers = concurrencyOf(4);
const readTimeoutMs = 20_000;
/** Pause before a reader retries a refused request. */
const refusedPauseMs = 10;

export class StaleReadProbe {
  readonly #writer: HeadpondClient;
  readonly #pinned: HeadpondClient;
  readonly #path: string;
  #acknowledged = 0;
  #stopped = false;
  #answered = 0;
  #answeredFollowing = 0;
  #refused = 0;
  #stale = 0;
  readonly #loops: Promise<void>[] = [];

  private constructor(writer: HeadpondClient, pinned: HeadpondClient, path: string) {
    this.#writer = writer;
    this.#pinned = pinned;
    this.#path = path;
  }

  /** `writer` follows the leader, `pinned` is the RPC address of the master that is asked. */
  static async start(writer: HeadpondClient, pinned: string, path: string): Promise<StaleReadProbe> {
    await writer.create(path, { attributes: { n: "0" } });
    const client = connect({ masters: [pinned], follow: false, timeoutMs: readTimeoutMs });
    // The connection stands before anything happens to the master.
    await client.stat(path);
    const probe = new StaleReadProbe(writer, client, path);
    probe.#loops.push(probe.#countUp());
    for (let i = 0; i < readers; i++) probe.#loops.push(probe.#read(client));
    for (let i = 0; i < followers; i++) probe.#loops.push(probe.#read(writer));
    return probe;
  }

  /** Resolves when every request has been answered or refused. */
  async stop(): Promise<StaleReads> {
    this.#stopped = true;
    await Promise.all(this.#loops);
    await this.#pinned.close();
    return {
      answered: this.#answered,
      answeredFollowing: this.#answeredFollowing,
      refused: this.#refused,
      stale: this.#stale,
      acknowledged: this.#acknowledged,
    };
  }

  async #countUp(): Promise<void> {
    for (let next = 1; !this.#stopped; next++) {
      await this.#writer.setAttributes(this.#path, { set: { n: String(next) } });
      this.#acknowledged = next;
      await breathe();
    }
  }

  async #read(client: HeadpondClient): Promise<void> {
    while (!this.#stopped) {
      const floor = this.#acknowledged;
      try {
        const { attributes } = await client.stat(this.#path);
        if (client === this.#pinned) this.#answered++;
        else this.#answeredFollowing++;
        if (Number(attributes["n"]) < floor) this.#stale++;
      } catch {
        if (client === this.#pinned) this.#refused++;
        await new Promise((done) => setTimeout(done, refusedPauseMs));
      }
      await breathe();
    }
  }
}
