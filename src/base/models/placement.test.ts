import assert from "node:assert/strict";
import { test } from "node:test";
import * as fc from "fast-check";
import { testSeed } from "../../testing/seed.ts";
import type { HeadpondError } from "../errors.ts";
import type { WorkerId } from "../ids.ts";
import { formatLabelTerm, type Labels, type LabelTerm } from "../labels.ts";
import { matchesPlace, type Place, parsePlaceSelector } from "../place.ts";
import { areasOf, parseSpread } from "./placement.ts";

const workers = ["aws/us-east-1/a/h1", "aws/us-east-1/b/h2", "aws/eu-west-1/a/h3", "gcp/us-east-1/a/h4"].map(
  (place, i) => ({ id: `w${i + 1}` as WorkerId, place: place as Place }),
);

function spread(text: string): string[] {
  return areasOf(parseSpread(text), workers).map(
    ({ name, workers: ids, copies }) => `${name === "" ? "" : `${name} `}${copies} of ${[...ids].join()}`,
  );
}

test("copies follow the placement, also per region", () => {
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

test("an invalid placement is refused", () => {
  for (const text of ["", " ", "0", "-1", "country=de", "region=", "region=a|", "region:two", "2,3", "everywhere"])
    assert.throws(
      () => parseSpread(text),
      (error: HeadpondError) => error.code === "invalid",
      text,
    );
});

test("label terms select workers as in Kubernetes, in placements and in loads", () => {
  const labelled = [{ "nvidia.com/gpu": "H100", spot: "" }, { "nvidia.com/gpu": "L4" }, {}].map((labels, i) => ({
    id: String(i) as WorkerId,
    place: "c/r/z/h" as Place,
    labels: labels as Labels,
  }));
  for (const [text, ids] of Object.entries({
    "label:nvidia.com/gpu=H100": "0",
    " LABEL : nvidia.com/gpu = H100 | L4 ,zone=z": "01",
    "label:nvidia.com/gpu!=H100": "12",
    "label:nvidia.com/gpu,label:!spot": "1",
    "label:spot=": "0",
    "label:constructor": "",
  })) {
    assert.equal([...(areasOf(parseSpread(text), labelled)[0]?.workers ?? [])].join(""), ids, text);
    const loaded = labelled.filter(({ place, labels }) => matchesPlace(place, parsePlaceSelector(text), labels));
    assert.equal(loaded.map(({ id }) => id).join(""), ids, text);
  }
  for (const text of ["label:", "label:=a", "label:a==b", "label:!a=b", "label:a=b c"])
    assert.throws(() => parseSpread(text), /not a valid label/, text);
});

test("a label term survives formatting and parsing", async () => {
  const key = fc.stringMatching(/^([a-z]{1,9}\.[a-z]{2}\/)?[A-Za-z]([\w.-]{0,9}[a-z])?$/);
  const values = fc.array(fc.stringMatching(/^([A-Z0-9]([\w.-]{0,9}[a-z])?)?$/), { minLength: 1 });
  const term = fc.record({ key, values, isNegated: fc.boolean() }, { requiredKeys: ["key", "isNegated"] });
  const survives = (each: LabelTerm): void =>
    assert.deepEqual(parseSpread(formatLabelTerm(each)).labels, [{ ...each }]);
  await fc.assert(fc.property(term, survives), { seed: testSeed(36), numRuns: 50 });
});
