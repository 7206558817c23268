/**
 * Decides who may read a Hub repository. The Hub's answer counts, with two exceptions for repositories that were last
 * seen public (records.ts): they stay public while the Hub is unreachable, and their pinned commits stay public after
 * the repository is deleted.
 *
 * To anonymous callers a private repository looks deleted. As soon as any token shows that it exists, its record is
 * removed, so commits that were fetched with a token never become public.
 */

import { HeadpondError, isHeadpondError, toHeadpondError } from "../../base/errors.ts";
import { joinPath, type Path, relativePath } from "../../base/path.ts";
import { untilAborted } from "../../base/until-aborted.ts";
import { keyOf, type MountRow } from "../../namespace/registry.ts";
import type { AccessNotes, AccessRequest, StoreRef } from "../../under-store/under-store.ts";
import type { Leadership } from "../leader/leadership.ts";
import type { TreeFiles } from "../models/tree-files.ts";
import type { Notices } from "../state/notices.ts";
import type { UnderStores } from "../state/under-stores.ts";
import type { HubRecord, HubRecords, MountedRepository } from "./records.ts";

/** Time that a request waits for the Hub before it uses the record. Hub clients give up after ten seconds. */
const recordedAfterMs = 2500;
/** Refs listed during an outage. */
const knownRefsMax = 1000;

type HubAccessDependencies = {
  readonly records: HubRecords;
  readonly leadership: Pick<Leadership, "namespace" | "proposer" | "sync">;
  readonly stores: Pick<UnderStores, "of">;
  readonly files: Pick<TreeFiles, "forEach" | "describe" | "isRetained">;
  readonly notices: Notices;
  readonly closing: AbortSignal;
};

export class HubAccess {
  readonly #deps: HubAccessDependencies;
  /** Running checks by repository. Each may resolve early with the record, and stays here until the Hub responds. */
  readonly #checks = new Map<Path, Promise<AccessNotes | undefined>>();

  constructor(dependencies: HubAccessDependencies) {
    this.#deps = dependencies;
  }

  /** Like `UnderStore.authorize`, for a path under an `hf://` mount. */
  async authorize(mount: MountRow, path: Path, access: AccessRequest, signal: AbortSignal): Promise<AccessNotes> {
    const repository = repositoryAt(mount, path);
    if (repository === undefined) return {};
    const { records, leadership } = this.#deps;
    const deciding = this.#decide(mount, repository, path, access, signal);
    const record = records.get(repository);
    const isPublic = record !== undefined && record.notes["gated"] === undefined;
    // A start asks only to report a refusal early, and goes on without a verdict.
    const isStart = access.orMount === true && access.to === "bytes" && leadership.namespace.find(path) !== undefined;
    if (isStart && !isPublic && !(await leadership.sync.silence.wait(mount.id, path, deciding)))
      throw silentHubError(path);
    return deciding;
  }

