/**
 * Aliases: names for one version of a model, which a user or a policy can switch. `/models/acme/chat@prod` works like
 * any other path, including the paths below it. A version is a path, plus a commit if the path gets overwritten.
 */

import type { Static } from "typebox";
import { HeadpondError } from "../errors.ts";
import { baseName, isWithin, joinPath, type Path, parentPath, parsePath, relativePath } from "../path.ts";
import { Count, PathSchema, TimeMs, Type } from "../schema.ts";

export const versionProperties = {
  path: PathSchema,
  /** For a version directory, this only records its commit at the time of the switch. */
  commit: Type.Optional(Type.String({ maxLength: 64 })),
};

/** Identifies a version through housekeeping, and in its copies. Absent: whatever the directory has. */
export const Contents = Type.Optional(Type.String({ maxLength: 64 }));

/** The target of an alias. */
export const ModelVersion = Type.Object({ ...versionProperties, contents: Contents });
export type ModelVersion = Static<typeof ModelVersion>;

/** One switch of an alias. */
export const AliasSwitch = Type.Object({
  timeMs: TimeMs,
  /** A person, a program, or `policy NAME`. */
  by: Type.String(),
  /** Absent when the alias was created. */
  from: Type.Optional(ModelVersion),
  to: ModelVersion,
});
export type AliasSwitch = Static<typeof AliasSwitch>;

export const Alias = Type.Object({
  /** `/models/acme/chat@prod`. */
  path: PathSchema,
  target: ModelVersion,
  /** Incremented by every switch. */
  version: Count,
  /** The pending target, which takes effect once it is READY, and its requester. */
  next: Type.Optional(Type.Object({ ...versionProperties, by: Type.String(), contents: Contents })),
  /** The newest version at the time of the last manual switch. Policies move the alias only to newer ones. */
  heldAt: Type.Optional(ModelVersion),
  /** The newest last. */
  history: Type.Array(AliasSwitch),
  /** At a site: home created it. Home changes and removes only these. */
  isFromHome: Type.Optional(Type.Boolean()),
  /** In listings: the commit that it stays on, while its version directory has other contents. */
  servedCommit: Type.Optional(Type.String({ maxLength: 64 })),
});
export type Alias = Static<typeof Alias>;

const namePattern = /^[A-Za-z0-9][A-Za-z0-9._-]{0,62}$/;
/** The name that a model has without `@`. It is no alias, but a policy or a rollback can move it like one. */
export const mainName = "main";

/** Parses an absolute path or a Hub model name. Throws `invalid`. */
export function parseModelPath(text: string, hubRoot: Path): Path {
  const trimmed = text.trim();
  if (trimmed === "") throw new HeadpondError("invalid", "the model name is empty: write e.g. acme/chat");
  return parsePath(trimmed.startsWith("/") ? trimmed : `${hubRoot}/${trimmed}`);
}

/** Splits `acme/chat@prod` into the model and the alias name. Throws `invalid`. */
export function splitAlias(path: Path): { readonly series: Path; readonly name: string } {
  const last = baseName(path);
  const at = last.lastIndexOf("@");
  const name = last.slice(at + 1);
  if (at < 1) {
    throw new HeadpondError("invalid", `${path} is not an alias: write the model, @ and a name, e.g. acme/chat@prod`);
  }
  if (!namePattern.test(name) || /^[0-9a-f]{40}$/.test(name)) {
    throw new HeadpondError(
      "invalid",
      `${JSON.stringify(name)} cannot be an alias: use up to 63 letters, digits, . _ -`,
    );
  }
  if (name === "HEAD") {
    throw new HeadpondError(
      "invalid",
      `${name} is reserved for the directory's current contents: use another name, e.g. prod`,
    );
  }
  return { series: joinPath(parentPath(path) ?? ("/" as Path), last.slice(0, at)), name };
}

export function isAliasName(name: string): boolean {
  return namePattern.test(name) && !/^[0-9a-f]{40}$/.test(name) && name !== "HEAD";
}

/** A fast check that rules out most paths. */
export function mayHaveAlias(path: string): boolean {
  return path.includes("@");
}

/** Rebases `path`, which is at or below `from`, onto `to`. */
export function movedPath(path: Path, from: Path, to: Path): Path {
  return path === from || !isWithin(path, from) ? to : joinPath(to, relativePath(path, from));
}

/** Names one commit of a model like an alias that never moves. It exists while the masters retain the commit. */
export function commitPath(model: Path, commit: string): Path {
  return `${model}@${commit}` as Path;
}

/** The model and the commit of a path at or below a `commitPath`. */
export function splitCommitPath(path: Path): { readonly path: Path; readonly commit: string } | undefined {
  const [, model, commit] = /^(.*?[^/])@([0-9a-f]{40})(?:\/|$)/s.exec(path) ?? [];
  return model === undefined || commit === undefined ? undefined : { path: model as Path, commit };
}
