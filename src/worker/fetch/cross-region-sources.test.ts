import assert from "node:assert/strict";
import { test } from "node:test";
import { BlockBitmap } from "../../base/blocks.ts";
import { type LinkPrice, type PriceLocation, Prices } from "../../base/egress/prices.ts";
import type { BlockIndex, FileVersionId, MountId, WorkerId } from "../../base/ids.ts";
import type { Place } from "../../base/place.ts";
import { ManualClock } from "../../testing/memory/manual-clock.ts";
import { Members } from "../peers/members.ts";
import { CrossRegionSources, type OutsideFile } from "./cross-region-sources.ts";

const file: OutsideFile = {
  id: "1-1" as FileVersionId,
  blockCount: 8,
  blockLength: () => 1,
  descriptor: { mountId: 1 as MountId },
};
const between = (from: string, to: string, dollarsPerGb: number): LinkPrice => ({ from, to, dollarsPerGb });

/** For a worker of `aws/a`. `holders`: workers elsewhere that hold blocks 0 to 3. */
function sources(
  links: readonly LinkPrice[],
  { loading = [], holders = [] }: { readonly loading?: readonly string[]; readonly holders?: readonly string[] } = {},
) {
  const members = new Members({ self: "aws/a" as WorkerId, place: "aws/a/z/h" as Place, clock: new ManualClock() });
  const domains = ["aws/a", "aws/b", "gcp/c"];
  members.setList({
    version: 1,
    workers: domains.map((domain) => ({ id: domain as WorkerId, place: `${domain}/z/h` as Place, data: "" })),
  });
  const blocks = new BlockBitmap(8);
  for (const block of [0, 1, 2, 3] as BlockIndex[]) blocks.add(block);
  let requests = 0;
  const outside = new CrossRegionSources({
    hasStore: () => true,
    members,
    prices: { current: new Prices({ version: 1, links }, []) },
    placeOf: () => "store/s" as PriceLocation,
    loading: { of: () => loading as readonly PriceLocation[] },
    heldElsewhere: async () => {
      requests++;
      return new Map(holders.map((holder) => [holder as WorkerId, blocks]));
    },
  });
  const of = async (block: number): Promise<readonly string[]> =>
    (await outside.of(file, block as BlockIndex)).map(({ from }) => from);
  return { of, outside, requests: () => requests };
}

test("a free under store is the only source, and no holder is queried", async () => {
  const { of, requests } = sources([between("aws/b", "*", 0.01)], { holders: ["aws/b"] });
  assert.deepEqual(await of(0), ["origin"]);
  assert.equal(requests(), 0);
});

test("a region that holds the block comes before the under store if it costs no more, the cheapest first", async () => {
  const links = [between("store/s", "*", 0.05), between("aws/b", "*", 0.01), between("gcp/c", "*", 0.05)];
  const { of } = sources(links, { holders: ["gcp/c", "aws/b"] });
  assert.deepEqual(await of(0), ["aws/b", "gcp/c", "origin"]);
  assert.deepEqual(await of(5), ["origin"], "nobody holds that one");
  const expensive = [between("store/s", "*", 0.05), between("*", "*", 0.09)];
  assert.deepEqual(await sources(expensive, { holders: ["aws/b"] }).of(0), ["origin"]);
});

test("regions that load together are all fallbacks for the under store", async () => {
  const { of } = sources([between("*", "*", 0.02)], { loading: ["aws/a", "aws/b", "gcp/c"] });
  for (let block = 0; block < 8; block++) {
    assert.deepEqual([...(await of(block))].sort(), ["aws/b", "gcp/c", "origin"]);
  }
});

test("one region reads a small file for all that load it, and the files are shared out among them", () => {
  const readers = new Set<string>();
  for (let i = 0; i < 50; i++) {
    const { outside } = sources([between("*", "*", 0.02)], { loading: ["aws/a", "aws/b", "gcp/c"] });
    readers.add(outside.readerOf({ ...file, id: `${i}-1` as FileVersionId }));
  }
  assert.deepEqual([...readers].sort(), ["aws/a", "aws/b", "gcp/c"]);
});
