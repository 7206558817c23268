/**
 * Placement rules for complete copies of a model: `all`, `3`, `cloud=aws,region=us-east-1`, `region:2` (two per
 * region), `label:gpu=H100`, or a combination such as `cloud=aws,region:2`. `|` separates values:
 * `region=us-east-1|us-west-2`. Unlike a place selector (place.ts), a rule also applies to workers that join later.
 */

import { HeadpondError } from "../errors.ts";
import type { WorkerId } from "../ids.ts";
import { type Labels, type LabelTerm, matchesLabels, parseLabelTerm } from "../labels.ts";
import { addTo } from "../maps.ts";
import { isPartOf, type Place, type PlacePart, placeParts as parts } from "../place.ts";

export type Spread = {
  readonly wanted: ReadonlyMap<PlacePart | "worker", readonly string[]>;
  readonly labels: readonly LabelTerm[];
  /** The count applies separately to each cloud, region, zone or host. */
  readonly each: PlacePart | undefined;
  /** Undefined: every worker. */
  readonly count: number | undefined;
};

/** A set of workers and the number of copies required among them. */
export type Area = { readonly name: string; readonly workers: ReadonlySet<WorkerId>; readonly copies: number };

export type PlacedWorker = { readonly id: WorkerId; readonly place: Place; readonly labels?: Labels };

const countMax = 100_000;

/** Throws `invalid`. */
export function parseSpread(text: string): Spread {
  const wanted = new Map<PlacePart | "worker", readonly string[]>();
  const labels: LabelTerm[] = [];
  let each: PlacePart | undefined;
  let count: number | undefined;
  const refuse = (why: string): HeadpondError =>
    new HeadpondError(
      "invalid",
      `${JSON.stringify(text)} is not a valid placement: ${why}. Write all, a number, cloud=aws, label:KEY=VALUE, region:2 (in each), or several with commas`,
    );
  for (const term of text.split(",").map((each_) => each_.trim())) {
    if (term === "" && text.trim() === "") throw refuse("it is empty");
    if (term === "" || term.toLowerCase() === "all") continue;
    const label = parseLabelTerm(term);
    if (label !== undefined) {
      labels.push(label);
      continue;
    }
    const [, name = "", sign, value = ""] = /^([a-z]+)\s*([=:])\s*(.+)$/i.exec(term) ?? [];
    const part = parts.find((candidate) => candidate === name.toLowerCase());
    if (sign === "=" && (part !== undefined || name.toLowerCase() === "worker")) {
      const values = value.split("|").map((one) => one.trim());
      if (values.includes("")) throw refuse(`${name} has an empty value`);
      wanted.set(part ?? "worker", values);
      continue;
    }
    const number = part !== undefined && sign === ":" ? value.trim() : term;
    if (!/^[1-9][0-9]*$/.test(number) || Number(number) > countMax)
      throw refuse(`${JSON.stringify(term)} is not understood`);
    if (count !== undefined) throw refuse("it has two numbers");
    count = Number(number);
    each = part;
  }
  return { wanted, labels, each, count };
}

/** Groups the matching workers into areas. Empty if no worker matches. A small area uses all of its workers. */
export function areasOf({ wanted, labels: terms, each, count }: Spread, workers: Iterable<PlacedWorker>): Area[] {
  const areas = new Map<string, Set<WorkerId>>();
  for (const { id, place, labels } of workers) {
    const values = place.split("/");
    const isMeant = [...wanted].every(([part, named]) =>
      part === "worker" ? named.includes(id) : named.some((value) => isPartOf(place, part, value)),
    );
    if (!isMeant || !matchesLabels(labels, terms)) continue;
    const name = each === undefined ? "" : values.slice(0, parts.indexOf(each) + 1).join("/");
    addTo(areas, name, id);
  }
  return Array.from(areas, ([name, ids]) => ({ name, workers: ids, copies: Math.min(count ?? ids.size, ids.size) }));
}
