import assert from "node:assert/strict";
import { test } from "node:test";
import { ManualClock } from "../../testing/memory/manual-clock.ts";
import { type DownloadName, Downloads } from "./downloads.ts";
import type { OpenObject } from "./object-lookup.ts";

/** A download of the content `old` has begun. */
async function begin() {
  const clock = new ManualClock();
  const downloads = new Downloads(clock);
  const state = { etag: "old", modifiedMs: clock.wallMs(), lookups: 0 };
  const lookUp = async (): Promise<OpenObject> => {
    state.lookups++;
    return { etag: state.etag, stored: { modifiedMs: state.modifiedMs } } as OpenObject;
  };
  const read = async (wanted?: string, name: DownloadName = "key\n/b/k"): Promise<string> =>
    (await downloads.open(name, wanted, lookUp)).etag;
  const replace = (modifiedMs = clock.wallMs()): void => void Object.assign(state, { etag: "new", modifiedMs });
  await read();
  return { clock, downloads, state, read, replace };
}

test("a download that names its content continues without a lookup, until the content is forgotten", async () => {
  const { downloads, state, read, replace } = await begin();
  replace();
  assert.equal(await read("old"), "old");
  assert.equal(state.lookups, 1);
  downloads.forget("key\n/b/k", "old");
  assert.equal(await read("old"), "new");
});

test("the ten seconds count from the replacement, whatever other readers do", async () => {
  const { clock, read, replace } = await begin();
  await clock.advance(60_000);
  replace();
  assert.equal(await read(), "new");
  await clock.advance(9000);
  assert.equal(await read("old"), "old");
  await clock.advance(1001);
  assert.equal(await read("old"), "new");
});

test("if the new content has an older time, they count from when the replacement is noticed", async () => {
  const { clock, read, replace } = await begin();
  await clock.advance(60_000);
  replace(clock.wallMs() - 3_600_000);
  assert.equal(await read("old"), "old");
  await clock.advance(10_001);
  assert.equal(await read("old"), "new");
});

test("another access key does not get the old content", async () => {
  const { read, replace } = await begin();
  replace();
  assert.equal(await read("old", "other\n/b/k"), "new");
});
