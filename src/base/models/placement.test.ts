import assert from "node:assert/strict";
import { test } from "node:test";
import type { HeadpondError } from "../errors.ts";
import type { WorkerId } from "../ids.ts";
import type { Place } from "../place.ts";
import { areasOf, parseSpread } from "./placement.ts";

const workers = ["aws/us-east-1/a/h1", "aws/us-east-1/b/h2", "aws/eu-west-1/a/h3", "gcp/us-east-1/a/h4"].map(
  (place, i) => ({ id: `w${i + 1}` as WorkerId, place: place as Place }),
);

function spread(text: string): string[] {
  return areasOf(parseSpread(text), workers).map(
    ({ name, workers: ids, copies }) => `${name === "" ? "" : `${name} `}${copies} of ${[...ids].join()}`,
  );
}

test("copies go where it says, also in each region by itself", () => {
  assert.deepEqual(spread("all"), ["4 of w1,w2,w3,w4"]);
  assert.deepEqual(spread(" 2 "), ["2 of w1,w2,w3,w4"]);
  assert.deepEqual(spread("Cloud=aws, region = us-east-1"), ["2 of w1,w2"]);
  assert.deepEqual(spread("region=us-east-1|eu-west-1,cloud=aws,2"), ["2 of w1,w2,w3"]);
  assert.deepEqual(spread("region=aws/us-east-1|gcp/us-east-1"), ["3 of w1,w2,w4"]);
  assert.deepEqual(spread("region:1"), ["aws/us-east-1 1 of w1,w2", "aws/eu-west-1 1 of w3", "gcp/us-east-1 1 of w4"]);
  assert.deepEqual(spread("cloud=aws,region:2"), ["aws/us-east-1 2 of w1,w2", "aws/eu-west-1 1 of w3"]);
  assert.deepEqual(spread("worker=w1|w4"), ["2 of w1,w4"]);
  assert.deepEqual(spread("cloud=azure"), []);
});

test("what is not a valid placement is refused", () => {
  for (const text of ["", " ", "0", "-1", "country=de", "region=", "region=a|", "region:two", "2,3", "everywhere"])
    assert.throws(
      () => parseSpread(text),
      (error: HeadpondError) => error.code === "invalid",
      text,
    );
});
