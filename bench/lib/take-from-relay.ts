/**
 * Makes the last relay of a chain (`plain-relay.ts`) fetch a file in concurrent ranges, without receiving the bytes.
 * Also a program: `node take-from-relay.ts HOST PORT TARGET FILE_BYTES`.
 */

import { connect } from "node:net";
import { MiB } from "../../src/base/units.ts";

const streams = 4;
const blockBytes = 4 * MiB;

export type RelayAddress = { readonly host: string; readonly port: number };

/** Resolves when the last relay has the whole file. `target` is what the origin calls it. */
export async function takeFromRelay(relay: RelayAddress, target: string, fileBytes: number): Promise<void> {
  const blocks = Math.ceil(fileBytes / blockBytes);
  const edge = (stream: number): number => Math.min(fileBytes, Math.floor((stream * blocks) / streams) * blockBytes);
  await Promise.all(Array.from({ length: streams }, (_, i) => takeRange(relay, target, edge(i), edge(i + 1))));
}

function takeRange({ host, port }: RelayAddress, target: string, from: number, to: number): Promise<void> {
  if (from === to) return Promise.resolve();
  return new Promise((done, fail) => {
    const socket = connect({ port, host });
    socket.write(`LAST GET ${target} HTTP/1.1\r\nHost: bench\r\nRange: bytes=${from}-${to - 1}\r\n\r\n`);
    socket.on("error", fail);
    socket.on("end", () => done());
    socket.resume();
  });
}

if (import.meta.main) {
  const [host = "", port, target = "", fileBytes] = process.argv.slice(2);
  await takeFromRelay({ host, port: Number(port) }, target, Number(fileBytes));
}
