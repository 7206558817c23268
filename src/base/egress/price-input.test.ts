import assert from "node:assert/strict";
import { test } from "node:test";
import { formatDollars, parseDollarsPerGb, parseLocation, parseLocationPattern, parseRate } from "./price-input.ts";

test("common spellings of a price are accepted", () => {
  for (const text of [
    "0.02",
    "$0.02",
    "$0.02/GB",
    "0.02 $/gb",
    "2 cents",
    "2c",
    "2¢/GB",
    ".02",
    "0,02",
    "USD 0.02 per GB",
  ]) {
    assert.equal(parseDollarsPerGb(text), 0.02, text);
  }
  assert.equal(parseDollarsPerGb("20 USD/TB"), 0.02);
  assert.equal(parseDollarsPerGb("0"), 0);
  assert.equal(parseDollarsPerGb("$0.12/GiB"), 0.111759);
});

test("an invalid price is refused with the cause", () => {
  for (const [text, why] of [
    ["-0.02", /must not be negative/],
    ["NaN", /is not a valid price/],
    ["", /is not a valid price/],
    ["1e9", /is not a valid price/],
    ["90", /a price per TB/],
    ["0.02 EUR", /is not a valid price/],
  ] as const) {
    assert.throws(() => parseDollarsPerGb(text), { code: "invalid", message: why }, text);
  }
});

test("a rate is accepted in bits and in bytes", () => {
  for (const text of ["10Gbit/s", "10 Gbps", "10gbit/s", "10000 Mbit/s", "1.25GB/s", "1.25 GB/s"]) {
    assert.equal(parseRate(text), 1.25e9, text);
  }
  assert.throws(() => parseRate("fast"), { code: "invalid" });
  assert.throws(() => parseRate("0Gbit/s"), { code: "invalid" });
});

test("a bare region is completed from its cloud's naming scheme or from the cluster's locations", () => {
  assert.equal(parseLocationPattern("us-east-1"), "aws/us-east-1");
  assert.equal(parseLocationPattern("us-central1"), "gcp/us-central1");
  assert.equal(parseLocationPattern("westeurope"), "azure/westeurope");
  assert.equal(parseLocationPattern("cellar", ["rack/cellar"]), "rack/cellar");
  assert.equal(parseLocationPattern("rack", ["rack/cellar"]), "rack/*");
  assert.throws(() => parseLocationPattern("cellar"), { code: "invalid", message: /specify the cloud/ });
  assert.throws(() => parseLocationPattern("a", ["x/a", "y/a"]), { code: "invalid", message: /specify one/ });
});

test("letter case, spaces, cloud aliases and host-level locations do not matter", () => {
  assert.equal(parseLocationPattern(" AWS / US-East-1 "), "aws/us-east-1");
  assert.equal(parseLocationPattern("Google/us-*"), "gcp/us-*");
  assert.equal(parseLocationPattern("gcp/us-central1/a/gpu-17"), "gcp/us-central1");
  assert.equal(parseLocationPattern("gcp"), "gcp/*");
  assert.equal(parseLocationPattern("any"), "*");
  assert.equal(parseLocationPattern("Internet"), "internet");
  for (const text of ["", "a b", "aws//x", "../x"])
    assert.throws(() => parseLocationPattern(text), { code: "invalid" }, text);
});

test("a store's location must be a single location", () => {
  assert.equal(parseLocation("us-west-2"), "aws/us-west-2");
  assert.equal(parseLocation("internet"), "internet");
  for (const text of ["aws/*", "*", "aws"]) assert.throws(() => parseLocation(text), { code: "invalid" }, text);
});

test("dollars are shown with their significant digits", () => {
  assert.deepEqual([0, 0.0085, 0.02, 0.0186, 1.5, 12345.678].map(formatDollars), [
    "$0.00",
    "$0.0085",
    "$0.02",
    "$0.0186",
    "$1.50",
    "$12,345.68",
  ]);
});
