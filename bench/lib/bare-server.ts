/**
 * What Node allows a server that sends ranges of a file: the worker's own HTTP server and its thread that sends, and nothing else. Runs as a process of
 * its own (`node bare-server.ts FILE`), and prints its port. It answers every request with the range of the one file.
 */

import { openSync } from "node:fs";
import { HttpServer } from "../../src/io/http/server.ts";
import { silentLogger } from "../../src/io/logger.ts";
import { NodeClock } from "../../src/io/node-clock.ts";
import { FileSender } from "../../src/io/sendfile/file-sender.ts";

const [file = ""] = process.argv.slice(2);
const descriptor = openSync(file, "r");
const sender = await FileSender.open({ threads: 1, logger: silentLogger });
if (sender === undefined) throw new Error("files cannot be sent by threads here");

const server = new HttpServer({
  clock: new NodeClock(),
  logger: silentLogger,
  handler: async ({ headers }, response) => {
    const [, first, last] = /^bytes=([0-9]+)-([0-9]+)$/.exec(headers["range"] ?? "") ?? [];
    const position = Number(first);
    const lengthBytes = Number(last) + 1 - position;
    response.head(206, { "content-length": lengthBytes, "content-range": `bytes ${first}-${last}/*` });
    await response.sendFile(sender, { descriptor, position, lengthBytes }, () => {});
    response.end();
  },
});
const { port } = await server.listen({ host: "127.0.0.1", port: 0 });
process.stdout.write(`${port}\n`);
