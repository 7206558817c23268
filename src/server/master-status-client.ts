/** Queries other masters for their status, for shared journals, which have no peer traffic. */

import { connect, type HeadpondClient } from "../client/connect.ts";
import type { Network } from "../io/network.ts";
import type { AskMember } from "../journal/shared/members.ts";
import type { Runtime } from "./serve.ts";

const askTimeoutMs = 1000;
/** Maximum cached connections. Beyond it, all are closed and reopened on demand. */
const clientsMax = 32;

export class MasterStatusClient {
  readonly #clients = new Map<string, HeadpondClient>();
  readonly #network: Network;
  readonly #nodeToken: string | undefined;
  #isClosed = false;

  constructor({ network, nodeToken }: Pick<Runtime, "network" | "nodeToken">) {
    this.#network = network;
    this.#nodeToken = nodeToken;
  }

  /** Returns the progress and wall clock of the master at `rpc`. Rejects if it does not respond. */
  async about(rpc: string): ReturnType<AskMember> {
    const client = this.#client(rpc);
    const options = { timeoutMs: askTimeoutMs };
    const [{ appliedIndex, health, declaredDigest }, { wallMs, version }] = await Promise.all([
      client.journalStatus(options),
      client.serverInfo(options),
    ]);
    return { appliedIndex, wallMs, software: version, health, declaredDigest };
  }

  async close(): Promise<void> {
    this.#isClosed = true;
    const clients = [...this.#clients.values()];
    this.#clients.clear();
    await Promise.all(clients.map((client) => client.close()));
  }

  #client(rpc: string): HeadpondClient {
    const present = this.#clients.get(rpc);
    if (present !== undefined) return present;
    if (this.#isClosed) throw new Error("the connections to other masters are closed");
    if (this.#clients.size >= clientsMax) {
      for (const client of this.#clients.values()) client.close().catch(() => {});
      this.#clients.clear();
    }
    const token = this.#nodeToken === undefined ? {} : { token: this.#nodeToken };
    const made = connect({ masters: [rpc], follow: false, clientName: "master", network: this.#network, ...token });
    this.#clients.set(rpc, made);
    return made;
  }
}
