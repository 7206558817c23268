/** Parses locations, prices and rates as users type them: `AWS / us-east-1`, `$0.02/GB`, `2 cents`, `10Gbit/s`. */

import { HeadpondError } from "../errors.ts";
import { parseSizeBytes } from "../units.ts";
import { natSource, zonesSource } from "./default-prices.ts";
import { internet, type PriceLocation } from "./prices.ts";

/** No provider charges more. A higher value is probably per TB or in another currency. */
export const dollarsPerGbMax = 10;
/** A lower rate is a typing error: a model would take months. */
const bytesPerSecondMin = 1000;
const locationLengthMax = 400;

/** Alternative names of the clouds in the default prices. */
const cloudNames: Readonly<Record<string, string>> = {
  amazon: "aws",
  google: "gcp",
  gce: "gcp",
  microsoft: "azure",
  oracle: "oci",
  hf: "huggingface",
  r2: "cloudflare",
};

/** Region naming schemes, used to infer the cloud from a bare region name. */
const regionNames: readonly (readonly [cloud: string, name: RegExp])[] = [
  ["aws", /^[a-z]{2}(-gov)?-(north|south|east|west|central|northeast|northwest|southeast|southwest)-\d$/],
  ["gcp", /^(us|europe|asia|australia|me|africa|northamerica|southamerica)-[a-z]+\d{1,2}$/],
  ["azure", /^(north|south|east|west|central)[a-z]*(us|europe|asia|india)\d?$/],
];

/** Parses `aws/us-east-1` or `internet`. A location with zone or host is reduced to its region. Throws `invalid`. */
export function parseLocation(text: string): PriceLocation {
  const pattern = parseLocationPattern(text);
  if (!/[*|]/.test(pattern) && (pattern === internet || pattern.includes("/"))) return pattern as PriceLocation;
  throw new HeadpondError(
    "invalid",
    `${JSON.stringify(text.slice(0, 80))} is not a location: write cloud/region, e.g. aws/us-east-1, or internet`,
  );
}

/**
 * Parses a location pattern for `Prices`. `known` lists the cluster's regions, which complete bare names such as
 * `us-east-1` or `cellar`. Throws `invalid`.
 */
export function parseLocationPattern(text: string, known: readonly string[] = []): string {
  const typed = text
    .trim()
    .toLowerCase()
    .replace(/\s*([/|])\s*/g, "$1")
    .replace(/\/+$/, "");
  const refuse = (why: string): HeadpondError =>
    new HeadpondError("invalid", `${JSON.stringify(text.slice(0, 80))} is not a location pattern: ${why}`);
  if (typed === "*" || typed === "any" || typed === "all" || typed === "*/*") return "*";
  if (typed === internet) return internet;
  if (typed.length > locationLengthMax || !/^[a-z0-9*][a-z0-9._*|-]*(\/[a-z0-9*][a-z0-9._*|-]*){0,3}$/.test(typed)) {
    throw refuse("write aws/us-east-1, aws/us-*, aws/*, internet or *");
  }
  const [first = "", region] = typed.split("/");
  if (region !== undefined) return `${cloudNames[first] ?? first}/${region}`;
  const cloud = cloudNames[first] ?? first;
  const homes = known.filter((location) => location.split("/")[1] === first);
  if (homes.length > 1) throw refuse(`it is in ${homes.join(" and in ")}: specify one`);
  if (homes[0] !== undefined) return homes[0];
  if (known.some((location) => location.startsWith(`${cloud}/`)) || Object.values(cloudNames).includes(cloud)) {
    return `${cloud}/*`;
  }
  const owner = regionNames.find(([, name]) => name.test(first))?.[0];
  if (owner === undefined) throw refuse(`specify the cloud, e.g. aws/${first}`);
  return `${owner}/${first}`;
}

/** Parses the source of a price: a location pattern, `zones` or `nat`. Throws `invalid`. */
export function parsePriceSource(text: string, known: readonly string[] = []): string {
  const typed = text.trim().toLowerCase();
  if (typed === zonesSource || typed === "zone") return zonesSource;
  return typed === natSource ? natSource : parseLocationPattern(text, known);
}

/** `0.02`, `$0.02/GB`, `2 cents`, `20 USD/TB` → dollars per GB. Throws `invalid`. */
export function parseDollarsPerGb(text: string): number {
  const shown = JSON.stringify(text.slice(0, 80));
  const match =
    /^(\$|usd)?\s*(\d+(?:[.,]\d+)?|[.,]\d+)\s*(\$|usd|dollars?|¢|c|cts?|cents?)?\s*(?:(?:\/|per|an?)\s*([gt]i?b))?$/i.exec(
      text.trim(),
    );
  if (match === null) {
    const why = text.trim().startsWith("-") ? "it must not be negative" : "write e.g. 0.02, $0.02/GB or 2 cents";
    throw new HeadpondError("invalid", `${shown} is not a valid price: ${why}`);
  }
  const [, , number = "", coin = "", unit = "gb"] = match;
  const isCents = /^(¢|c|ct)/i.test(coin);
  const gigabytes = parseSizeBytes(`1${unit}`) / 1e9;
  const dollars = Number(number.replace(",", ".")) / (isCents ? 100 : 1) / gigabytes;
  return checkDollarsPerGb(Math.round(dollars * 1e6) / 1e6);
}

/** Throws `invalid`. */
export function checkDollarsPerGb(dollars: number): number {
  if (Number.isFinite(dollars) && dollars >= 0 && dollars <= dollarsPerGbMax) return dollars;
  throw new HeadpondError(
    "invalid",
    `$${dollars}/GB is not a valid price: the range is 0 to ${dollarsPerGbMax}. Clouds charge a few cents per GB; is this a price per TB?`,
  );
}

/** `10Gbit/s`, `10 Gbps`, `1.25GB/s` → bytes per second. Throws `invalid`. */
export function parseRate(text: string): number {
  const bits = /^(\d+(?:\.\d+)?)\s*([kmgt])?(?:bit\/s|bits\/s|bps|b\/s|bit)$/i.exec(text.trim());
  const isBytes = /\d\s*[kKmMgGtT]?i?B(\/s)?$/.test(text.trim());
  if (bits !== null && !isBytes) {
    const power = ["", "k", "m", "g", "t"].indexOf((bits[2] ?? "").toLowerCase());
    return checkRate((Number(bits[1]) * 1000 ** power) / 8, text);
  }
  try {
    return checkRate(parseSizeBytes(text.trim().replace(/\/s$/, "")), text);
  } catch (error) {
    throw new HeadpondError(
      "invalid",
      `${JSON.stringify(text.slice(0, 80))} is not a rate: write 10Gbit/s or 1.25GB/s`,
      {
        cause: error,
      },
    );
  }
}

function checkRate(bytesPerSecond: number, text: string): number {
  if (bytesPerSecond >= bytesPerSecondMin && Number.isFinite(bytesPerSecond)) return Math.round(bytesPerSecond);
  throw new HeadpondError("invalid", `${text} is slower than any link: write e.g. 10Gbit/s`);
}

/** `$0.02`, `$1,234.50`, `$0.0085`: up to four decimals below one dollar. */
export function formatDollars(dollars: number): string {
  const digits = dollars === 0 || dollars >= 1 ? 2 : 4;
  const [whole = "", rest = ""] = dollars.toFixed(digits).split(".");
  const grouped = whole.replace(/\B(?=(\d{3})+$)/g, ",");
  return `$${grouped}.${rest.replace(/(\d\d)0+$/, "$1")}`;
}