  async #decide(
    mount: MountRow,
    repository: MountedRepository,
    path: Path,
    access: AccessRequest,
    signal: AbortSignal,
  ): Promise<AccessNotes> {
    const visible = await untilAborted(this.check(mount, repository), signal);
    if (visible !== undefined && (visible["gated"] === undefined || access.to === "names")) return visible;
    // The record answered because the Hub is silent. Without a token, a longer wait could end only in a refusal.
    const isAnonymous = access.token === undefined && access.orMount !== true;
    if (visible !== undefined && isAnonymous && this.#checks.has(repository.path)) throw silentHubError(path);
    const { records } = this.#deps;
    const isKept = records.get(repository)?.missingSinceMs !== undefined && (await this.isPinned(path));
    // The note tells gateways that this verdict is not about the whole repository.
    const kept = (): AccessNotes | undefined => {
      const notes = records.get(repository)?.notes;
      return notes && { ...notes, deleted: "true" };
    };
    try {
      const asked = this.#ask(mount, repository, access, signal);
      if (!isKept) return await asked;
      // The Hub is asked only to learn whether the repository is private, which must not delay a pinned model.
      return (await this.#orLate(repository, asked, kept)) ?? (await asked);
    } catch (error) {
      const notes = isKept ? kept() : undefined;
      if (notes === undefined) throw error;
      return notes;
    }
  }

  /** Returns what anonymous callers may know, or undefined if the repository is hidden from them. Updates its record. */
  check(mount: MountRow, repository: MountedRepository): Promise<AccessNotes | undefined> {
    return this.#checks.getOrInsertComputed(repository.path, async () => {
      const asked = this.#observe(mount, repository).finally(() => this.#checks.delete(repository.path));
      const recorded = (): HubRecord | undefined => this.#deps.records.get(repository);
      const found = await this.#orLate(
        repository,
        asked.then((notes) => ({ notes })),
        () => recorded() && { notes: visibleNotes(recorded()) },
      );
      return found === undefined ? asked : found.notes;
    });
  }

  /** Whether a pin, a policy or an alias keeps any file at or below `path`. */
  async isPinned(path: Path): Promise<boolean> {
    const { files, leadership, closing } = this.#deps;
    if (leadership.namespace.find(path) === undefined) return false;
    let isPinned = false;
    await files.forEach(
      path,
      (status) => {
        const file = isPinned ? undefined : files.describe(status);
        isPinned ||= file !== undefined && (file.pinned || files.isRetained(file.id));
      },
      closing,
    );
    return isPinned;
  }

  /** The repository's branches and tags. During an outage, those that the namespace knows. */
  async refs(mount: MountRow, path: Path, signal: AbortSignal): Promise<readonly StoreRef[]> {
    const repository = repositoryAt(mount, path);
    if (repository === undefined) return [];
    const known = (): StoreRef[] => {
      const { namespace } = this.#deps.leadership;
      const directory = joinPath(repository.path, "refs");
      if (mount.root !== undefined || namespace.find(directory) === undefined) return [];
      return namespace.list(directory, { limit: knownRefsMax }).flatMap(({ path: ref, etag }) => {
        const name = relativePath(ref, directory);
        return etag ? [{ ref: `refs/${name === "main" ? "heads" : "tags"}/${name}`, commit: etag }] : [];
      });
    };
    const asked = this.#deps.stores.of(mount).then((store) => store.refs?.(keyOf(mount, repository.path), signal));
    return (await this.#orLate(repository, asked, known).catch(() => undefined)) ?? known();
  }

  async #observe(mount: MountRow, repository: MountedRepository): Promise<AccessNotes | undefined> {
    const { records, closing } = this.#deps;
    let notes: AccessNotes;
    try {
      notes = await this.#ask(mount, repository, { to: "names" }, closing);
    } catch (thrown) {
      const error = toHeadpondError(thrown);
      const { hubStatus, hubError } = error.details ?? {};
      const record = records.get(repository);
      const isHidden = hubError === undefined ? hubStatus === 401 || hubStatus === 404 : hubError === "RepoNotFound";
      if (isHidden) {
        if (record !== undefined) await this.#noteMissing(mount, record);
        return undefined;
      }
      if (isHeadpondError(error, "unauthenticated", "denied", "not-found")) {
        // Without an error code it is probably a proxy's refusal, which says nothing about the repository.
        if (hubError !== undefined || hubStatus === 451) await records.change(repository, () => undefined);
        return undefined;
      }
      if (record === undefined) throw thrown;
      return visibleNotes(record);
    }
    await records.change(repository, () => ({ ...repository, notes }));
    return notes;
  }

  async #noteMissing(mount: MountRow, record: HubRecord): Promise<void> {
    const { records, leadership, notices, closing } = this.#deps;
    if (record.notes["gated"] !== undefined) return records.change(record, () => undefined);
    // Removes the record if the cluster's own token can still see the repository.
    await this.#ask(mount, record, { to: "names", orMount: true }, closing).catch(() => {});
    const now = records.get(record);
    if (now === undefined || now.isReported === true) return;
    const missing = { ...now, missingSinceMs: now.missingSinceMs ?? leadership.proposer.nowMs() };
    const isReported = await this.isPinned(record.path);
    if (isReported) {
      notices.emit({ kind: "failed", path: record.path, reason: missingWarning(missing) });
      await notices.kept;
    }
    await records.change(record, (latest) => latest && (isReported ? { ...missing, isReported } : missing));
  }

  async #ask(
    mount: MountRow,
    repository: MountedRepository,
    access: AccessRequest,
    signal: AbortSignal,
  ): Promise<AccessNotes> {
    const store = await this.#deps.stores.of(mount);
    const { silence } = this.#deps.leadership.sync;
    const ask = async (own: AbortSignal | undefined) =>
      store.authorize?.(keyOf(mount, repository.path), access, { signal: own });
    // A probe must not keep a caller's token.
    const asking =
      access.token === undefined ? silence.ask(mount.id, ask, signal) : silence.askOnce(mount.id, () => ask(signal));
    const notes = (await asking) ?? {};
    if (notes["private"] !== undefined) await this.#deps.records.change(repository, () => undefined);
    return notes;
  }

  /** Resolves with `fallback()` if `asked` takes long. `asked` continues. */
  async #orLate<T>(
    { mountId, path }: MountedRepository,
    asked: Promise<T>,
    fallback: () => T | undefined,
  ): Promise<T | undefined> {
    const { silence } = this.#deps.leadership.sync;
    return (await silence.wait(mountId, path, asked, recordedAfterMs)) ? asked : fallback();
  }
}

export function missingWarning({ path, notes, missingSinceMs = 0 }: HubRecord): string {
  const since = `${new Date(missingSinceMs).toISOString().slice(0, 16)}Z`;
  return (
    `${notes["id"] ?? path} was deleted from the Hub or made private (first noticed ${since}). Its pinned files are still ` +
    `served from the cache, but cannot be fetched again: copy ${path} to your own store, or unpin it`
  );
}

export function silentHubError(path: Path): HeadpondError {
  const message = `${path} is gated or private, and the Hub, which grants access to it, does not respond: retry later with a Hub token`;
  return new HeadpondError("under-store", message, { retryable: true });
}

/** Undefined for the root of a mount of the whole Hub. */
function repositoryAt(mount: MountRow, path: Path): MountedRepository | undefined {
  if (mount.repositoryDepth !== 1) return { mountId: mount.id, path: mount.path };
  const [name] = path === mount.path ? [] : relativePath(path, mount.path).split("/");
  return name === undefined ? undefined : { mountId: mount.id, path: joinPath(mount.path, name) };
}

function visibleNotes(record: HubRecord | undefined): AccessNotes | undefined {
  return record?.missingSinceMs === undefined ? record?.notes : undefined;
}
