/**
 * Recognizes and orders the names of version directories: `v12`, `1.2.0`, `2026-12-22`, `step-4000`. Sizes and formats
 * such as `7B` or `fp8` look similar but are not versions. Only names of one scheme have an order: nothing says whether
 * `2026-12-22` is newer than `v7`.
 */

import { partitionPoint } from "../compare.ts";

/** The words of version names, by meaning. Words of one meaning are interchangeable. */
const wordsByLabel = {
  number: ["v", "ver", "version", "r", "rev", "revision", "rel", "release", "snapshot"],
  step: ["step", "steps", "global", "iter", "iteration", "ckpt", "checkpoint"],
  epoch: ["epoch"],
  build: ["build"],
  run: ["run"],
  dev: ["dev"],
  alpha: ["alpha"],
  beta: ["beta"],
  pre: ["pre", "preview"],
  rc: ["rc"],
  final: ["final"],
  fix: ["fix", "hotfix", "patch", "post"],
  // In timestamps: 2026-12-22T10-00-00Z.
  time: ["t", "z", "utc"],
};
const labels = new Map(Object.entries(wordsByLabel).flatMap(([label, words]) => words.map((word) => [word, label])));
/** Suffixes of one version, oldest first: `v2-rc1`, `v2`, `v2-hotfix`. */
const stages = ["dev", "alpha", "beta", "pre", "rc", "none", "final", "fix"];
/** Suffixes that count within a version, and so follow the bare name: `v2-3`, `2026-12-22-run2`. */
const counters = new Set(["number", "build", "run", "fix"]);
const partPattern = /[a-z]+|[0-9]+|[^a-z0-9]+/g;
/** 2026-12-22, 20261222 or 2026.12, with an optional time of day. */
const datePattern =
  /^([a-z_-]*)(20\d\d)(?:(0[1-9]|1[0-2])([0-3]\d)(?:t?(\d\d)(\d\d)(\d\d)?)?|[-_.](0?[1-9]|1[0-2])(?:[-_.](\d\d?)(?:t(\d\d)(\d\d)(\d\d)?)?)?)(?!\d)/;
/** 22-12-2026 or 12-22-2026. */
const yearLastPattern = /^([a-z_-]*)(\d\d?)[-_](\d\d?)[-_](20\d\d)(?!\d)/;
const unixTimePattern = /^1\d{9}(?:\d{3})?$/;

/** Names that tools give to a directory while they write it, or to a copy that they set aside. */
const temporaryPattern =
  /^[._]|^(?:tmp|temp)(?:$|[-_.\d])|[-_.](?:tmp|temp|partial|incomplete|unfinished|uploading|bak|backup|old)$|~$|[-_.]orbax-checkpoint-tmp/i;
/** Names that trainers use beside their checkpoints. */
const bystanderPattern =
  /^(?:(?:checkpoint|ckpt|model)[-_])?(?:latest|last|final|best|current)(?:[-_](?:checkpoint|ckpt|model))?$|^(?:runs|logs?|wandb|tensorboard|mlruns|lightning_logs)$/i;

/** `weight_v000012`, `actor-7`, `chat-1.2`. */
const numberedPattern = /^([a-z0-9](?:.*[a-z])?)[-_.]?(\d+(?:[-_.]\d+)*)$/;
/** Words before a number that gives a precision, a piece of a model, or one of several that are used together. */
const variantPattern =
  /(?:^|[^a-z])(?:(?:mx|nv|b)?fp?|nf|u?int|b?float|[it]?q|w\d+a|e\dm|bits?|bpw|gs?|[tpedm]p|sm|gpu|rank|shard|part|stage|layer|block|expert|(?:en|de)coder|transformer|fold|seed)$/;

type Segment = { readonly label: string; readonly numbers: bigint[] };
type Parsed = { readonly scheme: string; readonly segments: readonly Segment[] };

/** The attribute of a model's directory that names the version directory which `main` means. `headpond publish` sets it. */
export const mainAttribute = "revision.main";

export function isVersionName(name: string): boolean {
  const parts = partsOf(name);
  return (
    parts.some(isNumber) &&
    parts.every((part) => isNumber(part) || labels.has(part) || /^[-_.+:]$/.test(part)) &&
    // No leading or trailing separator.
    /^[a-z0-9](?:.*[a-z0-9])?$/i.test(name)
  );
}

