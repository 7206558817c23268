/**
 * Counts lost acknowledged writes, which must be zero. Some clients write to the current leader, and others only to one
 * master that is frozen or partitioned. Afterwards every acknowledged name is looked up. Refusals and unknown outcomes
 * are acceptable.
 */

import { connect, type HeadpondClient } from "../../src/client/connect.ts";
import { breathe, concurrencyOf, runOutstanding } from "./benchmark.ts";

export type LostWrites = {
  /** Acknowledged to clients that follow, and to those that are pinned to the master that was struck. */
  readonly acknowledged: number;
  readonly acknowledgedPinned: number;
  /** Number of pinned writes that were refused instead. */
  readonly refusedPinned: number;
  readonly lost: number;
};

const loops = concurrencyOf(8);
const pinnedLoops = concurrencyOf(50);
const pinnedTimeoutMs = 20_000;
const refusedPauseMs = 10;
const lookupsAtOnce = 64;

export class LostWriteProbe {
  readonly #client: HeadpondClient;
  readonly #pinned: HeadpondClient;
  readonly #directory: string;
  readonly #acknowledged: string[] = [];
  readonly #loops: Promise<void>[] = [];
  #acknowledgedPinned = 0;
  #refusedPinned = 0;
  #counter = 0;
  #stopped = false;

  private constructor(client: HeadpondClient, pinned: HeadpondClient, directory: string) {
    this.#client = client;
    this.#pinned = pinned;
    this.#directory = directory;
  }

  /** `client` follows the leader. `pinned` is the RPC address of the master that will get the fault. */
  static async start(client: HeadpondClient, pinned: string, directory: string): Promise<LostWriteProbe> {
    await client.mkdir(directory);
    const own = connect({ masters: [pinned], follow: false, timeoutMs: pinnedTimeoutMs });
    await own.stat(directory);
    const probe = new LostWriteProbe(client, own, directory);
    for (let i = 0; i < loops; i++) probe.#loops.push(probe.#write(client, false));
    for (let i = 0; i < pinnedLoops; i++) probe.#loops.push(probe.#write(own, true));
    return probe;
  }

  /** Resolves when every write has been answered, and every acknowledged one has been looked up. */
  async stop(): Promise<LostWrites> {
    this.#stopped = true;
    await Promise.all(this.#loops);
    await this.#pinned.close();
    let lost = 0;
    await runOutstanding(this.#acknowledged.length, lookupsAtOnce, async (i) => {
      const path = this.#acknowledged[i] as string;
      await this.#client.stat(path).catch((error: unknown) => {
        if ((error as { readonly code?: string }).code !== "not-found") throw error;
        lost++;
      });
    });
    return {
      acknowledged: this.#acknowledged.length - this.#acknowledgedPinned,
      acknowledgedPinned: this.#acknowledgedPinned,
      refusedPinned: this.#refusedPinned,
      lost,
    };
  }

  async #write(client: HeadpondClient, isPinned: boolean): Promise<void> {
    while (!this.#stopped) {
      const path = `${this.#directory}/${this.#counter++}`;
      try {
        await client.create(path);
        this.#acknowledged.push(path);
        if (isPinned) this.#acknowledgedPinned++;
      } catch {
        if (isPinned) this.#refusedPinned++;
        await new Promise((done) => setTimeout(done, refusedPauseMs));
      }
      await breathe();
    }
  }
}
