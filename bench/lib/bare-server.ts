/**
 * Baseline for serving file ranges in Node: only the worker's HTTP server and its sender thread. Runs as a process
 * (`node bare-server.ts FILE`), prints its port, and serves the one file for every request.
 */

import { openSync } from "node:fs";
import { HttpServer } from "../../src/io/http/server.ts";
import { IoThreads } from "../../src/io/io-threads.ts";
import { silentLogger } from "../../src/io/logger.ts";
import { NodeClock } from "../../src/io/node-clock.ts";
import { FileSender } from "../../src/io/sendfile/file-sender.ts";

const [file = ""] = process.argv.slice(2);
const descriptor = openSync(file, "r");
const sender = await FileSender.open(await IoThreads.open({ countMax: 1, logger: silentLogger }));
if (sender === undefined) throw new Error("files cannot be sent by threads here");

const server = new HttpServer({
  clock: new NodeClock(),
  logger: silentLogger,
  handler: async ({ headers }, response) => {
    const [, first, last] = /^bytes=([0-9]+)-([0-9]+)$/.exec(headers["range"] ?? "") ?? [];
    const position = Number(first);
    const lengthBytes = Number(last) + 1 - position;
    response.head(206, { "content-length": lengthBytes, "content-range": `bytes ${first}-${last}/*` });
    await response.send(sender, { kind: "file", file: descriptor, position, lengthBytes });
    response.end();
  },
});
const { port } = await server.listen({ host: "127.0.0.1", port: 0 });
process.stdout.write(`${port}\n`);
