import assert from "node:assert/strict";
import { test } from "node:test";
import { HeadpondError } from "../../base/errors.ts";
import type { PriceState } from "../../client/connect.ts";
import { changeLink } from "./price-link.ts";

const { signal } = new AbortController();
const toGoogle = { from: "aws/us-east-1", to: "gcp/*", dollarsPerGb: 0.05 };
const toAzure = { from: "aws/us-east-1", to: "azure/*", dollarsPerGb: 0.06 };

/** A table that another user changes once, just before our first change arrives. */
function contested(theirs: typeof toGoogle) {
  let table: PriceState = { version: 1, links: [], places: ["aws/us-east-1"] };
  const put = (link: typeof toGoogle): void => {
    const others = table.links.filter(({ from, to }) => from !== link.from || to !== link.to);
    table = { ...table, version: table.version + 1, links: [...others, link] };
  };
  let isFirst = true;
  return {
    state: async () => table,
    change: async ({ set = [], ifVersion }: { set?: (typeof toGoogle)[]; ifVersion?: number }) => {
      if (isFirst) put(theirs);
      isFirst = false;
      if (ifVersion !== table.version) throw new HeadpondError("version-mismatch", "it has changed");
      for (const link of set) put(link);
      return table;
    },
  };
}

test("a concurrent change of another price does not conflict", async () => {
  const prices = contested(toAzure);
  const { state } = await changeLink(prices, "us-east-1", "gcp", () => ({ set: [toGoogle] }), signal);
  assert.deepEqual(state.links, [toAzure, toGoogle]);
});

test("a concurrent change of the same price is reported, not overwritten", async () => {
  const prices = contested({ ...toGoogle, dollarsPerGb: 0.01 });
  await assert.rejects(
    changeLink(prices, "us-east-1", "gcp", () => ({ set: [toGoogle] }), signal),
    { code: "version-mismatch", message: /this price was changed concurrently: .* \$0\.01 a GB/ },
  );
  assert.equal((await prices.state()).links[0]?.dollarsPerGb, 0.01);
});
