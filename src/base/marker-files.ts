/** The names by which trainers and loaders tell that a directory is complete. Code that copies a tree writes them last. */

/**
 * Sorts a file among those of its tree: 0 for data, 1 for an index of shards, and 2 for `_SUCCESS`. The state machine
 * orders renamed files by it, so a change needs a feature level.
 */
export function markerRank(name: string): number {
  if (name === "_SUCCESS") return 2;
  return name === ".metadata" || name.endsWith(".index.json") ? 1 : 0;
}

/**
 * The markers that would vouch for the file with this key, as keys of the same tree: the index of its set of shards,
 * the `.metadata` of PyTorch's distributed checkpoints, and `_SUCCESS` in its directory and in those above.
 */
export function markersOf(key: string): string[] {
  const folders = key.split("/");
  const name = folders.pop() ?? "";
  const [, stem, ending] = /^(.+?)[-_.]\d+-of-\d+(\..+)$/.exec(name) ?? [];
  const beside = name.endsWith(".distcp") ? [".metadata"] : stem === undefined ? [] : [`${stem}${ending}.index.json`];
  const above = folders.map((_, i) => [...folders.slice(0, i + 1), "_SUCCESS"].join("/"));
  const all = ["_SUCCESS", ...above, ...beside.map((marker) => [...folders, marker].join("/"))];
  return all.filter((marker) => markerRank(name) < markerRank(marker.slice(marker.lastIndexOf("/") + 1)));
}
