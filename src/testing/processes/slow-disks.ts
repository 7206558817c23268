/** Gives the masters of a `MasterGroup` disks whose flushes can be slowed one by one (slow-flushes.ts). */

import { rename, writeFile } from "node:fs/promises";
import { join } from "node:path";
import type { MasterNode } from "./master-group.ts";

const preload = new URL("./slow-flushes.ts", import.meta.url).href;

export class SlowDisks {
  readonly #directory: string;

  constructor(directory: string) {
    this.#directory = directory;
  }

  /** For the group's option of this name. */
  readonly prefix = (index: number): string[] => [
    "env",
    `NODE_OPTIONS=--import=${preload}`,
    `FLUSH_DELAY_FILE=${this.#fileOf(index)}`,
  ];

  async delay({ index }: MasterNode, flushMs: number): Promise<void> {
    const file = this.#fileOf(index);
    await writeFile(`${file}.new`, String(flushMs));
    await rename(`${file}.new`, file);
  }

  #fileOf(index: number): string {
    return join(this.#directory, `flush-delay-${index}`);
  }
}
