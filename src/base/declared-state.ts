/** The mounts, grants, quotas and budgets of `declared.file`, and their parser (docs/operations/declared-state.md). */

import type { Grant } from "./auth/access.ts";
import { grants, quotas, storeOptions } from "./config-kinds.ts";
import { budgetNamePattern, type EgressBudget, parseBudgetLimit } from "./egress/budget.ts";
import { parseLocationPattern } from "./egress/price-input.ts";
import { HeadpondError, messageOf } from "./errors.ts";
import { type Path, parsePath } from "./path.ts";

export type DeclaredMount = {
  readonly path: Path;
  readonly uri: string;
  readonly options: Readonly<Record<string, string>>;
  readonly readOnly: boolean;
};

export type DeclaredState = {
  readonly mounts: readonly DeclaredMount[];
  readonly grants: readonly Grant[];
  readonly quotas: Readonly<Record<string, string>>;
  readonly budgets: readonly EgressBudget[];
};

/** One master's copy of the file. */
export type DeclaredCopy = {
  readonly state: DeclaredState;
  /** Equal for copies that declare the same. */
  readonly digest: string;
  /** When the file was last written or replaced, by this master's clock. */
  readonly changedMs: number;
};

/** Reported in place of the digest of a copy that cannot be read. */
export const invalidCopy = "invalid";

export type DeclaredSource = {
  /** The content that this master has accepted in its current term as the leader. Only `Declarations` sets it. */
  current: DeclaredState | undefined;
  /** The digest from the last `read`, or `invalidCopy`. */
  readonly digest: string | undefined;
  /** Throws `invalid`. */
  read(): DeclaredCopy;
};

/** Throws `invalid`, without quoting a secret. An empty document is invalid, because its file may be half written. */
export function parseDeclaredState(document: unknown): DeclaredState {
  const all = fieldsOf(document, ["mounts", "grants", "quotas", "budgets"]);
  return {
    mounts: listOf("mounts", all.mounts, parseMount, ({ path }) => path),
    grants: within("grants", () => grants("").parse(all.grants ?? [])),
    quotas: within("quotas", () => quotas("").parse(all.quotas ?? {})),
    budgets: listOf("budgets", all.budgets, parseBudget, ({ name }) => name),
  };
}

export function hasSameFields(
  one: Readonly<Record<string, unknown>>,
  other: Readonly<Record<string, unknown>>,
): boolean {
  return Object.keys({ ...one, ...other }).every((key) => one[key] === other[key]);
}

function parseMount(item: unknown): DeclaredMount {
  const { path, uri, options, readOnly } = fieldsOf(item, ["path", "uri", "options", "readOnly"]);
  return {
    path: parsePath(textOf("path", path)),
    uri: textOf("uri", uri),
    options: within("options", () => parseOptions(options ?? {})),
    readOnly: choiceOf("readOnly", readOnly, [false, true]),
  };
}

function parseOptions(raw: NonNullable<unknown>): DeclaredMount["options"] {
  const options = storeOptions("").parse(raw);
  // Its name is not shown, because it may be the rest of a secret with a comma.
  const position = Object.values(raw).findIndex((value) => typeof value === "object") + 1;
  if (position > 0) throw invalid(`option ${position} needs a single value, such as "text", env:NAME or file:/path`);
  return options;
}

function parseBudget(item: unknown): EgressBudget {
  const given = fieldsOf(item, ["name", "limit", "per", "path", "from", "to", "hard", "readers"]);
  const budget: EgressBudget = {
    name: textOf("name", given.name),
    path: parsePath(textOf("path", given.path ?? "/")),
    from: parseLocationPattern(textOf("from", given.from ?? "*")),
    to: parseLocationPattern(textOf("to", given.to ?? "*")),
    per: choiceOf("per", given.per, ["month", "day"]),
    ...parseBudgetLimit(textOf("limit", given.limit)),
    hard: choiceOf("hard", given.hard, [false, true]),
    readers: choiceOf("readers", given.readers, ["continue", "refuse"]),
  };
  if (!budgetNamePattern.test(budget.name)) throw invalid("name takes at most 63 letters, digits, . _ and -");
  if (budget.readers === "refuse" && !budget.hard) throw invalid("readers: refuse needs hard: true");
  return budget;
}

function listOf<T>(name: string, raw: unknown, parse: (item: unknown) => T, keyOf: (item: T) => string): T[] {
  const items = raw ?? [];
  if (!Array.isArray(items)) throw invalid(`${name} must be a list`);
  const parsed = items.map((item, i) => within(`${name}[${i}]`, () => parse(item)));
  const twice = parsed.map(keyOf).find((key, i, keys) => keys.indexOf(key) < i);
  if (twice !== undefined) throw invalid(`${name} has ${twice} twice`);
  return parsed;
}

function fieldsOf<const Key extends string>(raw: unknown, keys: readonly Key[]): Partial<Record<Key, unknown>> {
  const expected = `expected a map with the keys ${keys.join(", ")}`;
  if (typeof raw !== "object" || raw === null || Array.isArray(raw)) throw invalid(expected);
  const unknown = Object.keys(raw).find((key) => !keys.includes(key as Key));
  if (unknown !== undefined) throw invalid(`unknown key ${unknown}: ${expected}`);
  return raw;
}

function textOf(name: string, raw: unknown): string {
  if (typeof raw === "number" || (typeof raw === "string" && raw !== "")) return String(raw);
  throw invalid(`${name} is missing, or is not a string`);
}

/** The first choice is the default. */
function choiceOf<const T>(name: string, raw: unknown, choices: readonly T[]): T {
  const found = choices.find((each) => each === (raw ?? choices[0]));
  if (found === undefined) throw invalid(`${name} must be ${choices.join(" or ")}`);
  return found;
}

function within<T>(name: string, parse: () => T): T {
  try {
    return parse();
  } catch (error) {
    throw invalid(`${name}: ${messageOf(error)}`);
  }
}

function invalid(message: string): HeadpondError {
  return new HeadpondError("invalid", message);
}
