/** Reads a model's configuration from its directory on this machine. */

import { readFile, stat } from "node:fs/promises";
import { join } from "node:path";
import { errnoOf } from "../base/errors.ts";
import { configurationOf } from "./shared-sets.ts";

/** See `configurationOf`. */
export function configurationIn(directory: string, commit: string): Promise<string> {
  return configurationOf(commit, async (name) => {
    const path = join(directory, name);
    const stats = await stat(path).catch((error: unknown) => {
      if (errnoOf(error) !== "ENOENT") throw error;
    });
    return stats?.isFile() ? { sizeBytes: stats.size, read: () => readFile(path) } : undefined;
  });
}
