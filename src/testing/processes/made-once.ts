/**
 * Builds or installs a test dependency once, in `.cache/`. Concurrent test files wait for the one that does the work,
 * and take over if it dies.
 */

import fs from "node:fs";
import path from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { takeFileLock } from "../../io/disk/file-lock.ts";

const namedDirectory = path.resolve(import.meta.dirname, "../../../.cache");
/** Installed programs remember their path, so it must not lead through the link in a temporary copy of the checkout. */
export const cacheDirectory = fs.existsSync(namedDirectory) ? fs.realpathSync(namedDirectory) : namedDirectory;
const pollMs = 200;

/** `find` answers undefined until the thing of this name is whole. */
export async function madeOnce<T>(name: string, find: () => T | undefined, make: () => Promise<T>): Promise<T> {
  const there = find();
  if (there !== undefined) return there;
  fs.mkdirSync(cacheDirectory, { recursive: true });
  for (;;) {
    const lock = await takeFileLock(path.join(cacheDirectory, `.${name}.lock`), 0o600);
    if (lock === undefined) {
      await sleep(pollMs);
      continue;
    }
    try {
      return find() ?? (await make());
    } finally {
      await lock.release();
    }
  }
}
