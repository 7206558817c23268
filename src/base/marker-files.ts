/** The names by which trainers and loaders tell that a directory is complete. Code that copies a tree writes them last. */

/**
 * Sorts a file among those of its tree: 0 for data, 1 for an index of shards, and 2 for `_SUCCESS`. The state machine
 * orders renamed files by it, so a change needs a feature level.
 */
export function markerRank(name: string): number {
  if (name === "_SUCCESS") return 2;
  return name === ".metadata" || name.endsWith(".index.json") ? 1 : 0;
}
