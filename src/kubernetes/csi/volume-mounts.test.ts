import assert from "node:assert/strict";
import { test } from "node:test";
import { setImmediate } from "node:timers/promises";
import { replaceFile } from "../../io/disk/disk.ts";
import { MemoryLinks } from "../../testing/memory/memory-links.ts";
import { VolumeMounts } from "./volume-mounts.ts";

test("a hung drive blocks one call for all pods, and no pod once the model has left that drive", async (t) => {
  const disk = new MemoryLinks();
  const [directory, part] = ["/a/files/m", "/b/files/p"];
  for (const folder of [directory, part]) await disk.makeDirectory(folder);
  await replaceFile(disk, `${part}/weights`, Buffer.from("bytes"));
  await disk.point(`${directory}/weights`, `${part}/weights`, "/a/spare");
  const mounts = new VolumeMounts({ disk, links: disk, cacheDirectories: ["/a", "/b"] } as never);
  const list = disk.list.bind(disk);
  let hungCalls = 0;
  t.mock.method(disk, "list", (path: string) => (path === part ? new Promise(() => hungCalls++) : list(path)));
  const ask = () => Promise.race([mounts.layersOf(directory).then(({ layers }) => layers), setImmediate("waits")]);
  assert.deepEqual([await ask(), await ask(), hungCalls], ["waits", "waits", 1]);
  await disk.unlink(`${directory}/weights`);
  await replaceFile(disk, `${directory}/weights`, Buffer.from("bytes"));
  assert.deepEqual(await ask(), [directory]);
});
