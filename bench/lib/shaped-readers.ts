/**
 * Concurrent readers of one URL, in a process on their worker's host. Prints one JSON line: each reader's completion
 * time, and how many got wrong bytes.
 *
 * Usage: `shaped-readers.ts URL READERS SHA256`
 */

import { createHash } from "node:crypto";
import { HttpClient } from "../../src/io/http/client.ts";
import { NodeClock } from "../../src/io/node-clock.ts";

const [url = "", readers = "", expected = ""] = process.argv.slice(2);
const count = Number(readers);
const http = new HttpClient({ clock: new NodeClock(), limits: { connectionsPerOriginMax: count + 1 } });
const began = performance.now();
let wrong = 0;

async function read(isHashed: boolean): Promise<number> {
  const response = await http.request({ method: "GET", url });
  const hash = createHash("sha256");
  await response.consume((chunk) => {
    if (isHashed) hash.update(chunk);
  });
  const seconds = (performance.now() - began) / 1000;
  if (isHashed && hash.digest("hex") !== expected) wrong++;
  return seconds;
}

// Hashing 64 streams would dominate the machine's work, so only two are verified.
const seconds = await Promise.all(
  Array.from({ length: count }, (_, index) => read(index % Math.max(1, count >> 1) === 0)),
);
await http.close();
process.stdout.write(`${JSON.stringify({ seconds, wrong })}\n`);
