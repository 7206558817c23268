import assert from "node:assert/strict";
import { test } from "node:test";
import type { Path } from "../../base/path.ts";
import type { Tree } from "./core/state.ts";
import { TreeNames } from "./tree-names.ts";

test("a recovered snapshot keeps its directory until the masters have judged its own name", () => {
  const version = "c".repeat(40);
  const path = `/hub/models--acme--chat/snapshots/${version}` as Path;
  const tree = { roots: [path], record: { name: "acme/chat" } } as unknown as Tree;
  const names = new TreeNames("/models" as Path);
  names.note([{ path: "/models/acme/other" as Path, version, naming: "own" }]);
  assert.equal(names.isWrong(tree, path), false);
  assert.deepEqual(names.allowed(path), ["acme/chat", names.localOf(path)]);
  assert.equal(names.of(path).isLocal, true, "a new tree does not get the name yet");
  names.note([{ path, version, naming: "none" }]);
  assert.equal(names.isWrong(tree, path), true);
});
