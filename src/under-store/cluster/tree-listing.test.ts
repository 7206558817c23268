import assert from "node:assert/strict";
import { test } from "node:test";
import type { FileStatus } from "../../base/file.ts";
import type { Path } from "../../base/path.ts";
import { treePages } from "./tree-listing.ts";

function pageOf(stale: readonly string[]) {
  return treePages({
    root: "/m" as Path,
    async *list(onStale) {
      onStale(stale as Path[]);
      for (const path of ["/m/a", "/m/a/v1", "/m/a-b"]) yield { path, kind: "directory" } as FileStatus;
    },
    keyOf: (path) => path.slice("/m/".length),
    entryOf: (_, key) => ({ kind: "directory", key }),
  })(undefined);
}

test("the entries are in a store's order, and a directory that the cluster would list again is left out", async () => {
  const { directories, isLast } = (await pageOf(["/m/a"])) ?? assert.fail();
  const shown = directories.map(({ key, entries }) => [
    key,
    entries.map((each) => each.kind === "directory" && each.key),
  ]);
  assert.deepEqual(shown, [
    ["a/v1", []],
    ["a-b", []],
    ["", ["a-b", "a"]],
  ]);
  assert.ok(isLast);
});
