/**
 * The exchange by which masters that have not started yet find out that no cluster exists (docs/formats/peers.md). A
 * waiting master answers on its Raft port. A running master never does.
 */

import type { Config } from "../base/config.ts";
import { type ClusterId, parseClusterId } from "../base/ids.ts";
import type { Address, Connection, Listener } from "../io/network.ts";
import { timeoutSignal } from "../io/timeout-signal.ts";
import { mastersOnly } from "../io/tls/masters-only.ts";
import type { Runtime } from "./serve.ts";

/** `clusterId` is undefined while its directory is empty. Otherwise it is formatted as an initial member. */
export type WaitingMaster = {
  readonly clusterId: ClusterId | undefined;
  /** Why it waits, for `doctor`. */
  readonly reason?: string | undefined;
};

type Parts = Pick<Runtime, "network" | "clock" | "logger">;

const request = "headpond-bootstrap 2\n";
/** Masters of 0.13.0 also send this one. */
const plainRequest = "headpond-bootstrap 1\n";
const lineBytesMax = 4096;
const probeTimeoutMs = 3000;

export function answerProbes(parts: Parts, config: Config, state: () => WaitingMaster): Promise<Listener> {
  const network = mastersOnly(parts.network, { ...parts, isOpen: config["cluster.open"] });
  return network.listen(config["journal.raft.listen"], (connection) => {
    void readLine(parts, connection).then((line) => {
      if (line !== request && line !== plainRequest) return connection.destroy();
      const { clusterId, reason } = state();
      const answer = { waiting: true, clusterId, reason };
      connection.write(Buffer.from(`${JSON.stringify(answer)}\n`));
      connection.end();
    });
  });
}

/** Returns undefined unless a waiting master answers. */
export async function probe(parts: Parts, address: Address): Promise<WaitingMaster | undefined> {
  let connection: Connection | undefined;
  try {
    using timeout = timeoutSignal(parts.clock, probeTimeoutMs);
    connection = await mastersOnly(parts.network, parts).connect(address, timeout.signal);
    const response = readLine(parts, connection);
    connection.write(Buffer.from(request));
    const { waiting, clusterId, reason } = JSON.parse(await response) as {
      waiting?: unknown;
      clusterId?: string;
      reason?: string;
    };
    if (waiting !== true) return undefined;
    return { clusterId: clusterId === undefined ? undefined : parseClusterId(clusterId), reason };
  } catch {
    return undefined;
  } finally {
    connection?.destroy();
  }
}

/** Resolves with what has arrived at the first newline, the end of the connection, the size limit or the timeout. */
function readLine({ clock }: Parts, connection: Connection): Promise<string> {
  return new Promise((resolve) => {
    let text = "";
    const finish = (): void => {
      timer.clear();
      connection.onData = () => {};
      resolve(text);
    };
    const timer = clock.timer(probeTimeoutMs, finish);
    connection.onClose = finish;
    connection.onData = (chunk) => {
      text += Buffer.from(chunk.subarray(0, lineBytesMax)).toString("latin1");
      if (text.includes("\n") || text.length >= lineBytesMax) finish();
    };
  });
}
