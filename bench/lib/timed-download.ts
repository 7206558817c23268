/** Times one HTTP download by a client that reads into one buffer and discards the bytes. */

import { connect as connectSocket } from "node:net";
import { MiB } from "../../src/base/units.ts";

export type Sample = { readonly rate: number; readonly cpuPerGb: number };

export async function measure(
  port: number,
  host: string,
  path: string,
  bytes: number,
  cpuSeconds: () => number,
): Promise<Sample> {
  const cpuBegan = cpuSeconds();
  const began = performance.now();
  const got = await countBytes(port, host, path);
  const seconds = (performance.now() - began) / 1000;
  if (got < bytes) throw new Error(`GET ${path}: ${got} bytes, not ${bytes}`);
  return { rate: bytes / seconds, cpuPerGb: (cpuSeconds() - cpuBegan) / (bytes / 1e9) };
}

/** GETs `path` and counts what arrives, headers included, in one reused buffer. */
function countBytes(port: number, host: string, path: string): Promise<number> {
  return new Promise((done, fail) => {
    let count = 0;
    const buffer = Buffer.allocUnsafeSlow(MiB);
    const socket = connectSocket({
      port,
      host,
      onread: {
        buffer,
        callback: (length) => {
          count += length;
          return true;
        },
      },
    });
    socket.on("error", fail);
    socket.on("end", () => done(count));
    socket.on("connect", () => socket.write(`GET ${path} HTTP/1.1\r\nHost: bench\r\nConnection: close\r\n\r\n`));
  });
}
