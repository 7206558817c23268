import assert from "node:assert/strict";
import { test } from "node:test";
import { HeadpondError } from "../../base/errors.ts";
import type { FileDescriptor } from "../../base/file.ts";
import type { Path } from "../../base/path.ts";
import { describeFile } from "../../testing/fixtures/descriptors.ts";
import { ManualClock } from "../../testing/memory/manual-clock.ts";
import { CommitIds } from "./commit-ids.ts";
import type { Commit } from "./commit-tree.ts";
import { Contents, type ContentsParts } from "./contents.ts";
import { ReadWindow } from "./read-window.ts";
import type { CallContext } from "./session.ts";
import type { MountAccess } from "./tree.ts";

const key = "/m" as Path;
const former = describeFile(1, 5, 4096);
const separated = { ...former, id: describeFile(2, 5, 4096).id };

/** Reads a file whose id no worker serves any more, right after its commit was listed. `listed`: the masters' answer now. */
async function readRefused(listed: FileDescriptor): Promise<string> {
  const commitOf = (file: FileDescriptor) => ({ path: key, commit: "c", files: [{ path: "1", file }] });
  const rows = new Map<Path, Commit>([[key, commitOf(former)]]);
  const commits = { rows, set: (at: Path, row: Commit) => void rows.set(at, row), delete: () => {} };
  const access = { client: { revision: async () => commitOf(listed) } } as unknown as MountAccess;
  const clock = new ManualClock();
  const ids = new CommitIds({ commits, access, clock });
  ids.renew(key, commitOf(former).files);
  const parts: Partial<ContentsParts> = {
    clock,
    window: new ReadWindow(() => 0),
    commitAt: () => undefined,
    findCurrent: (file, _, isRefused) => ids.current(key, file, isRefused),
    client: {
      openVersion: ({ id }) => ({
        sendTo: async (sink) => {
          if (id === former.id) throw new HeadpondError("compacted", "it is gone");
          await sink.write(Buffer.from("right"));
        },
      }),
    },
  };
  const call = { signal: new AbortController().signal, retrying: (step) => step() } as CallContext;
  const { reply } = await new Contents(parts as ContentsParts).open({ file: former }, "/1" as Path, 2).read(0, 5, call);
  return String(Buffer.from(reply.subarray(-5)));
}

test("a read that is refused after a separation continues under the new id, before the next check is due", async () => {
  assert.equal(await readRefused(separated), "right");
});

test("it fails if the commit has no other id for the same object", async () => {
  for (const listed of [former, { ...separated, etag: "other" }])
    await assert.rejects(readRefused(listed), { code: "compacted" });
});
