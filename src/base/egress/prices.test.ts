import assert from "node:assert/strict";
import { test } from "node:test";
import { defaultTable, internet, microDollars, ownNetwork, type PriceLocation, Prices } from "./prices.ts";

const virginia = "aws/us-east-1" as PriceLocation;
const ohio = "aws/us-east-2" as PriceLocation;
const dublin = "aws/eu-west-1" as PriceLocation;
const iowa = "gcp/us-central1" as PriceLocation;

test("the most specific link sets the price, whatever the order of the table", () => {
  const links = [
    { from: "*", to: "*", dollarsPerGb: 0.5 },
    { from: "aws/*", to: "*", dollarsPerGb: 0.09 },
    { from: "aws/*", to: "aws/*", dollarsPerGb: 0.03 },
    { from: "aws/us-*", to: "aws/us-*", dollarsPerGb: 0.02 },
    { from: "aws/us-east-1", to: "aws/us-east-2", dollarsPerGb: 0.01 },
  ];
  for (const table of [links, links.toReversed()]) {
    const prices = new Prices({ version: 1, links: table }, []);
    assert.equal(prices.dollarsPerGb(virginia, ohio), 0.01);
    assert.equal(prices.dollarsPerGb(ohio, virginia), 0.02);
    assert.equal(prices.dollarsPerGb(dublin, virginia), 0.03);
    assert.equal(prices.dollarsPerGb(dublin, iowa), 0.09);
    assert.equal(prices.dollarsPerGb(iowa, internet), 0.5);
  }
});

test("traffic inside a domain is free, and a missing price is unknown", () => {
  const prices = new Prices({ version: 1, links: [{ from: "aws/*", to: "*", dollarsPerGb: 0.09 }] }, []);
  assert.equal(prices.dollarsPerGb(virginia, virginia), 0);
  assert.equal(prices.price(iowa, virginia, "region"), undefined);
  assert.equal(prices.routingCost(iowa, virginia, "region"), Number.POSITIVE_INFINITY, "it never relays");
  assert.equal(prices.routingCost(iowa, virginia, "store"), 0, "such a store is read directly");
  assert.equal(prices.dollarsPerGb(virginia, iowa), 0.09);
});

test("an operator's link comes before a more specific default", () => {
  const defaults = [{ from: "aws/us-east-1", to: "gcp/us-central1", dollarsPerGb: 0.09, bytesPerSecond: 5 }];
  const prices = new Prices({ version: 1, links: [{ from: "aws/*", to: "*", dollarsPerGb: 0.05 }] }, defaults);
  assert.equal(prices.dollarsPerGb(virginia, iowa), 0.05);
  assert.equal(prices.bytesPerSecond(virginia, iowa), 5);
  assert.equal(new Prices(defaultTable, defaults).dollarsPerGb(virginia, iowa), 0.09);
});

test("a pattern names several regions, and a dot in it is a dot", () => {
  const links = [{ from: "azure/westeurope|northeurope", to: "my.cloud/a", dollarsPerGb: 0.02 }];
  const prices = new Prices({ version: 1, links }, []);
  const price = (from: string, to: string) => prices.dollarsPerGb(from as PriceLocation, to as PriceLocation);
  assert.equal(price("azure/westeurope", "my.cloud/a"), 0.02);
  assert.equal(price("azure/northeurope", "my.cloud/a"), 0.02);
  assert.equal(price("azure/northeurope2", "my.cloud/a"), 0);
  assert.equal(price("azure/westeurope", "myxcloud/a"), 0);
});

test("zone and NAT prices apply only to their own traffic", () => {
  const links = [
    { from: "*", to: "*", dollarsPerGb: 0.5 },
    { from: "zones", to: "aws/*", dollarsPerGb: 0.02 },
    { from: "nat", to: "aws/us-east-1", dollarsPerGb: 0.25 },
  ];
  const prices = new Prices({ version: 1, links }, []);
  const zone = (region: string, name: string) => `${region}/${name}` as PriceLocation;
  assert.equal(prices.price(zone(virginia, "a"), zone(virginia, "b"), "region"), 0.02);
  assert.equal(prices.price(zone(virginia, "a"), zone(virginia, "a"), "region"), 0);
  assert.equal(prices.price(zone(iowa, "a"), zone(iowa, "b"), "region"), 0, "* does not match zones");
  assert.equal(prices.price(virginia, zone(virginia, "b"), "store"), 0, "a bucket in the region");
  assert.equal(prices.price(ohio, zone(virginia, "b"), "store"), 0.75);
  assert.equal(prices.price(virginia, ohio, "upload"), 0.75);
  assert.equal(prices.price(zone(ohio, "a"), virginia, "region"), 0.5, "peers bypass the NAT gateway");
  assert.equal(prices.price(virginia, ohio, "store"), 0.5);
});

test("an upload to a store without a location is free, unless the operator has priced it", () => {
  const listed = new Prices(defaultTable);
  assert.equal(listed.price(virginia, ownNetwork, "upload"), 0);
  assert.equal(listed.price(virginia, ownNetwork, "region"), 0.0838, "workers there are outside the cloud");
  const own = new Prices({ version: 1, links: [{ from: "aws/*", to: "local/local", dollarsPerGb: 0.02 }] });
  assert.equal(own.price(virginia, ownNetwork, "upload"), 0.02);
});

test("money is whole micro-dollars", () => {
  assert.equal(microDollars(1e9, 0.09), 90_000);
  assert.equal(microDollars(70e9, 0.02), 1_400_000);
  assert.equal(microDollars(1, 0.09), 0);
});
