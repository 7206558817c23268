/** Reads and damages cached files behind the worker, as another program or a failing disk does. */

import fs from "node:fs";

/** Changes one bit, and keeps the file's size and mtime. */
export function flipBit(path: string, position: number): void {
  const { atimeMs, mtimeMs, ctimeMs } = fs.statSync(path);
  const descriptor = fs.openSync(path, "r+");
  const byte = Buffer.alloc(1);
  fs.readSync(descriptor, byte, 0, 1, position);
  fs.writeSync(descriptor, Uint8Array.of((byte[0] ?? 0) ^ 1), 0, 1, position);
  fs.closeSync(descriptor);
  // Older kernels advance the ctime only every few milliseconds.
  do fs.utimesSync(path, atimeMs / 1000, mtimeMs / 1000);
  while (fs.statSync(path).ctimeMs === ctimeMs);
}

export function hasBytes(path: string, bytes: Uint8Array): boolean {
  try {
    return fs.readFileSync(path).equals(bytes);
  } catch {
    return false;
  }
}

/** The content of each named file of a directory, in hexadecimal. */
export function hexContents(directory: string, names: readonly string[]): Record<string, string> {
  return Object.fromEntries(names.map((name) => [name, fs.readFileSync(`${directory}/${name}`).toString("hex")]));
}
