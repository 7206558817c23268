/**
 * Preloaded into a master to make its disk slow. Each flush first waits for as many milliseconds as the file
 * `FLUSH_DELAY_FILE` says. The file is read again meanwhile, so a hung disk can recover.
 */

import fs from "node:fs";
import { setTimeout as sleep } from "node:timers/promises";

const path = process.env["FLUSH_DELAY_FILE"] ?? "";
const checkMs = 50;
let delayMs = 0;

setInterval(() => {
  delayMs = fs.existsSync(path) ? Number(fs.readFileSync(path, "utf8")) : 0;
}, checkMs).unref();

async function wait(): Promise<void> {
  const beganMs = performance.now();
  const leftMs = (): number => beganMs + delayMs - performance.now();
  while (leftMs() > 0) await sleep(Math.min(checkMs, leftMs()));
}

for (const name of ["fsync", "fdatasync"] as const) {
  const flush = fs[name];
  const delayed = (descriptor: number, done: fs.NoParamCallback): void => {
    if (delayMs === 0) flush(descriptor, done);
    else void wait().then(() => flush(descriptor, done));
  };
  Object.assign(fs, { [name]: delayed });
}