/**
 * What precedes the final number of a name that is no version name by itself: `weight_v` of `weight_v000012`. Such a
 * directory is a version only among siblings with the same stem (model-roots.ts).
 */
export function stemOf(name: string): string | undefined {
  const stem = numberedPattern.exec(name.toLowerCase())?.[1];
  return stem === undefined || isVersionName(name) || variantPattern.test(stem) || isTemporaryName(name)
    ? undefined
    : stem;
}

/** Whether a directory that is known to be in a series has a place in its order. */
export function isOrderedName(name: string): boolean {
  return isVersionName(name) || stemOf(name) !== undefined;
}

/** `tmp-checkpoint-300`, `v3.partial`, `.ipynb_checkpoints`. */
export function isTemporaryName(name: string): boolean {
  return temporaryPattern.test(name);
}

/** Whether the name is a temporary one, or one such as `latest`, `final` or `runs`. */
export function isStrayName(name: string): boolean {
  return isTemporaryName(name) || bystanderPattern.test(name);
}

/** Equal for names that count the same thing, such as `v9` and `10`. */
export function schemeOf(name: string): string {
  return parse(name).scheme;
}

/** Negative if `a` is older, positive if it is newer, and undefined if the names do not say. */
export function versionOrder(a: string, b: string): number | undefined {
  if (a === b) return 0;
  const { order, isCertain } = compare(parse(a), parse(b));
  return isCertain ? order : undefined;
}

/** Whether two names have the same value, such as `v2` and `V02`. */
export function isSameVersionName(a: string, b: string): boolean {
  return compare(parse(a), parse(b)).order === 0;
}

/**
 * A name that is newer than all of `versions`: the next number in the form of the newest (`v9`, `v10`; `1.2.0`,
 * `1.2.1`), or else `suggested`. Undefined if the versions are not numbered and `suggested` does not follow them.
 */
export function nextVersionName(versions: readonly string[], suggested?: string): string | undefined {
  const newest = versions.toSorted(compareVersionNames).at(-1);
  if (newest === undefined) return "v1";
  const [, start, number] = /^([a-z_-]*(?:\d+\.)*)(\d+)/i.exec(newest) ?? [];
  const isNumbered = number !== undefined && schemeOf(newest) === "number";
  const next = isNumbered ? start + String(BigInt(number) + 1n).padStart(number.length, "0") : undefined;
  const follows = (name: string | undefined): boolean =>
    name !== undefined && isVersionName(name) && versions.every((each) => (versionOrder(name, each) ?? 0) > 0);
  return [next, suggested].find(follows);
}

/** A total order for sorting, oldest first. It agrees with `versionOrder` wherever that is defined. */
export function compareVersionNames(a: string, b: string): number {
  return compareVersionKeys(versionKey(a), versionKey(b));
}

/** Groups rows by model and policy, and sorts each group of version directories, oldest first. */
export function inVersionOrder<Row extends { readonly model: string; readonly path: string; readonly policy?: string }>(
  rows: readonly Row[],
): Row[] {
  return [...Map.groupBy(rows, ({ model, policy = "" }) => `${policy} ${model}`).values()].flatMap((group) => {
    const named = Map.groupBy(group, ({ model, path }) => {
      const name = path.slice(model.length + 1);
      return !name.includes("/") && isOrderedName(name);
    });
    const keyed = (named.get(true) ?? []).map((row) => ({
      row,
      key: versionKey(row.path.slice(row.model.length + 1)),
    }));
    return [
      ...(named.get(false) ?? []),
      ...keyed.sort((a, b) => compareVersionKeys(a.key, b.key)).map(({ row }) => row),
    ];
  });
}

/** A parsed name, for sorting many. */
export type VersionKey = Parsed & { readonly name: string };

export function versionKey(name: string): VersionKey {
  const { scheme, segments } = parse(name);
  return { name, scheme, segments };
}

export function compareVersionKeys(a: VersionKey, b: VersionKey): number {
  return compare(a, b).order || compareValues(a.name, b.name);
}

/** The number of names in a sorted list that come before `name`. */
export function positionOfVersion(sorted: readonly string[], name: string): number {
  const key = versionKey(name);
  return partitionPoint(sorted, (each) => compareVersionKeys(versionKey(each), key) < 0);
}

