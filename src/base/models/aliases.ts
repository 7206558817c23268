/**
 * Aliases: names that lead to one version of a model, and to another one when somebody, or a policy, says so. `/models/acme/chat@prod` is a
 * path like any other, also with names behind it. A version is a path, and where the path was overwritten a commit of it.
 */

import type { Static } from "typebox";
import { HeadpondError } from "../errors.ts";
import { baseName, isWithin, joinPath, type Path, parentPath, parsePath, relativePath } from "../path.ts";
import { Count, PathSchema, TimeMs, Type } from "../schema.ts";

/** Where an alias leads. */
export const ModelVersion = Type.Object({
  path: PathSchema,
  /** Of what is, or was, at the path. Where versions lie side by side the path alone counts, and this is what it held when it was said. */
  commit: Type.Optional(Type.String({ maxLength: 64 })),
});
export type ModelVersion = Static<typeof ModelVersion>;

/** One switch of an alias. */
export const AliasSwitch = Type.Object({
  timeMs: TimeMs,
  /** A person, a program, or `policy NAME`. */
  by: Type.String(),
  /** Absent: it was made. */
  from: Type.Optional(ModelVersion),
  to: ModelVersion,
});
export type AliasSwitch = Static<typeof AliasSwitch>;

export const Alias = Type.Object({
  /** `/models/acme/chat@prod`. */
  path: PathSchema,
  target: ModelVersion,
  /** Raised by every switch. */
  version: Count,
  /** Where it goes as soon as that is READY, and who has said so. */
  next: Type.Optional(Type.Object({ ...ModelVersion.properties, by: Type.String() })),
  /** Somebody has switched it himself while this was the newest version: policies leave it alone until there is a newer one. */
  heldAt: Type.Optional(ModelVersion),
  /** The newest last. */
  history: Type.Array(AliasSwitch),
});
export type Alias = Static<typeof Alias>;

const namePattern = /^[A-Za-z0-9][A-Za-z0-9._-]{0,62}$/;
/** What Hub clients ask for when nobody has said anything. */
const takenNames: ReadonlySet<string> = new Set(["main", "HEAD"]);

/** `path` as people write it: absolute, or the name of a model as at the Hub. Throws `invalid`. */
export function parseModelPath(text: string, hubRoot: Path): Path {
  const trimmed = text.trim();
  if (trimmed === "") throw new HeadpondError("invalid", "an empty name names no model: write e.g. acme/chat");
  return parsePath(trimmed.startsWith("/") ? trimmed : `${hubRoot}/${trimmed}`);
}

/** The model of `acme/chat@prod`, and the alias's own name. Throws `invalid`. */
export function splitAlias(path: Path): { readonly series: Path; readonly name: string } {
  const last = baseName(path);
  const at = last.lastIndexOf("@");
  const name = last.slice(at + 1);
  if (at < 1) {
    throw new HeadpondError("invalid", `${path} is no alias: write the model, @ and a name, e.g. acme/chat@prod`);
  }
  if (!namePattern.test(name) || /^[0-9a-f]{40}$/.test(name)) {
    throw new HeadpondError(
      "invalid",
      `${JSON.stringify(name)} cannot be an alias: take up to 63 letters, digits, . _ -`,
    );
  }
  if (takenNames.has(name)) {
    throw new HeadpondError("invalid", `${name} is what the directory holds now: take another name, e.g. prod`);
  }
  return { series: joinPath(parentPath(path) ?? ("/" as Path), last.slice(0, at)), name };
}

/** Whether a path may go through an alias: most are told apart by this alone. */
export function mayHaveAlias(path: string): boolean {
  return path.includes("@");
}

/** `path`, which is at or below `from`, as it is called from `to`. */
export function movedPath(path: Path, from: Path, to: Path): Path {
  return path === from || !isWithin(path, from) ? to : joinPath(to, relativePath(path, from));
}

export function isSameVersion(a: ModelVersion | undefined, b: ModelVersion | undefined, series: Path): boolean {
  if (a === undefined || b === undefined) return a === b;
  return a.path === b.path && (a.path !== series || a.commit === b.commit);
}

/** Where an alias led before it came to where it is: who goes back twice goes back further, and not forth again. Undefined: it was made there. */
export function versionBefore({
  path,
  target,
  history,
}: Pick<Alias, "path" | "target" | "history">): ModelVersion | undefined {
  const { series } = splitAlias(path);
  const way: ModelVersion[] = [];
  for (const { from, to } of history) {
    if (way.length === 0 && from !== undefined) way.push(from);
    const known = way.findIndex((version) => isSameVersion(version, to, series));
    if (known >= 0) way.length = known;
    way.push(to);
  }
  const now = way.findLastIndex((version) => isSameVersion(version, target, series));
  return way[now - 1];
}
