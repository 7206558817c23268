import assert from "node:assert/strict";
import { describe, it } from "node:test";
import type { Path } from "../../base/path.ts";
import { silentLogger } from "../../io/logger.ts";
import { NewestNotices, type Notice } from "./notices.ts";

describe("notices", () => {
  it("the newest are kept, in the order in which they were told, and passed on", () => {
    const notices = new NewestNotices({ logger: silentLogger });
    const heard: Notice[] = [];
    notices.listen(async (notice) => void heard.push(notice));
    for (let n = 0; n < 1500; n++) notices.tell({ kind: "published", path: "/m" as Path, commit: `${n}` });
    assert.equal(heard.length, 1500);
    assert.deepEqual(notices.newest, heard.slice(500));
  });
});