function compare(a: Parsed, b: Parsed): { readonly order: number; readonly isCertain: boolean } {
  if (a.scheme !== b.scheme) return { order: compareValues(a.scheme, b.scheme), isCertain: false };
  const none: Segment = { label: "none", numbers: [] };
  for (let i = 0; i < Math.max(a.segments.length, b.segments.length); i++) {
    const left = a.segments[i] ?? none;
    const right = b.segments[i] ?? none;
    if (i > 0 && left.label !== right.label) {
      const order = stageOf(left) - stageOf(right);
      const isKnown = [left, right].every(({ label }) => stages.includes(label) || counters.has(label));
      return { order: order || compareValues(left.label, right.label), isCertain: isKnown && order !== 0 };
    }
    const order = compareNumbers(left.numbers, right.numbers);
    if (order === 0) continue;
    // Either of the two numbers after the year may be the month, so both readings must agree.
    const swapped = ({ numbers: [year = 0n, x = 0n, y = 0n, ...rest] }: Segment): bigint[] => [year, y, x, ...rest];
    const isOpen = i === 0 && a.scheme === "year-last" && compareNumbers(swapped(left), swapped(right)) !== order;
    return { order, isCertain: !isOpen };
  }
  return { order: 0, isCertain: false };
}

function stageOf({ label }: Segment): number {
  return stages.indexOf(stages.includes(label) ? label : "fix");
}

function parse(name: string): Parsed {
  const text = name.toLowerCase();
  const stem = stemOf(name);
  if (stem !== undefined) return { scheme: `${stem}*`, segments: segmentsOf(text.slice(stem.length), false) };
  // The number in `step-20261200` is a count.
  const isPlain = /^[-_]*(?:[a-z]+[-_]*)?/.exec(text)?.[0].match(/step|iter|global|epoch/) === null;
  const date = isPlain ? datePattern.exec(text) : null;
  const yearLast = isPlain ? yearLastPattern.exec(text) : null;
  if (date !== null) {
    const numbers = date.slice(2).filter((part) => part !== undefined);
    return { scheme: "date", segments: segmentsOf(numbers.join("-") + text.slice(date[0].length), false) };
  }
  if (yearLast !== null) {
    const [whole, , x, y, year] = yearLast;
    return { scheme: "year-last", segments: segmentsOf(`${year}-${x}-${y}${text.slice(whole.length)}`, false) };
  }
  const segments = segmentsOf(text, true);
  const { label = "number", numbers = [] } = segments[0] ?? {};
  return { scheme: label === "number" && unixTimePattern.test(String(numbers[0])) ? "unix-time" : label, segments };
}

/** `v1.2-rc3` is `number [1, 2]`, `rc [3]`. If `isDotted`, only dots join the leading numbers. */
function segmentsOf(text: string, isDotted: boolean): Segment[] {
  const segments: Segment[] = [];
  let separator = "";
  for (const part of partsOf(text)) {
    const last = segments.at(-1);
    const label = labels.get(part);
    if (isNumber(part)) {
      const isSuffix = isDotted && segments.length === 1 && last?.numbers.length !== 0 && separator !== ".";
      if (last === undefined || isSuffix) segments.push({ label: "number", numbers: [BigInt(part)] });
      else last.numbers.push(BigInt(part));
    } else if (label !== undefined && label !== "time") {
      // Of several words before the first number, the last names what is counted: `checkpoint-epoch-3`.
      if (last?.numbers.length === 0 && (segments.length === 1 || last.label === label)) segments.pop();
      segments.push({ label, numbers: [] });
    }
    separator = part;
  }
  return segments;
}

function partsOf(name: string): readonly string[] {
  return name.toLowerCase().match(partPattern) ?? [];
}

function isNumber(part: string): boolean {
  return part >= "0" && part < ":";
}

/** Missing numbers count as 0, so `2` equals `2.0`. */
function compareNumbers(a: readonly bigint[], b: readonly bigint[]): number {
  for (let i = 0; i < Math.max(a.length, b.length); i++) {
    const order = compareValues(a[i] ?? 0n, b[i] ?? 0n);
    if (order !== 0) return order;
  }
  return 0;
}

function compareValues<T extends string | bigint>(a: T, b: T): number {
  return a < b ? -1 : a > b ? 1 : 0;
}
