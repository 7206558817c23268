import assert from "node:assert/strict";
import { describe, it } from "node:test";
import type { Path } from "../../base/path.ts";
import { silentLogger } from "../../io/logger.ts";
import { NewestNotices, type Notice } from "./notices.ts";

describe("notices", () => {
  it("the newest are kept, in the order in which they were emitted, and passed on", () => {
    const notices = new NewestNotices({ logger: silentLogger });
    const received: Notice[] = [];
    notices.listen(async (notice) => void received.push(notice));
    for (let n = 0; n < 1500; n++) notices.emit({ kind: "published", path: "/m" as Path, commit: `${n}` });
    assert.equal(received.length, 1500);
    assert.deepEqual(notices.newest, received.slice(500));
  });
});
