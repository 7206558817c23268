/**
 * The paths that each command concerns, for read leases (read-leases.ts), cached results (changed-paths.ts) and watchers
 * (events.ts). A missing path gives a stale read, so a command without a row does not compile.
 */

import type { InodeId } from "../../base/ids.ts";
import { joinPath, type Path, rootPath } from "../../base/path.ts";
import type { Command, CommandKind, CommandResult } from "../../namespace/command.ts";
import type { Namespace } from "../../namespace/namespace.ts";
import type { Intent } from "../../namespace/registry.ts";
import type { ChangeKind } from "./changed-paths.ts";

export type ScopeState = Pick<Namespace, "get" | "intent" | "mountWithSecrets" | "stagedWrite">;

/** A command that has succeeded, and the receivers of its changes. They ignore the undefined path of a removed inode. */
export type Applied = {
  readonly result: CommandResult;
  /** For `finish-intent`, the intent that it ended. */
  readonly intent: Intent | undefined;
  readonly state: Pick<Namespace, "get">;
  readonly changed: (kind: ChangeKind, path: Path | undefined) => void;
  /** Files at any path may have other content ids. After `all`, their paths cannot be listed either. */
  readonly changedContents: (extent: "some" | "all") => void;
  /** `inodeId` defaults to that of the result. */
  readonly event: (kind: string, path: Path | undefined, details?: { to?: Path | undefined; inodeId?: number }) => void;
};

type Row<Of> = {
  /** Before the command: the subtrees in which it can change the result of `open`. Errs on the side of too much. */
  readonly scope: (command: Of, state: ScopeState) => readonly Path[];
  /** After it: reports what it has changed. */
  readonly report?: (command: Of, applied: Applied) => void;
};

export function changeScope(command: Command, state: ScopeState): readonly Path[] {
  return (rows[command.kind] as Row<Command>).scope(command, state);
}

export function reportChanges(command: Command, applied: Applied): void {
  (rows[command.kind] as Row<Command>).report?.(command, applied);
}

/** For a command that never changes a complete file, or what a path resolves to. */
const nothing = (): readonly Path[] => [];
const everything = (): readonly Path[] => [rootPath];
const itsPath = ({ path }: { readonly path: Path }): readonly Path[] => [path];
const itsDirectory = ({ directoryInodeId }: { readonly directoryInodeId: InodeId }, state: ScopeState) => [
  state.get(directoryInodeId)?.path ?? rootPath,
];
const noFiles = { scope: nothing };

/** The documents that make a directory a series of versions (`IsSeries`). A long path is stored as `~DIGEST`. */
const seriesDocument = /^(?:versions\/(\/.*)|alias\/(\/.*)@[^/@]*|(?:versions|alias)\/~.*)$/s;
const intentEvents: Partial<Record<Intent["kind"], string>> = {
  mkdir: "created",
  symlink: "created",
  publish: "completed",
  remove: "removed",
  rename: "renamed",
};

