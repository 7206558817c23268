/**
 * A selection names the files of a model that a load, a policy or an engine needs. It is a rule rather than a list, so
 * it applies to every version of a model. Pure.
 */

import { HeadpondError } from "../errors.ts";
import { matchWildcards } from "../path-pattern.ts";
import { type FileSelection, patternLengthMax, selectionPatternsMax } from "./selection-schema.ts";
import { chooseWeights, parseWeights } from "./weight-formats.ts";

/** `--weights onnx` is `auto` without these files. Masters of every release understand it in that form. */
const besideOnnx = [
  ...["*.safetensors*", "*pytorch_model*", "*adapter_model.bin", "*.pt", "*.pth", "*.ckpt", "*.gguf"],
  ...["*.h5", "*.msgpack", "*.ot", "*.tflite", "*openvino*", "*.mlpackage"],
];

/** The canonical spelling of a selection, or undefined if it selects every file of any model. Throws `invalid`. */
export function normalizeSelection(selection: FileSelection | undefined): FileSelection | undefined {
  if (selection === undefined) return undefined;
  const include = normalizePatterns(selection.include ?? [], "include");
  const { format: given, variant } = parseWeights(selection.weights ?? "all");
  const [format, others] = given === "onnx" ? ["auto", besideOnnx] : [given, []];
  const exclude = normalizePatterns([...(selection.exclude ?? []), ...others], "exclude");
  const normal = {
    ...(include.length === 0 ? {} : { include }),
    ...(exclude.length === 0 ? {} : { exclude }),
    ...(format === "all" ? {} : { weights: variant === undefined ? format : `${format}:${variant}` }),
  };
  return Object.keys(normal).length === 0 ? undefined : normal;
}

/** Whether `--weights onnx` adds this pattern, so that a user is not warned that it matches nothing. */
export function isImpliedPattern(pattern: string): boolean {
  return besideOnnx.includes(pattern);
}

/** The values of `--weights`, `--include` and `--exclude` that give a normalized selection. */
export function selectionOptions({ include = [], exclude = [], weights }: FileSelection): {
  readonly weights: string | undefined;
  readonly include: readonly string[];
  readonly exclude: readonly string[];
} {
  const isOnnx = weights === "auto" && besideOnnx.every((pattern) => exclude.includes(pattern));
  if (!isOnnx) return { weights, include, exclude };
  return { weights: "onnx", include, exclude: exclude.filter((pattern) => !besideOnnx.includes(pattern)) };
}

/** A normalized selection as command-line options. Equal selections have equal texts. */
export function describeSelection(selection: FileSelection): string {
  const { weights, include, exclude } = selectionOptions(selection);
  return [
    ...(weights === undefined ? [] : [`--weights ${weights}`]),
    ...include.map((pattern) => `--include '${pattern}'`),
    ...exclude.map((pattern) => `--exclude '${pattern}'`),
  ].join(" ");
}

/**
 * Applies a normalized selection to the relative paths of one model, and keeps their order. Throws `not-found` if the
 * model lacks the requested weights.
 */
export function selectFiles(paths: readonly string[], { include, exclude, weights }: FileSelection): string[] {
  const allowed = exclude === undefined ? paths : paths.filter((path) => !matchesAny(exclude, path));
  if (weights === undefined) return allowed.filter((path) => include === undefined || matchesAny(include, path));
  const chosen = new Set(chooseWeights(allowed, parseWeights(weights)));
  return allowed.filter((path) => chosen.has(path) || matchesAny(include ?? [], path));
}

/** The pattern for a file, or for all parts of a split one. Patterns have no escapes, so `?` stands for special characters. */
export function patternOfFile(path: string): string {
  return path.replace(/[[\]{}\\*]/g, "?").replace(/\d+(?=-of-\d+\.)/, (digits) => "?".repeat(digits.length));
}

function normalizePatterns(patterns: readonly string[], option: string): string[] {
  const normal = patterns.map((text) => {
    const refuse = (why: string): HeadpondError =>
      new HeadpondError("invalid", `--${option} ${JSON.stringify(text.slice(0, patternLengthMax))}: ${why}`);
    const pattern = text.replace(/^(?:\s|\.?\/)+/, "").replace(/(?<![\s/])[\s/]+$/, "");
    if (pattern === "") throw refuse("the pattern is empty: write e.g. '*.json' or onnx/");
    if (pattern.length > patternLengthMax) throw refuse(`a pattern has at most ${patternLengthMax} characters`);
    const unsupported = /[[\]{}\\]/.exec(pattern)?.[0];
    if (unsupported !== undefined) throw refuse(`patterns support * and ?, but not ${unsupported}: give several`);
    return pattern;
  });
  const distinct = [...new Set(normal)].sort();
  if (distinct.length <= selectionPatternsMax) return distinct;
  throw new HeadpondError(
    "invalid",
    `--${option} has ${distinct.length} patterns, at most ${selectionPatternsMax} are allowed`,
  );
}

function matchesAny(patterns: readonly string[], path: string): boolean {
  return patterns.some((pattern) => {
    // A leading `**/` also matches at the top, as in .gitignore.
    const name = pattern.startsWith("**/") ? `/${path}` : path;
    return matchWildcards(pattern, name) || matchWildcards(`${pattern}/*`, name);
  });
}
