/** The arguments and steps by which the journal commands use a series of backups (server/backup-store.ts). */

import { mkdir, mkdtemp, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join, resolve } from "node:path";
import { HeadpondError } from "../../base/errors.ts";
import type { BackupAbout } from "../../journal/tools/backup.ts";
import type { BackupStore } from "../../server/backup-store.ts";
import type { Context } from "../core/context.ts";
import { parsePairs } from "../fs/change.ts";
import { parseCount } from "../fs/list.ts";
import { isStoreUri } from "./shared-log.ts";

type Fetched = { readonly about: BackupAbout; readonly bytes: number };
/** Writes a backup of the cluster to a new local directory. */
export type Fetch = (directory: string) => Promise<Fetched>;

/** `word` is a URI or a local directory, and `options` the value of a flag with `key=value` pairs. */
export async function openSeries(context: Context, word: string, options: unknown): Promise<BackupStore> {
  const { BackupStore } = await import("../../server/backup-store.ts");
  const uri = isStoreUri(word) ? word : `file://${resolve(word).replaceAll("%", "%25")}`;
  return BackupStore.open(
    { uri, options: parsePairs((options as readonly string[] | undefined) ?? []) },
    context.signal,
  );
}

export async function addToSeries(
  context: Context,
  word: string,
  flags: Readonly<Record<string, unknown>>,
  fetch: Fetch,
): Promise<Fetched & { readonly directory: string; readonly removed: readonly string[] }> {
  const keep = parseCount(String(flags["keep"]), "--keep");
  if (keep === 0) throw new HeadpondError("invalid", "--keep 0 would remove the new backup too");
  if (!isStoreUri(word)) await mkdir(word, { recursive: true, mode: 0o700 });
  await using series = await openSeries(context, word, flags["option"]);
  const scratch = await mkdtemp(join(tmpdir(), "headpond-backup-"));
  try {
    const fetched = await fetch(join(scratch, "new"));
    const name = await series.add(join(scratch, "new"), fetched.about);
    return { ...fetched, directory: `${word.replace(/\/+$/, "")}/${name}`, removed: await series.prune(keep) };
  } finally {
    await rm(scratch, { recursive: true, force: true });
  }
}
