/**
 * A virtual clock for a process whose parts talk over loopback sockets. It skips to the next timer when the process has
 * nothing else to do, so minutes of waiting are cheap, and a busy machine fires no timeout.
 *
 * To find out, it sends a byte to itself, behind all packets under way. The process is idle if that byte is the only
 * event, twice in a row, and no file is being read. It does not see threads, other processes or Node's own timers.
 */

import { once } from "node:events";
import net, { type AddressInfo } from "node:net";
import { performance } from "node:perf_hooks";
import { ManualClock } from "./manual-clock.ts";

const idleTurnsMin = 2;
/** A timeout then needs many idle turns. */
const skipMsMax = 250;
/** Above 0, so that timeouts still end a loop of requests. */
const busyTurnMs = 0.05;

export class SkippingClock extends ManualClock implements Disposable {
  readonly #sockets: readonly net.Socket[];
  #idleTurns = 0;
  #eventCount = 0;

  private constructor(sender: net.Socket, receiver: net.Socket) {
    super({ wallMs: Date.now() });
    this.#sockets = [sender, receiver];
    const turn = (): void => {
      if (sender.destroyed) return;
      if (waitsForFile()) return void setTimeout(turn, 1);
      this.#turn();
      sender.write(".");
    };
    receiver.on("data", () => setImmediate(turn));
    turn();
  }

  static async start(): Promise<SkippingClock> {
    const host = "127.0.0.1";
    const server = net.createServer().listen(0, host);
    await once(server, "listening");
    const sender = net.connect({ host, port: (server.address() as AddressInfo).port, noDelay: true });
    const [receiver] = (await once(server, "connection")) as [net.Socket];
    server.close();
    return new SkippingClock(sender, receiver);
  }

  override nextTurn(): Promise<void> {
    this.#idleTurns = 0;
    return new Promise((resolve) => setImmediate(resolve));
  }

  [Symbol.dispose](): void {
    for (const socket of this.#sockets) socket.destroy();
  }

  #turn(): void {
    const { events } = performance.nodeTiming.uvMetricsInfo;
    const isBusy = events > this.#eventCount + 1;
    this.#eventCount = events;
    if (!isBusy && ++this.#idleTurns < idleTurnsMin) return;
    this.#idleTurns = 0;
    this.advanceSync(isBusy ? busyTurnMs : Math.min(Math.ceil(this.untilNextMs), skipMsMax));
  }
}

function waitsForFile(): boolean {
  return process.getActiveResourcesInfo().some((name) => /^(FSReq|CloseReq|FileHandleCloseReq)/.test(name));
}
