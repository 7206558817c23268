/** Reads a model's configuration from its directory on this machine, or from the cluster while it loads. */

import { readFile, stat } from "node:fs/promises";
import { join } from "node:path";
import { errnoOf } from "../base/errors.ts";
import type { Revision } from "../base/models/model-status.ts";
import type { HeadpondClient } from "../client/connect.ts";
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

export function configurationInCluster(
  client: Pick<HeadpondClient, "openVersion">,
  { files }: Revision,
  commit: string,
  signal: AbortSignal,
): Promise<string> {
  return configurationOf(commit, async (name) => {
    const file = files.find(({ path }) => path === name)?.file;
    if (file === undefined) return undefined;
    const read = async (): Promise<Uint8Array> => {
      await using opened = client.openVersion(file);
      return await opened.read({ position: 0, length: file.sizeBytes, signal });
    };
    return { sizeBytes: file.sizeBytes, read };
  });
}
