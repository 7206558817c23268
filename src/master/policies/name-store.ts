/**
 * Journals the state of each name (rollout/state.ts), with one command for each transition. An alias keeps it in its own
 * document, which earlier releases can still read. `main`, and a name that serves nothing yet, have a document that those
 * ignore (docs/formats/rollouts.md).
 */

import { defined } from "../../base/defined.ts";
import { HeadpondError } from "../../base/errors.ts";
import { type Alias, mainName, splitAlias } from "../../base/models/aliases.ts";
import { isSameVersion, withoutContents } from "../../base/models/version-identity.ts";
import { Mutex } from "../../base/mutex.ts";
import { type Path, rootPath } from "../../base/path.ts";
import { eventsOf } from "../rollout/events.ts";
import { type FilesOf, withWeights } from "../rollout/rejected-files.ts";
import {
  assertInvariants,
  emptyName,
  isAmong,
  isUnnamed,
  type Name,
  type NameState,
  type Next,
  pathOf,
} from "../rollout/state.ts";
import type { Notices } from "../state/notices.ts";
import { withWatch } from "./earlier-names.ts";
import { NameIndex, type Names } from "./name-index.ts";
import { type FollowedDocumentsParts, StoredDocuments } from "./stored-documents.ts";

export const aliasesMax = 50_000;
const otherNamesMax = 200_000;

/** `version` counts the changes that `Alias` shows. */
export type StoredName = NameState & { readonly version?: number };
type AliasDocument = Alias & {
  readonly rollout?: Pick<
    NameState,
    | "next"
    | "finishing"
    | "watch"
    | "good"
    | "rejected"
    | "sites"
    | "pausedBy"
    | "epoch"
    | "notice"
    | "doubt"
    | "retried"
  >;
};

export type NameStoreParts = FollowedDocumentsParts & {
  readonly notices: Notices;
  /** Whether `models prune` has begun to delete a version. */
  readonly isRemoved: (path: Path) => boolean;
  readonly filesOf: FilesOf;
};

type NameListener = (before: StoredName | undefined, after: StoredName | undefined) => void;

export class NameStore {
  readonly #parts: NameStoreParts;
  readonly #aliases: StoredDocuments<AliasDocument>;
  readonly #others: StoredDocuments<StoredName>;
  readonly #states = new WeakMap<AliasDocument | StoredName, StoredName>();
  readonly #mutex = new Mutex();
  readonly #index = new NameIndex<StoredName>();
  readonly #listeners: NameListener[] = [];
  /** Brings the index up to date, and calls the listeners. The leader does so after each of its changes. */
  readonly refresh: () => void;

