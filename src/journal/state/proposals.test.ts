import assert from "node:assert/strict";
import { test } from "node:test";
import { HeadpondError } from "../../base/errors.ts";
import type { Entry } from "../journal.ts";
import { Proposals } from "./proposals.ts";

const everything = Number.POSITIVE_INFINITY;

/** Proposes each text, and records each outcome: `text@index`, or the code of its error. */
function propose(proposals: Proposals<string>, fates: Map<string, string>, ...texts: readonly string[]): void {
  for (const text of texts) {
    proposals.add(Buffer.from(text)).then(
      ({ index, result }) => fates.set(text, `${result}@${index}`),
      (error: HeadpondError) => fates.set(text, error.code),
    );
  }
}

/** Appends up to this many waiting proposals, and returns their log entries. */
function append(
  proposals: Proposals<string>,
  firstIndex: number,
  entriesMax = everything,
  bytesMax = everything,
): Entry[] {
  const pending = proposals.take(entriesMax, bytesMax);
  proposals.appended(pending, 1, firstIndex);
  return pending.map(({ payload }, at) => ({ index: firstIndex + at, term: 1, payload }));
}

function apply(proposals: Proposals<string>, entries: readonly Entry[]): void {
  proposals.applied(
    entries,
    entries.map(({ payload }) => Buffer.from(payload).toString()),
  );
}

const settled = (): Promise<void> => new Promise((resolve) => setImmediate(resolve));

test("each proposal gets the result of its own entry, however the entries are sliced and whatever lies between them", async () => {
  const proposals = new Proposals<string>();
  const fates = new Map<string, string>();
  propose(proposals, fates, "a", "b", "c");
  const first = append(proposals, 4, 2);
  const noop = { index: 6, term: 1, payload: new Uint8Array(0) };
  const second = append(proposals, 7);
  assert.equal(proposals.queued, 0);
  const log = [{ index: 3, term: 1, payload: Buffer.from("another's") }, ...first, noop, ...second];
  apply(proposals, log.slice(0, 2));
  assert.equal(proposals.count, 2);
  apply(proposals, log.slice(2));
  await settled();
  assert.deepEqual(Object.fromEntries(fates), { a: "a@4", b: "b@5", c: "c@7" });
  assert.deepEqual([proposals.count, proposals.bytes], [0, 0]);
});

test("entries that did not fit into the log wait again, ahead of later ones", async () => {
  const proposals = new Proposals<string>();
  const fates = new Map<string, string>();
  propose(proposals, fates, "a", "b", "c");
  const written = append(proposals, 1).slice(0, 1);
  propose(proposals, fates, "d");
  proposals.takeBack(2);
  assert.equal(proposals.queued, 3);
  apply(proposals, written);
  apply(proposals, append(proposals, 2));
  await settled();
  assert.deepEqual(Object.fromEntries(fates), { a: "a@1", b: "b@2", c: "c@3", d: "d@4" });
});

test("when the log's tail is lost, earlier proposals are still answered, and waiting ones are unaffected", async () => {
  const proposals = new Proposals<string>();
  const fates = new Map<string, string>();
  propose(proposals, fates, "a", "b", "c", "d");
  const entries = append(proposals, 1, 3);
  proposals.endAppended(new HeadpondError("unknown-outcome", "lost"), 2, 3);
  apply(proposals, entries.slice(0, 1));
  await settled();
  assert.deepEqual(Object.fromEntries(fates), { a: "a@1", b: "unknown-outcome", c: "unknown-outcome" });
  proposals.refuseQueued(new HeadpondError("not-leader", "another leads"));
  await settled();
  assert.equal(fates.get("d"), "not-leader");
  assert.deepEqual([proposals.count, proposals.bytes, proposals.queued], [0, 0, 0]);
});

test("a batch stays within its byte limit, unless a single command exceeds it", () => {
  const proposals = new Proposals<string>();
  propose(proposals, new Map(), "aaaa", "bb", "cc", "d");
  assert.deepEqual(
    [3, 4, 4].map((bytesMax) => proposals.take(everything, bytesMax).length),
    [1, 2, 1],
  );
});
