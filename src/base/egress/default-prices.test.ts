import assert from "node:assert/strict";
import { test } from "node:test";
import { priceLists } from "./default-prices.ts";
import { defaultTable, internet, type PriceLocation, Prices } from "./prices.ts";

const prices = new Prices(defaultTable);
const price = (from: string, to: string): number => prices.dollarsPerGb(from as PriceLocation, to as PriceLocation);

/** Pairs as the providers list them. AWS, Google and Azure bill per 2^30 bytes. */
const published: readonly (readonly [from: string, to: string, dollars: number])[] = [
  ["aws/us-east-1", "aws/eu-west-1", 0.02],
  ["aws/us-east-1", "aws/us-east-2", 0.01],
  ["aws/us-east-1", "gcp/us-east4", 0.09],
  ["aws/ap-south-1", "aws/us-east-1", 0.086],
  ["aws/ap-southeast-1", "azure/eastus", 0.12],
  ["aws/sa-east-1", "aws/eu-central-1", 0.138],
  ["aws/us-east-1/a", "aws/us-east-1/b", 0.02],
  ["gcp/us-east4/a", "gcp/us-east4/b", 0.01],
  ["azure/eastus/1", "azure/eastus/2", 0],
  ["aws/me-central-1", "gcp/us-east4", 0.154],
  ["azure/eastus", "azure/westus2", 0.02],
  ["azure/eastus", "azure/westeurope", 0.05],
  ["azure/westeurope", "azure/germanywestcentral", 0.02],
  ["azure/japaneast", "azure/southeastasia", 0.08],
  ["azure/brazilsouth", "azure/eastus", 0.16],
  ["azure/westeurope", "aws/eu-west-1", 0.087],
  ["azure/centralindia", "aws/ap-south-1", 0.12],
  ["azure/brazilsouth", "internet", 0.181],
  ["gcp/us-east4", "gcp/us-west1", 0.02],
  ["gcp/us-east4", "gcp/europe-west1", 0.05],
  ["gcp/europe-west1", "gcp/europe-west3", 0.02],
  ["gcp/europe-west1", "gcp/asia-south1", 0.08],
  ["gcp/asia-south1", "gcp/asia-southeast2", 0.1],
  ["gcp/australia-southeast1", "gcp/africa-south1", 0.14],
  ["gcp/southamerica-east1", "gcp/us-east4", 0.14],
  ["gcp/me-west1", "gcp/australia-southeast1", 0.11],
  ["gcp/us-east4", "aws/us-east-1", 0.12],
  ["gcp/us-east4", "azure/brazilsouth", 0.19],
  ["oci/us-ashburn-1", "aws/us-east-1", 0.0085],
  ["oci/ap-tokyo-1", "oci/us-ashburn-1", 0.025],
  ["coreweave/us-east-04a", "aws/us-east-1", 0],
  ["cloudflare/r2", "aws/us-east-1", 0],
  ["huggingface/hub", "gcp/us-east4", 0],
];

test("the defaults match the clouds' price lists for pairs of regions", () => {
  for (const [from, to, dollars] of published) {
    const expected = /^(aws|gcp|azure)\//.test(from) ? dollars / 1.073741824 : dollars;
    assert.ok(Math.abs(price(from, to) - expected) < 0.0001, `${from} > ${to}: ${price(from, to)}, not ${expected}`);
  }
});

test("the operator's own network is free, and other locations have no known price", () => {
  const known = (from: string) => prices.price(from as PriceLocation, "aws/us-east-1" as PriceLocation, "store");
  assert.deepEqual([known("local/local"), known(internet), known("rack/cellar")], [0, undefined, undefined]);
});

test("each default names its page and the day on which it was read", () => {
  for (const { page, readOn, links } of priceLists) {
    assert.match(page, /^https:\/\//);
    assert.match(readOn, /^20\d\d-\d\d-\d\d$/);
    assert.ok(links.length > 0);
  }
});