  constructor(parts: NameStoreParts) {
    this.#parts = parts;
    this.#aliases = new StoredDocuments(parts, "alias/", aliasesMax);
    this.#others = new StoredDocuments(parts, "rollout/", otherNamesMax);
    const update = (path: Path): void => {
      const after = this.find(path);
      const before = this.#index.set(path, after);
      if (before !== after) for (const listener of this.#listeners) listener(before, after);
    };
    const refreshes = [
      this.#aliases.follow(parts.changedSettings, (before, after) => update((after ?? before)?.path as Path)),
      this.#others.follow(parts.changedSettings, (before, after) => update(pathOf((after ?? before) as Name))),
    ];
    this.refresh = () => {
      for (const refresh of refreshes) refresh();
    };
  }

  onChange(listener: NameListener): void {
    this.#listeners.push(listener);
  }

  get index(): Names<StoredName> {
    this.refresh();
    return this.#index;
  }

  find(path: Path): StoredName | undefined {
    const alias = this.#aliases.get(path);
    if (alias !== undefined) return this.#stateOf(alias);
    const other = this.#others.get(path);
    return other && this.#completed(other);
  }

  get(name: Name): StoredName {
    return this.find(pathOf(name)) ?? emptyName(name.series, name.name);
  }

  all(): StoredName[] {
    return this.index.within(rootPath);
  }

  of(series: Path): StoredName[] {
    return this.index.of(series);
  }

  /** No name changes while `work` runs. */
  whileUnchanged<Result>(work: () => Promise<Result>): Promise<Result> {
    return this.#mutex.run(work);
  }

  /** Runs a transition on the present state. Durable when it resolves. Its events are sent at least once. */
  change(name: Name, step: (now: StoredName) => NameState): Promise<StoredName> {
    return this.#mutex.run(async () => {
      const { filesOf } = this.#parts;
      const before = this.get(name);
      const after = withWeights(step(withWeights(before, filesOf)), filesOf);
      if (after === before || textOf(after) === textOf(before)) return before;
      const shown = (state: NameState): string =>
        JSON.stringify([state.serving && withoutContents(state.serving), pendingOf(state)]);
      const version = after.serving === undefined ? 0 : (before.version ?? 0) + Number(shown(after) !== shown(before));
      assertInvariants(after);
      this.#requirePossible(before, after);
      await this.#announce(before, after);
      try {
        await this.#write({ ...after, version });
      } finally {
        this.refresh();
      }
      return this.get(name);
    });
  }

  #requirePossible(before: NameState, after: NameState): void {
    if (isAlias(after) && before.serving === undefined && after.serving !== undefined && this.#aliases.isFull)
      throw this.#aliases.fullError();
    // A site may not have listed home's version yet.
    if (after.isFromHome === true) return;
    const known = [before.serving ?? [], before.next?.to ?? []].flat();
    for (const version of [after.serving ?? [], after.next?.to ?? []].flat()) {
      if (isAmong(known, version, after.series) || !this.#parts.isRemoved(version.path)) continue;
      throw new HeadpondError("not-found", `${version.path} was deleted: choose another version`);
    }
  }

  async #announce(before: NameState, after: NameState): Promise<void> {
    const { notices } = this.#parts;
    if (isUnnamed(after)) return;
    for (const { version, ...event } of eventsOf(before, after)) {
      notices.emit({
        kind: "rollout",
        name: pathOf(after),
        path: version.path,
        commit: version.commit ?? "",
        ...event,
      });
    }
    await notices.kept;
  }

  /** If both documents exist, the alias's counts. So the order of the two commands makes a move between them atomic. */
  async #write(state: StoredName): Promise<void> {
    const path = pathOf(state);
    const { next, finishing, watch, good, rejected, sites, pausedBy, epoch, notice, doubt, retried, serving } = state;
    const alias = isAlias(state) ? aliasOf(state) : undefined;
    const isPlain =
      (next ?? finishing ?? watch ?? good ?? pausedBy ?? epoch ?? notice ?? doubt ?? retried) === undefined &&
      rejected.length + sites.length === 0;
    if (alias !== undefined) {
      await this.#aliases.change(path, () =>
        isPlain
          ? alias
          : {
              ...alias,
              rollout: { next, finishing, watch, good, rejected, sites, pausedBy, epoch, notice, doubt, retried },
            },
      );
    }
    await this.#others.change(path, () =>
      alias !== undefined || (isPlain && serving === undefined) ? undefined : state,
    );
    if (alias === undefined) await this.#aliases.change(path, () => undefined);
  }

  #completed(state: StoredName): StoredName {
    return this.#states.getOrInsertComputed(state, () => withWatch(state));
  }

  /** An earlier release changes the alias's own fields only, so those have the last word. */
  #stateOf(document: AliasDocument): StoredName {
    return this.#states.getOrInsertComputed(document, () => {
      const { path, target, next: pending, rollout, ...rest } = document;
      const { series, name } = splitAlias(path);
      let next: Next | undefined = rollout?.next;
      if (pending === undefined) next = next?.kind === "policy" ? next : undefined;
      else if (next?.kind === "policy" || !isSameVersion(next?.to, pending, series)) {
        const { by, ...to } = pending;
        next = { to, by, kind: rest.isFromHome === true ? "home" : "manual" };
      }
      return withWatch({ ...emptyName(series, name), ...rollout, ...rest, serving: target, next });
    });
  }
}

const views = new WeakMap<StoredName, Alias>();

/** Undefined while the name serves nothing. */
export function aliasOf(state: StoredName): Alias | undefined {
  const { serving: target, version = 0, heldAt, history, isFromHome } = state;
  if (target === undefined) return undefined;
  return views.getOrInsertComputed(state, () => ({
    path: pathOf(state),
    target,
    version,
    ...defined({ next: pendingOf(state), heldAt }),
    history: [...history],
    ...defined({ isFromHome }),
  }));
}

function isAlias(name: Name): boolean {
  return name.name !== mainName && !isUnnamed(name);
}

function pendingOf({ next }: NameState): Alias["next"] {
  return next === undefined || next.kind === "policy" ? undefined : { ...next.to, by: next.by };
}

function textOf({
  serving,
  next,
  finishing,
  watch,
  good,
  rejected,
  sites,
  heldAt,
  pausedBy,
  epoch,
  isFromHome,
  notice,
  doubt,
  retried,
}: NameState): string {
  return JSON.stringify([
    serving,
    next,
    finishing,
    watch,
    good,
    rejected,
    sites,
    heldAt,
    pausedBy,
    epoch,
    isFromHome,
    notice,
    doubt,
    retried,
  ]);
}
