import assert from "node:assert/strict";
import { test } from "node:test";
import type { WorkerId } from "../../base/ids.ts";
import type { Path } from "../../base/path.ts";
import { MemoryDisk } from "../../testing/memory/memory-disk.ts";
import { followVolumeName, namesOnDisk } from "./node-names.ts";

const [good, bad] = [`.versions/acme/chat/v1/${"1".repeat(40)}`, `.versions/acme/chat/v2/${"2".repeat(40)}`];
const path = "/models/acme/chat/v2" as Path;

/** The directory of a new pod, after an earlier one has mounted v2. */
async function directoryFor(revision: string, link: string | undefined, rejected = "-"): Promise<string | undefined> {
  const disk = new MemoryDisk();
  await disk.makeDirectory("/c/files");
  await (await disk.open("/c/files/.rejected", "create")).write(Buffer.from(`${rejected}\n`), 0);
  const earlier = {
    model: { path, name: "acme/chat", revision },
    exported: { worker: "w" as WorkerId, path, directory: `/c/files/${bad}` },
  };
  const links = { target: async (at: string) => (at === "/c/files/acme/chat@prod" ? link && `../${link}` : undefined) };
  const found = await followVolumeName(
    earlier,
    namesOnDisk({ disk, links, cacheDirectories: ["/c"], hubRoot: "/models" as Path }),
  );
  return found?.exported.directory.replace("/c/files/", "");
}

test("without a leader, a name means what the node last knew, and never a rejected version or another model", async () => {
  assert.equal(await directoryFor("prod", good, path), good);
  assert.equal(await directoryFor("prod", undefined, path), undefined);
  assert.equal(await directoryFor("prod", good.replace("chat", "secret")), undefined);
  assert.equal(await directoryFor("main", undefined), bad);
  assert.equal(await directoryFor("main", undefined, path), undefined);
  assert.equal(await directoryFor("v2", undefined, path), bad);
});
