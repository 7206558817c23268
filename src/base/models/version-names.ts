/**
 * Recognizes and orders the names of version directories: `v12`, `1.2.0`, `2026-12-22`, `step-4000`. Sizes and formats
 * such as `7B` or `fp8` look similar but are not versions.
 */

/** Words allowed in a version name besides numbers. */
const words: ReadonlySet<string> = new Set([
  ...["v", "ver", "version", "r", "rev", "revision", "rel", "release", "build", "run", "snapshot"],
  ...["step", "steps", "global", "iter", "iteration", "epoch", "ckpt", "checkpoint"],
  ...["rc", "alpha", "beta", "pre", "final", "fix", "hotfix", "patch"],
  // In timestamps: 2026-12-22T10-00-00Z.
  ...["t", "z", "utc"],
]);
/** `v2-rc1` comes before `v2`. */
const early: ReadonlySet<string> = new Set(["rc", "alpha", "beta", "pre"]);
const partPattern = /[a-z]+|[0-9]+|[^a-z0-9]+/g;

export function isVersionName(name: string): boolean {
  const parts = partsOf(name);
  return (
    parts.some(isNumber) &&
    parts.every((part) => isNumber(part) || words.has(part) || /^[-_.+:]$/.test(part)) &&
    // No trailing separator.
    /[a-z0-9]$/i.test(name)
  );
}

/** Oldest first. Compares numbers by value and other parts alphabetically. */
export function compareVersionNames(a: string, b: string): number {
  const as = partsOf(a).filter(isWord);
  const bs = partsOf(b).filter(isWord);
  for (let i = 0; i < Math.max(as.length, bs.length); i++) {
    const [left, right] = [as[i], bs[i]];
    if (left === right) continue;
    const isEarly = early.has(left ?? "");
    if (isEarly !== early.has(right ?? "")) return isEarly ? -1 : 1;
    if (left === undefined || right === undefined) return left === undefined ? -1 : 1;
    const order = isNumber(left) && isNumber(right) ? compareNumbers(left, right) : compareText(left, right);
    if (order !== 0) return order;
  }
  return compareText(a, b);
}

function partsOf(name: string): readonly string[] {
  return name.toLowerCase().match(partPattern) ?? [];
}

function isNumber(part: string): boolean {
  return part >= "0" && part < ":";
}

function isWord(part: string): boolean {
  return /^[a-z0-9]/.test(part);
}

/** Compares digit strings of any length. */
function compareNumbers(a: string, b: string): number {
  const [left, right] = [a.replace(/^0+/, ""), b.replace(/^0+/, "")];
  return left.length - right.length || compareText(left, right);
}

function compareText(a: string, b: string): number {
  return a < b ? -1 : a > b ? 1 : 0;
}
