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

test("the layers' identity changes when a mount would no longer show them, and not otherwise", async () => {
  type World = Awaited<ReturnType<typeof spread>>;
  const replace = async ({ disk, put }: World, path: string) => {
    await put(`${path}.new`);
    await disk.rename(`${path}.new`, path);
  };
  const changes: Record<string, readonly [isRenewed: boolean, change: (world: World) => Promise<unknown>]> = {
    "a file of the same size replaces one": [true, (world) => replace(world, "/c/p/two")],
    "the same in the exported directory": [true, (world) => replace(world, "/a/m/own")],
    "a layer is made again, with the same files": [
      true,
      async ({ disk }) => {
        await disk.rename("/c/p/two", "/c/two");
        await disk.removeTree("/c/p");
        await disk.makeDirectory("/c/p");
        await disk.rename("/c/two", "/c/p/two");
      },
    ],
    "a file is repaired in place": [
      false,
      async ({ disk }) => (await disk.open("/c/p/two", "write")).write(Buffer.of(1), 0),
    ],
    "another model changes": [false, ({ put }) => put("/c/other")],
  };
  for (const [what, [isRenewed, change]] of Object.entries(changes)) {
    const world = await spread();
    const before = await world.find();
    await change(world);
    assert.equal((await world.find()).identity !== before.identity, isRenewed, what);
  }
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
