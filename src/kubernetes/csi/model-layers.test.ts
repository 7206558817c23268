import assert from "node:assert/strict";
import { test } from "node:test";
import { replaceFile } from "../../io/disk/disk.ts";
import { diskError } from "../../testing/memory/memory-disk-tree.ts";
import { MemoryLinks } from "../../testing/memory/memory-links.ts";
import { findLayers } from "./model-layers.ts";

/** The directory `/a/m` has `own`, and links to `x/one` on `/b` and to `two` on `/c`. */
async function spread() {
  const disk = new MemoryLinks();
  for (const folder of ["/a/m/x", "/b/p/x", "/c/p"]) await disk.makeDirectory(folder);
  const put = (path: string) => replaceFile(disk, path, Buffer.from("bytes"));
  for (const path of ["/a/m/own", "/b/p/x/one", "/c/p/two"]) await put(path);
  await disk.point("/a/m/x/one", "/b/p/x/one", "/a/spare");
  await disk.point("/a/m/two", "/c/p/two", "/a/spare");
  return { disk, put, find: () => findLayers("/a/m", { disk, links: disk }) };
}

test("each drive is one layer, and only a file with another copy above it is hidden", async () => {
  const { put, find } = await spread();
  const hidden = async () => [...(await find()).files].flatMap(([name, { isHidden }]) => (isHidden ? name : []));
  assert.deepEqual([(await find()).layers, await hidden()], [["/c/p", "/b/p", "/a/m"], []]);
  for (const path of ["/b/p/two", "/b/p/own"]) await put(path);
  assert.deepEqual(await hidden(), ["own"]);
});

test("a missing file or a failed drive is temporary, and a link to any other name is not followed", async (t) => {
  const { disk, find } = await spread();
  await disk.point("/a/m/other", "/b/p/x/one", "/a/spare");
  await assert.rejects(find(), { code: "unavailable", message: /other is a link to/ });
  await disk.unlink("/a/m/other");
  await disk.unlink("/c/p/two");
  await assert.rejects(find(), { code: "unavailable", message: /\/c\/p\/two is missing/ });
  t.mock.method(disk, "lstat", (path: string) => Promise.reject(diskError("EIO", "lstat", path)));
  await assert.rejects(find(), { code: "unavailable", message: /EIO/ });
});
