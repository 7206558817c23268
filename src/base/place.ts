/** Locations (`Place`) of workers and clients: `cloud/region/zone/host`. */

import { HeadpondError } from "./errors.ts";
import type { Brand } from "./ids.ts";
import { type Labels, type LabelTerm, matchesLabels, parseLabelTerm } from "./labels.ts";

/** `cloud/region/zone/host`, e.g. `gcp/us-central1/a/gpu-17`. */
export type Place = Brand<string, "Place">;

/** Throws `invalid` unless there are four non-empty parts. */
export function parsePlace(text: string): Place {
  const parts = text.split("/");
  if (parts.length !== 4 || parts.some((part) => !/^[A-Za-z0-9._-]+$/.test(part))) {
    throw new HeadpondError("invalid", `place ${JSON.stringify(text)} is not cloud/region/zone/host`);
  }
  return text as Place;
}

/** The region of a location, such as `gcp/us-central1`. */
export function egressDomain(place: Place): string {
  return place.split("/").slice(0, 2).join("/");
}

/** Number of leading components that two locations share, from 0 to 4. Larger is nearer. */
export function nearness(a: Place, b: Place): number {
  const as = a.split("/");
  const bs = b.split("/");
  let shared = 0;
  while (shared < 4 && as[shared] === bs[shared]) shared++;
  return shared;
}

/** Target workers: `all`, a count, `cloud=gcp,label:gpu=H100` (components and labels to match), or `worker=w1|w2` (ids). */
export type PlaceSelector =
  | { readonly kind: "all" }
  | { readonly kind: "count"; readonly count: number }
  | { readonly kind: "workers"; readonly ids: readonly string[] }
  | {
      readonly kind: "match";
      readonly parts: Readonly<Partial<Record<PlacePart, string>>>;
      readonly labels: readonly LabelTerm[];
    };

export type PlacePart = "cloud" | "region" | "zone" | "host";
export const placeParts: readonly PlacePart[] = ["cloud", "region", "zone", "host"];

export function parsePlaceSelector(text: string): PlaceSelector {
  if (text === "all") return { kind: "all" };
  if (/^[1-9][0-9]{0,5}$/.test(text)) return { kind: "count", count: Number(text) };
  const named = /^worker=([^,=|]+(?:\|[^,=|]+)*)$/.exec(text)?.[1];
  if (named !== undefined) return { kind: "workers", ids: [...new Set(named.split("|"))] };
  const parts: Partial<Record<PlacePart, string>> = {};
  const labels: LabelTerm[] = [];
  for (const term of text.split(",")) {
    const label = parseLabelTerm(term);
    if (label !== undefined) {
      labels.push(label);
      continue;
    }
    const [name, value, ...rest] = term.split("=");
    const part = placeParts.find((candidate) => candidate === name);
    if (part === undefined || value === undefined || value === "" || rest.length > 0) {
      throw new HeadpondError(
        "invalid",
        `${JSON.stringify(text)} selects no places: write all, a number, cloud=gcp, region=us-central1, label:KEY=VALUE, several with commas, or worker=w1|w2`,
      );
    }
    parts[part] = value;
  }
  return { kind: "match", parts, labels };
}

export function matchesPlace(place: Place, selector: PlaceSelector, labels?: Labels): boolean {
  if (selector.kind !== "match") return true;
  if (!matchesLabels(labels, selector.labels)) return false;
  return placeParts.every((part) => {
    const wanted = selector.parts[part];
    return wanted === undefined || isPartOf(place, part, wanted);
  });
}

/** `us-central1` and `gcp/us-central1` name the same region. Prices and reports use the second form. */
export function isPartOf(place: Place, part: PlacePart, wanted: string): boolean {
  const values = place.split("/");
  const i = placeParts.indexOf(part);
  return wanted === values[i] || wanted === values.slice(0, i + 1).join("/");
}
