/** Describes traffic and stores that have no known price, with the remedy. */

import { backticked } from "../shell.ts";
import { formatBytes } from "../units.ts";
import type { UnpricedLink } from "./egress.ts";
import { internet } from "./prices.ts";

export function describeUnpricedLink({ from, to, bytes }: UnpricedLink): string {
  return `no price known for ${formatBytes(bytes)} from ${from} to ${to}: ${remedy(from)}`;
}

export function describeUnpricedMount({ mount, from }: { readonly mount: string; readonly from: string }): string {
  return `no price known for reads from ${mount}, so each region and zone reads it directly: ${remedy(from)}`;
}

function remedy(from: string): string {
  return from === internet
    ? "mount the store with --option place=CLOUD/REGION"
    : `set one with ${backticked`headpond egress prices set ${from} '*' DOLLARS_PER_GB`}`;
}
