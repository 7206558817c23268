/**
 * Decides what a volume mounts for an exported directory. The directory has a symbolic link for each file on another
 * drive, which would lead nowhere in a pod. That drive has the file under the same relative name in a directory of its own
 * (worker/files/model-tree.ts), so an overlay of these directories shows every file.
 *
 * A bind mount for each file would not do: the kubelet leaves nested mounts out of a `subPath`.
 */

import { HeadpondError, messageOf } from "../../base/errors.ts";
import { SingleFlight } from "../../base/single-flight.ts";
import type { Disk } from "../../io/disk/disk.ts";
import type { Links, NamedFile } from "../../io/disk/links.ts";
import { digestHex } from "../../io/hash/hash.ts";

export type ModelLayers = {
  /** One for each drive. A name in an earlier one hides the same name in a later one. The exported directory is last. */
  readonly layers: readonly string[];
  /** By relative name. */
  readonly files: ReadonlyMap<string, LayerFile>;
  /** Changes when a mount of the earlier layers would not show these: an overlay keeps the files that it has looked up. */
  readonly identity: string;
};

type LayerFile = {
  readonly layer: string;
  readonly sizeBytes: number;
  /** An earlier layer has another copy, for which the lease does not vouch. The file must be mounted over that. */
  readonly isHidden: boolean;
};

/** `target` is the entry's own path unless it is a link. */
type Entry = NamedFile & { readonly target: string | undefined };
export type Entries = ReadonlyMap<string, Entry>;
type Reader = { readonly disk: Pick<Disk, "list">; readonly links: Pick<Links, "lstat" | "target"> };

/**
 * Waits for each drive of the model. Throws `unavailable` if one has failed, or a file is missing. Callers that share
 * `listings` block one thread on a hung drive, and wait for it only while the model has files there.
 */
export async function findLayers(
  directory: string,
  reader: Reader,
  listings = new SingleFlight<string, Entries>(),
): Promise<ModelLayers> {
  const list = (layer: string) => listings.runAfterCurrent(layer, () => listEntries(layer, reader));
  try {
    const own = await list(directory);
    const others = new Map<string, Entries>();
    const homes = new Map<string, string>();
    for (const [name, { target }] of own) {
      if (target?.endsWith(`/${name}`) !== true) throw new Error(`${name} is a link to ${target}`);
      const layer = target.slice(0, -name.length - 1);
      homes.set(name, layer);
      if (layer !== directory && !others.has(layer)) others.set(layer, await list(layer));
    }
    const layers = new Map([...others, [directory, own]]);
    const files = new Map<string, LayerFile>();
    const inodes: string[] = [];
    for (const layer of layers.keys()) inodes.push(`${(await reader.links.lstat(layer))?.inode} ${layer}`);
    for (const [name, layer] of homes) {
      const entry = layers.get(layer)?.get(name);
      if (entry?.kind !== "file") throw new Error(`${layer}/${name} is missing`);
      const [first] = [...layers].find(([, entries]) => entries.has(name)) ?? [];
      files.set(name, { layer, sizeBytes: entry.sizeBytes, isHidden: first !== layer });
      if (layers.size > 1) inodes.push(`${entry.inode} ${layer}/${name}`);
    }
    return { layers: [...layers.keys()], files, identity: digestHex("sha1", inodes.sort().join("\n")) };
  } catch (cause) {
    throw new HeadpondError("unavailable", `${directory} cannot be mounted yet: ${messageOf(cause)}`, { cause });
  }
}

/** Everything but directories, by relative name. */
async function listEntries(root: string, { disk, links }: Reader): Promise<Entries> {
  const entries = new Map<string, Entry>();
  const folders = [""];
  for (const folder of folders) {
    for (const name of await disk.list(root + folder)) {
      const path = `${root}${folder}/${name}`;
      const entry = await links.lstat(path);
      const target = entry?.kind === "link" ? await links.target(path) : path;
      if (entry?.kind === "directory") folders.push(`${folder}/${name}`);
      else if (entry !== undefined) entries.set(`${folder}/${name}`.slice(1), { ...entry, target });
    }
  }
  return entries;
}
