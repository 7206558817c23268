/**
 * Generates the tables of docs/reference/egress.md: list prices, and the load planner's price for a large model in
 * fifteen regions. A test compares them with the page.
 *
 *   node scripts/run.mjs src/testing/economics.ts     writes them into the page
 */

import { readFileSync, writeFileSync } from "node:fs";
import { priceLists } from "../base/egress/default-prices.ts";
import { formatDollars } from "../base/egress/price-input.ts";
import { defaultTable, type PriceLocation, Prices } from "../base/egress/prices.ts";
import type { FileDescriptor } from "../base/file.ts";
import type { FileVersionId, InodeId, WorkerId } from "../base/ids.ts";
import type { LoadPlan } from "../base/jobs.ts";
import type { Path } from "../base/path.ts";
import type { Place } from "../base/place.ts";
import { MiB } from "../base/units.ts";
import { LoadPlanner } from "../master/jobs/load-planner.ts";
import { BlockMap } from "../master/workers/block-map.ts";

const page = new URL("../../docs/reference/egress.md", import.meta.url);
const machinesPerRegion = 16;
const store = "aws/us-east-1" as PriceLocation;
const gigabytes = [140, 1000];
/** Large enough for every model in the table. */
const capacityBytes = 2e12;

const threeClouds = [
  ...["us-east-1", "us-west-2", "eu-west-1", "eu-central-1", "ap-northeast-1", "ap-southeast-1"].map(
    (it) => `aws/${it}`,
  ),
  ...["us-central1", "us-east4", "europe-west4", "asia-northeast1", "asia-southeast1"].map((it) => `gcp/${it}`),
  ...["eastus", "southcentralus", "westeurope", "japaneast"].map((it) => `azure/${it}`),
];
const fleets: readonly { readonly name: string; readonly regions: readonly string[] }[] = [
  { name: "AWS 6, Google 5, Azure 4", regions: threeClouds },
  {
    name: "AWS 6, Google 4, Azure 3, CoreWeave, Lambda",
    regions: [...threeClouds.filter((it) => !/east4|southcentralus/.test(it)), "coreweave/us-east", "lambda/us-west"],
  },
];

function planOf(regions: readonly string[], sizeBytes: number): LoadPlan {
  const live = regions.flatMap((region) =>
    Array.from({ length: machinesPerRegion }, (_, i) => {
      return { id: `${region}/${i}` as WorkerId, place: `${region}/a/gpu-${i}` as Place, capacityBytes };
    }),
  );
  const planner = new LoadPlanner({
    path: "/models/acme/large" as Path,
    to: "all",
    live,
    blockMap: new BlockMap({ isKnown: () => true }),
    prices: { prices: new Prices(defaultTable), storeOf: () => store },
  });
  const file = { id: "1-1" as FileVersionId, inodeId: 1 as InodeId, contentVersion: 1, mountId: 1, sizeBytes };
  planner.add({ ...file, blockSizeBytes: 8 * MiB } as FileDescriptor);
  return planner.finish();
}

/** The cost with an independent cache in each region, which reads the store once. */
function eachRegionOnce(regions: readonly string[], sizeBytes: number): number {
  const prices = new Prices(defaultTable);
  return regions.reduce(
    (sum, to) => sum + (sizeBytes / 1e9) * prices.dollarsPerGb(store, to as PriceLocation, "store"),
    0,
  );
}

function caseTable(): string {
  const rows = fleets.flatMap(({ name, regions }) =>
    gigabytes.map((size) => {
      const { egress } = planOf(regions, size * 1e9);
      const dollars = egress?.dollars ?? 0;
      const copies = egress?.copiesDollars ?? 0;
      const regional = eachRegionOnce(regions, size * 1e9);
      const cells = [copies, regional, dollars].map((value) => formatDollars(Math.round(value * 100) / 100));
      return `| ${name} | ${size} GB | ${cells.join(" | ")} |`;
    }),
  );
  return [
    "| 15 regions | Model | Every node reads the bucket | Every region reads it once | Headpond |",
    "|---|---|---|---|---|",
    ...rows,
  ].join("\n");
}

function priceTable(): string {
  const rows = priceLists.map(({ cloud, page: address, readIn = "", readOn, note, links }) => {
    const least = Math.min(...links.map((it) => it.dollarsPerGb));
    const most = Math.max(...links.map((it) => it.dollarsPerGb));
    const range = least === most ? formatDollars(least) : `${formatDollars(least)} to ${formatDollars(most)}`;
    const copies = readIn
      .split("; ")
      .filter((part) => part !== "")
      .map((part) => part.replace(/https:\S+/, (url) => `[${url.split("/").at(-1)}](${url})`));
    return `| ${cloud} | ${range} | ${note} | [page](${address})${copies.length === 0 ? "" : `, read in ${copies.join("; ")}`} | ${readOn} |`;
  });
  return ["| Cloud | Price per GB | Applies to | Source | Read on |", "|---|---|---|---|---|", ...rows].join("\n");
}

/** The page with each table regenerated between its two marker comments. */
export function withTables(text: string): string {
  const tables = { prices: priceTable(), case: caseTable() };
  return Object.entries(tables).reduce(
    (page_, [name, table]) =>
      page_.replace(
        new RegExp(`(<!-- ${name} -->\n)[^]*?(\n<!-- /${name} -->)`),
        (_, begin, end) => `${begin}${table}${end}`,
      ),
    text,
  );
}

export function economicsPage(): string {
  return readFileSync(page, "utf8");
}

if (import.meta.main) writeFileSync(page, withTables(economicsPage()));
