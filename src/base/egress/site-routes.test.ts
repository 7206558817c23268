import assert from "node:assert/strict";
import { test } from "node:test";
import { testSeed } from "../../testing/seed.ts";
import { Random } from "../random.ts";
import { defaultTable, type PriceLocation, Prices } from "./prices.ts";
import { planSiteRoutes, type RoutedSite } from "./site-routes.ts";

const prices = new Prices(defaultTable);
const home = "aws/us-east-1" as PriceLocation;
const places = [
  "aws/us-east-1",
  "aws/eu-west-1",
  "gcp/us-east4",
  "gcp/europe-west4",
  "coreweave/ord1",
  "acme/lab",
  "internet",
] as PriceLocation[];

test("every route ends at home through relays only, and automatic routes cost no more than direct reads", (t) => {
  const seed = testSeed();
  t.diagnostic(`SEED=${seed}`);
  const random = new Random(seed);
  const names = [..."abcdefgh"];
  for (let round = 0; round < 300; round++) {
    const isAutomatic = round % 2 === 0;
    const sites = names.map(
      (name): RoutedSite => ({
        name,
        place: random.pick(places),
        isRelay: random.pick([true, false]),
        via: isAutomatic || random.pick([true, false]) ? undefined : random.pick(names),
      }),
    );
    const routes = planSiteRoutes(sites, home, prices);
    for (const { name, place, via } of sites) {
      let hops = 0;
      for (let at = routes.get(name); at !== undefined; at = routes.get(at)) assert.ok(++hops < names.length);
      const relay = sites.find((each) => each.name === routes.get(name));
      if (relay === undefined) continue;
      assert.ok(relay.isRelay && relay.name === (via ?? relay.name));
      if (isAutomatic)
        assert.ok(prices.routingCost(relay.place, place, "region") <= prices.routingCost(home, place, "store"));
    }
  }
});

test("relays of equal price share the sites, and only one of them reads from home", () => {
  const site = (name: string, place: string, isRelay = false) => ({ name, place: place as PriceLocation, isRelay });
  const sites = [
    site("r1", "coreweave/ord1", true),
    site("r2", "coreweave/lga1", true),
    site("a", "gcp/us-east4"),
    site("b", "azure/eastus"),
    site("near", home),
  ];
  const routes = planSiteRoutes(sites, home, prices);
  assert.deepEqual(
    ["a", "b", "near"].map((name) => routes.get(name)),
    ["r1", "r2", undefined],
  );
  assert.equal(routes.size, 3);
});

test("the manual's example of fifteen sites follows from the routes and the list prices", () => {
  const regions =
    "aws/us-west-2 aws/eu-west-1 aws/ap-northeast-1 gcp/us-east4 gcp/europe-west4 gcp/asia-east1 azure/eastus azure/westeurope oci/us-ashburn-1 coreweave/ord1 lambda/us-west-1 a/a b/b c/c d/d".split(
      " ",
    ) as PriceLocation[];
  const plan = (relays: RegExp) => {
    const routes = planSiteRoutes(
      regions.map((place) => ({ name: place, place, isRelay: relays.test(place) })),
      home,
      prices,
    );
    const sourceOf = (to: string) => (routes.get(to) ?? home) as PriceLocation;
    const dollars = regions.reduce((sum, to) => sum + 670 * prices.dollarsPerGb(sourceOf(to), to), 0);
    return [Math.round(dollars), Math.max(...[...Map.groupBy(regions, sourceOf).values()].map(({ length }) => length))];
  };
  assert.deepEqual(
    [plan(/none/), plan(/coreweave|lambda/)],
    [
      [711, 15],
      [56, 7],
    ],
  );
});
