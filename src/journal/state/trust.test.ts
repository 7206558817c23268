import assert from "node:assert/strict";
import { test } from "node:test";
import { replaceFile } from "../../io/disk/disk.ts";
import { silentLogger } from "../../io/logger.ts";
import { MemoryDisk } from "../../testing/memory/memory-disk.ts";
import { removeUntrustedState, StateTrust } from "./trust.ts";

test("a state file is removed unread exactly if its mark does not vouch for it", async () => {
  const cases = [
    { mark: "markClean", bootId: "second", isKept: true },
    { mark: "markInUse", bootId: "first", isKept: true },
    { mark: "markInUse", bootId: "second", isKept: false },
    { mark: "markRebuilding", bootId: "first", isKept: false },
  ] as const;
  for (const { mark, bootId, isKept } of cases) {
    const disk = new MemoryDisk();
    for (const path of ["/journal", "/state"]) await disk.makeDirectory(path);
    await replaceFile(disk, "/state/state.mdb", Buffer.alloc(100));
    const options = { disk, directory: "/journal", logger: silentLogger };
    await new StateTrust({ ...options, bootId: "first" })[mark]();
    await removeUntrustedState({ ...options, bootId, stateDirectory: "/state" });
    assert.deepEqual(await disk.list("/state"), isKept ? ["state.mdb"] : [], `${mark}, boot ${bootId}`);
  }
});