const rows: { readonly [Kind in CommandKind]: Row<Extract<Command, { kind: Kind }>> } = {
  create: { scope: itsPath, report: atPath("entry", "created") },
  mkdir: { scope: nothing, report: atPath("note", "created") },
  symlink: { scope: nothing, report: atPath("entry", "created") },
  "commit-write": { scope: itsPath, report: atPath("entry", "completed") },
  remove: { scope: itsPath, report: atPath("entry", "removed") },
  "set-attributes": { scope: itsPath, report: atPath("note", "changed") },
  pin: { scope: itsPath, report: atPath("entry", "changed") },
  ttl: { scope: nothing, report: atPath("entry", "changed") },
  replicas: { scope: nothing, report: atPath("entry", "changed") },
  mount: { scope: itsPath, report: atPath("tree", "mounted") },
  unmount: { scope: itsPath, report: atPath("tree", "unmounted") },
  complete: {
    scope: ({ inodeId }, state) => [state.get(inodeId)?.path ?? rootPath],
    report: ({ inodeId }, applied) => reportPath(applied, applied.state.get(inodeId)?.path, "entry", "completed"),
  },
  rename: {
    scope: ({ from, to }) => [from, to],
    report: ({ from, to }, { result, state, changed, event }) => {
      const isFile = "inodeId" in result && state.get(result.inodeId)?.kind === "file";
      for (const path of [from, to]) changed(isFile ? "entry" : "tree", path);
      event("renamed", from, { to });
    },
  },
  "move-root": {
    scope: ({ mountId }, state) => [state.mountWithSecrets(mountId)?.path ?? rootPath],
    report: (_, applied) => {
      const { result, state } = applied;
      if ("moved" in result && result.moved) reportPath(applied, state.get(result.inodeId)?.path, "tree", "changed");
    },
  },
  "sync-rows": {
    scope: itsDirectory,
    report: ({ directoryInodeId, rows }, applied) =>
      reportSync(
        applied,
        directoryInodeId,
        rows.map(({ name }) => name),
      ),
  },
  "sync-end": {
    scope: itsDirectory,
    report: ({ directoryInodeId, goneNames }, applied) => reportSync(applied, directoryInodeId, goneNames),
  },
  // Retained commits decide the `contents` of their directory (models/earlier-commits.ts).
  "record-revision": {
    scope: itsDirectory,
    report: ({ directoryInodeId }, { state, changed }) => changed("note", state.get(directoryInodeId)?.path),
  },
  "finish-intent": {
    scope: ({ intentId }, state) => {
      const { path = rootPath, toPath = path } = state.intent(intentId) ?? {};
      return [path, toPath];
    },
    report: ({ outcome }, { intent, changed, event }) => {
      if (intent === undefined) return;
      const { kind, path, toPath, isDirectory } = intent;
      for (const each of [path, toPath]) changed(kind === "rename" && isDirectory ? "tree" : "entry", each);
      const name = outcome === "done" ? intentEvents[kind] : undefined;
      if (name !== undefined) event(name, path, { to: kind === "rename" ? toPath : undefined });
    },
  },
  "share-contents": {
    scope: ({ files }) => files.map(({ path }) => path),
    report: ({ files }, { changed }) => files.forEach(({ path }) => changed("entry", path)),
  },
  "separate-contents": { scope: everything, report: (_, { changedContents }) => changedContents("all") },
  "expire-ttl": {
    scope: everything,
    report: (_, { result, changed }) => {
      if ("free" in result) for (const { path } of [...result.free, ...result.removed]) changed("entry", path);
    },
  },
  // Runs every 30 s and usually changes nothing.
  reclaim: {
    scope: nothing,
    report: (_, { result, changedContents }) => {
      if ("reclaimed" in result && result.reclaimed > 0) changedContents("some");
    },
  },
  "set-setting": {
    scope: ({ key }) => (key.startsWith("alias/") ? everything() : nothing()),
    report: ({ key }, { changed, changedContents }) => {
      const [document, ofVersions, path = ofVersions] = seriesDocument.exec(key) ?? [];
      if (path !== undefined) changed("note", path as Path);
      else if (document !== undefined) changedContents("some");
    },
  },
  "publish-archive": { scope: ({ id }, state) => [state.stagedWrite(id)?.path ?? rootPath] },
  // Replies carry tickets once access control is on.
  "change-access": { scope: everything },
  "begin-write": noFiles,
  "abort-write": noFiles,
  "drop-archive": noFiles,
  "seal-mount": noFiles,
  "open-session": noFiles,
  "renew-sessions": noFiles,
  "close-session": noFiles,
  "expire-sessions": noFiles,
  "put-job": noFiles,
  "job-progress": noFiles,
  "remove-job": noFiles,
  "record-egress": noFiles,
  "set-feature-level": noFiles,
  "skip-ids": noFiles,
};

function atPath(change: ChangeKind, event: string) {
  return ({ path }: { readonly path: Path }, applied: Applied): void => reportPath(applied, path, change, event);
}

/** Creating what exists already is no event. */
function reportPath(
  { result, changed, event }: Applied,
  path: Path | undefined,
  change: ChangeKind,
  kind: string,
): void {
  changed(change, path);
  if (!("created" in result) || result.created) event(kind, path);
}

/** Watchers hear only of the directory. */
function reportSync({ result, state, changed, event }: Applied, inodeId: InodeId, names: readonly string[]): void {
  const isChanged = "added" in result && result.added + result.changed + result.removed > 0;
  const directory = isChanged || names.length > 0 ? state.get(inodeId)?.path : undefined;
  if (directory !== undefined) for (const name of names) changed("entry", joinPath(directory, name));
  if (isChanged) event("changed", directory, { inodeId });
}
