/**
 * Applies the rule for symbolic links (state/store-links.ts) to what the namespace already has, also in mounts that never
 * sync. It removes what was listed through a link that nobody may follow any more, and has the other links noted. A new
 * grant or token concerns only its own path. A revoked grant, an upgrade and a change of the `file://` mounts concern all
 * known directories. A setting records what was reviewed, so that an election repeats nothing.
 */

import { contains } from "../../base/auth/access.ts";
import { isHeadpondError } from "../../base/errors.ts";
import type { MountId } from "../../base/ids.ts";
import { movedPath } from "../../base/models/aliases.ts";
import { baseName, isWithin, joinPath, type Path, rootPath } from "../../base/path.ts";
import { untilAborted } from "../../base/until-aborted.ts";
import { digestHex } from "../../io/hash/hash.ts";
import { timeoutSignal } from "../../io/timeout-signal.ts";
import type { NotedLink } from "../../namespace/access-rows.ts";
import { keyOf, type MountRow } from "../../namespace/registry.ts";
import { isFileSystem } from "../state/change-times.ts";
import type { BaseParts } from "../state/make-state.ts";
import type { Term } from "../state/term.ts";
import type { MetadataSync } from "./sync.ts";

type Dependencies = Pick<
  BaseParts,
  "namespace" | "proposer" | "stores" | "storeLinks" | "linkNotes" | "slices" | "clock" | "logger"
> & {
  readonly sync: Pick<MetadataSync, "refreshPath">;
  readonly leadership: {
    mountsWithin(path: Path): readonly { readonly path: Path; readonly mount: MountRow }[];
    mountOf(path: Path): MountRow | undefined;
  };
};

const settingKey = "links-reviewed";
const intervalMs = 250;
const retryMs = 30_000;
const pageSize = 1000;
/** A grant waits this long for its warning. */
const warningWaitMs = 2000;
/** A new token waits this long for one directory. */
const directoryWaitMs = 3000;
/** The fingerprint while all links are followed. */
const unrestricted = "";

export class LinkReview {
  readonly #deps: Dependencies;
  #layout = { mountChanges: -1, digest: "" };

  constructor(dependencies: Dependencies) {
    this.#deps = dependencies;
  }

  lead(term: Term): void {
    const { namespace, proposer, clock, logger } = this.#deps;
    const saved = () => namespace.documents.setting(settingKey) ?? unrestricted;
    let queued: string | undefined;
    let finished: string | undefined;
    const queues = new Map<MountId, Set<Path>>();
    // Each mount runs by itself until the term ends, because a file system may hang.
    const drain = async (mount: MountRow, queue: Set<Path>): Promise<void> => {
      for (const path of queue) {
        queue.delete(path);
        try {
          await this.#reviewAt(mount, path, term.signal);
        } catch (error) {
          if (term.signal.aborted) return;
          logger.warn("could not check the links of a mount", { mount: mount.path, error });
          queue.add(path);
          await clock.sleep(retryMs, term.signal).catch(() => {});
        }
      }
      queues.delete(mount.id);
    };
    const isDue = () => this.#fingerprint() !== (finished ?? saved()) || queues.size > 0;
    term.loop("link-review", { everyMs: intervalMs, isDue }, async () => {
      if (!isDue()) return;
      const value = this.#fingerprint();
      const paths = value === unrestricted ? [] : this.#changedSince(queued ?? saved(), value);
      for (const { mount, path } of this.#onFileSystems(paths)) {
        const queue = queues.get(mount.id);
        const added = (queue ?? new Set<Path>()).add(path);
        queues.set(mount.id, added);
        if (queue === undefined) void drain(mount, added);
      }
      queued = value;
      if (queues.size > 0) return;
      if (value !== saved())
        await proposer.propose({ kind: "set-setting", key: settingKey, value, timeMs: proposer.nowMs() });
      finished = value;
    });
  }

