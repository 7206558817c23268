/** Preloaded into masters. Every copy that a `file://` store makes has its size, but other bytes. */

import fs from "node:fs";

const { copyFile, readFile, writeFile } = fs.promises;

Object.assign(fs.promises, {
  copyFile: async (from: string, to: string, mode?: number): Promise<void> =>
    to.includes("/.headpond-staged-") ? writeFile(to, (await readFile(from)).fill(0, 1000)) : copyFile(from, to, mode),
});
