/**
 * Baseline for the cost of one request with node:http: one blocking read and one write, and nothing else. Runs as a
 * process (`node node-http-server.ts FILE`), prints its port, and serves ranges of up to 64 KiB of the one file.
 */

import { openSync, readSync } from "node:fs";
import { createServer } from "node:http";
import type { AddressInfo } from "node:net";

const [file = ""] = process.argv.slice(2);
const descriptor = openSync(file, "r");
const free: Buffer[] = [];

const server = createServer({ noDelay: true }, ({ headers }, response) => {
  const [, first, last] = /^bytes=([0-9]+)-([0-9]+)$/.exec(headers.range ?? "") ?? [];
  const buffer = free.pop() ?? Buffer.allocUnsafeSlow(64 * 1024);
  const length = readSync(descriptor, buffer, 0, Number(last) + 1 - Number(first), Number(first));
  response.writeHead(206, { "content-length": length, "content-range": `bytes ${first}-${last}/*` });
  response.end(buffer.subarray(0, length), () => free.push(buffer));
});
server.listen(0, "127.0.0.1", () => process.stdout.write(`${(server.address() as AddressInfo).port}\n`));