  /**
   * Runs a change that gives a token these write scopes, after the links that leave them have been noted. Where a file
   * system fails or hangs, the token reads nothing until the loop has noted them.
   */
  async beforeScopes<T>(scopes: readonly Path[], signal: AbortSignal, change: () => Promise<T>): Promise<T> {
    const { namespace, linkNotes } = this.#deps;
    if (!namespace.policy.isOn) return change();
    using _expected = linkNotes.expect(scopes);
    // No link leaves the root.
    const places = this.#onFileSystems(scopes.filter((scope) => scope !== rootPath));
    await Promise.all(places.map(({ mount, path }) => this.#reviewOrHide(mount, path, signal)));
    return await change();
  }

  /** Files keep their cached contents when they move, so the notes on their links must be at the new path first. */
  async beforeRename<T>(from: Path, to: Path, signal: AbortSignal, rename: () => Promise<T>): Promise<T> {
    const { namespace, linkNotes } = this.#deps;
    const { isOn, index } = namespace.policy;
    if (!isOn || this.#onFileSystems([from]).length === 0) return rename();
    const { audiences } = index;
    const entered = audiences.writeScopesWithin(to).map((scope) => moved(scope, to, from));
    const around = audiences.writeScopeOf(to);
    if (around !== undefined && around !== audiences.writeScopeOf(from)) entered.push(from);
    using _expected = linkNotes.expect([...entered, to]);
    await this.#reviewNow([...entered, ...linkNotes.uncheckedWithin(from)], signal);
    const renamed = (path: Path): Path => moved(path, from, to);
    const links = index.links.within(from).filter(({ targets }) => targets.length > 0);
    const notes = links.map(({ path, targets }) => ({ path: renamed(path), targets: targets.map(renamed) }));
    // The rename may fail. Where two notes differ, the link is hidden from scoped tokens until it is read again.
    const isTaken = (note: NotedLink): boolean => index.links.get(note.path) !== undefined && !linkNotes.has(note);
    await linkNotes.add(notes.map((note) => (isTaken(note) ? { ...note, targets: [] } : note)));
    return await rename();
  }

  /** The parts of these write scopes that a new token cannot read yet. */
  uncheckedWithin(scopes: readonly Path[]): Path[] {
    return [...new Set(scopes.flatMap((scope) => this.#deps.linkNotes.uncheckedWithin(scope)))];
  }

  /** The links that nobody may follow at the paths of new grants, as far as a short review finds them. */
  async lostWithin(paths: readonly Path[]): Promise<Path[]> {
    const { namespace, linkNotes, clock } = this.#deps;
    if (!namespace.policy.isOn || this.#onFileSystems(paths).length === 0) return [];
    using deadline = timeoutSignal(clock, warningWaitMs);
    // The loop repeats this review, and logs its failure.
    await this.#reviewNow(paths, deadline.signal).catch(() => {});
    return [...new Set(paths.flatMap((path) => linkNotes.lostWithin(path)))];
  }

  async #reviewNow(paths: readonly Path[], signal: AbortSignal): Promise<void> {
    for (const { mount, path } of this.#onFileSystems(paths))
      await untilAborted(this.#reviewAt(mount, path, signal), signal);
  }

  async #reviewOrHide(mount: MountRow, path: Path, given: AbortSignal): Promise<void> {
    const { linkNotes, clock } = this.#deps;
    // Each further request to a file system that hangs would block another thread.
    if (linkNotes.uncheckedWithin(path).includes(path)) return;
    const stalled = new AbortController();
    const signal = AbortSignal.any([given, stalled.signal]);
    const wait = () => clock.timer(directoryWaitMs, () => stalled.abort());
    let timer = wait();
    const onProgress = (): void => {
      timer.clear();
      if (!signal.aborted) timer = wait();
    };
    try {
      await untilAborted(this.#reviewAt(mount, path, signal, onProgress), signal);
    } catch {
      given.throwIfAborted();
      // The loop repeats this review, and logs its failure.
      await linkNotes.markUnchecked(path);
    } finally {
      timer.clear();
    }
  }

  #onFileSystems(paths: readonly Path[]) {
    return paths.flatMap((path) => this.#deps.leadership.mountsWithin(path)).filter(({ mount }) => isFileSystem(mount));
  }

  /** The policy's version, and a digest of all else that the verdict on a link depends on. */
  #fingerprint(): string {
    const { namespace, storeLinks } = this.#deps;
    const { policy, mountChanges } = namespace;
    const mounts = policy.isOn ? storeLinks.mounts() : [];
    if (mounts.length === 0) return unrestricted;
    if (this.#layout.mountChanges !== mountChanges) {
      const layout = mounts.map(({ id, path, uri, options }) => [id, path, uri, options["sharing"]]);
      this.#layout = { mountChanges, digest: digestHex("sha256", JSON.stringify(layout)) };
    }
    return `${policy.version} true-${this.#layout.digest}`;
  }

  /** The paths at and below which a link may have become forbidden. */
  #changedSince(earlier: string, now: string): Path[] {
    const [version, layout] = earlier.split(" ");
    const changes =
      layout === now.split(" ")[1] ? this.#deps.namespace.policy.index.changesSince(Number(version)) : undefined;
    const paths = new Set(changes === undefined ? [rootPath] : []);
    for (const { grants, credentials, isSwitched } of changes ?? []) {
      if (isSwitched) paths.add(rootPath);
      for (const { before, after } of grants)
        paths.add(after && (before === undefined || contains(after.right, before.right)) ? after.path : rootPath);
      for (const { right, path } of credentials.flatMap(({ after }) => after?.within ?? []))
        if (contains(right, "write")) paths.add(path);
    }
    return paths.has(rootPath) ? [rootPath] : [...paths];
  }

  /** The path itself, and everything below it. */
  async #reviewAt(mount: MountRow, path: Path, signal: AbortSignal, onProgress = () => {}): Promise<void> {
    const { namespace, storeLinks, linkNotes, leadership, sync } = this.#deps;
    const current = namespace.mountWithSecrets(mount.id);
    if (current === undefined) return;
    const unchecked = linkNotes.uncheckedWithin(path).filter((at) => leadership.mountOf(at)?.id === mount.id);
    using _expected = linkNotes.expect(unchecked);
    if (
      path !== mount.path &&
      namespace.find(path) !== undefined &&
      (await storeLinks.kindOf(current, path)) === "refused"
    )
      await sync.refreshPath(path, current);
    if (namespace.find(path)?.kind === "directory") await this.#review(mount, signal, path, onProgress);
    for (const at of unchecked) await linkNotes.markChecked(at);
  }

  async #review(mount: MountRow, signal: AbortSignal, directory: Path, onProgress: () => void): Promise<void> {
    const { namespace, stores, sync, slices } = this.#deps;
    const current = namespace.mountWithSecrets(mount.id);
    if (current === undefined) return;
    const store = await stores.of(current);
    const refused = await store.refusedLinks?.(keyOf(mount, directory)).catch((error: unknown) => {
      // One team's unreadable directory must not end the review of the others.
      if (!isHeadpondError(error, "not-found", "not-a-directory", "denied", "invalid")) throw error;
    });
    onProgress();
    for (const path of (refused ?? []).map((name) => joinPath(directory, name)))
      if (namespace.find(path)?.mount === mount.path) await sync.refreshPath(path, current);
    for (let afterName: string | undefined; namespace.find(directory)?.kind === "directory";) {
      const page = namespace.list(directory, { limit: pageSize, afterName });
      await slices.pause(signal);
      for (const { kind, path, mount: top, childCount } of page)
        if (kind === "directory" && top === mount.path && childCount !== 0)
          await this.#review(mount, signal, path, onProgress);
      const last = page[pageSize - 1];
      if (last === undefined) return;
      afterName = baseName(last.path);
    }
  }
}

function moved(path: Path, from: Path, to: Path): Path {
  return isWithin(path, from) ? movedPath(path, from, to) : path;
}
