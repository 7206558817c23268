/** The reasons why a tree must exist, and which of them prevent each kind of removal. */

import type { Files } from "../model-tree.ts";
import type { Tree } from "./state.ts";

type Reason = "lease" | "in use" | "just replaced" | "start" | "name" | "READY";

/** What the core needs to know of the world outside, at the time of an event. */
export type Context = {
  readonly nowMs: number;
  readonly replacedKeptMs: number;
  readonly isLeased: (tree: Tree) => boolean;
  /** Whether the cache has the very files that the tree links to. */
  readonly isIntact: (tree: Tree) => boolean;
  /** Whether the files could put unsynced bytes into another tree of the version: they share their links on a third drive. */
  readonly changesOthers: (tree: Tree, files: Files) => boolean;
};

/** A waiting start repeats its request every few seconds, and its lease then takes over. */
const startMs = 30_000;

const obstacles = {
  /** The cache needs the space, or an operator has asked for it. */
  evict: ["lease", "in use"],
  /** The masters no longer need the files. A program that has begun to read them should still find the rest. */
  free: ["lease", "in use", "just replaced"],
  sweep: ["lease", "in use", "just replaced", "start", "name", "READY"],
} as const;

export type Removal = keyof typeof obstacles;

const holds: Record<Reason, (tree: Tree, context: Context) => boolean> = {
  lease: (tree, { isLeased }) => isLeased(tree),
  "in use": ({ use }) => use !== undefined,
  "just replaced": ({ replacedMs }, { nowMs, replacedKeptMs }) => nowMs - (replacedMs ?? -Infinity) < replacedKeptMs,
  start: isAwaited,
  // The last complete commit keeps the model's name until its successor has it.
  name: (tree, { isIntact }) => tree.names.length + tree.links.length > 0 && isIntact(tree),
  READY: ({ replacedMs }) => replacedMs === undefined,
};

export function isAwaited({ startedMs }: Tree, { nowMs }: Pick<Context, "nowMs">): boolean {
  return nowMs - startedMs < startMs;
}

export function mustStay(tree: Tree, removal: Removal, context: Context): boolean {
  return obstacles[removal].some((reason) => holds[reason](tree, context));
}
