/**
 * Stores compile caches in the namespace as `ROOT/MODEL/COMMIT/KEY/manifest.json`, with the data beside it. They are
 * ordinary files, so stores, loads, replica rules and permissions all apply.
 *
 * A set appears atomically and never changes. The manifest is written last and exclusively: of concurrent saves one
 * wins, and all learn which. Data left by a crash is invisible, and expires after a day. A set that all
 * versions share has a TTL, which each use renews.
 */

import { defined } from "../base/defined.ts";
import { HeadpondError, ignoring, isHeadpondError, toHeadpondError } from "../base/errors.ts";
import type { FileStatus } from "../base/file.ts";
import { baseName, joinPath, type Path, parentPath, parsePath, relativePath, rootPath } from "../base/path.ts";
import { shell } from "../base/shell.ts";
import type { HeadpondClient, HeadpondFile } from "../client/connect.ts";
import type { Clock } from "../io/clock.ts";
import { type ArtifactKey, describeKey, directoryName, keyOfDirectory } from "./artifact-key.ts";
import { type ArtifactManifest, defaultSetLimits, isDamage, parseManifest, RefusedManifest } from "./manifest.ts";
import { bytesOf, type FoundFile, type FoundTree, savedTree } from "./tree.ts";

/** The model version that a set belongs to. */
export type ArtifactOwner = { readonly model: Path; readonly commit: string };

/** In place of the commit, for a set that all versions of a model share. */
export const anyCommit = "any";

export type FoundSet = {
  readonly owner: ArtifactOwner;
  readonly key: ArtifactKey;
  readonly manifest: ArtifactManifest;
};

export type ArtifactSet = ArtifactOwner & {
  readonly path: Path;
  readonly key: ArtifactKey;
  readonly sizeBytes: number;
  readonly savedMs: number;
  /** The last use of a shared set that this cluster has recorded. */
  readonly usedMs?: number;
};

export type Saved = {
  /** `there`: the set already existed, or another machine saved it first. */
  readonly state: "saved" | "there";
  readonly manifest: ArtifactManifest;
};

const manifestName = "manifest.json";
const contentName = "content";
const usedAttribute = "used-ms";
/** For this long, an unfinished save is taken to be still running. */
const runningSaveMs = 2 * 60_000;
/** TTL of the data of an unfinished save. */
const abandonedMs = 24 * 3600_000;
/** How long to wait for another writer of the manifest, which may have crashed. */
const otherWriterMsMax = 30_000;
const otherWriterPollMs = 250;

export class ArtifactSets {
  readonly #client: HeadpondClient;
  readonly #root: Path;
  readonly #clock: Clock;
  readonly #signal: AbortSignal;
  readonly #keepUnusedMs: number;
  readonly #manifestBytesMax: number;

  constructor(parts: {
    readonly client: HeadpondClient;
    readonly root: Path;
    readonly clock: Clock;
    readonly signal: AbortSignal;
    /** The TTL of shared sets. Default or 0: none. */
    readonly keepUnusedMs?: number;
    readonly manifestBytesMax?: number;
  }) {
    this.#keepUnusedMs = parts.keepUnusedMs ?? 0;
    this.#manifestBytesMax = parts.manifestBytesMax ?? defaultSetLimits.manifestBytesMax;
    this.#client = parts.client;
    this.#root = parts.root;
    this.#clock = parts.clock;
    this.#signal = parts.signal;
  }

  /** Returns the directory of a model's sets, for one commit or for all. */
  directoryOf({ model, commit }: { readonly model: Path; readonly commit?: string }): Path {
    const directory = parsePath(`${this.#root}${model === "/" ? "" : model}`);
    return commit === undefined ? directory : joinPath(directory, commit);
  }

  pathOf(owner: ArtifactOwner, key: ArtifactKey): Path {
    return joinPath(this.directoryOf(owner), directoryName(key));
  }

  /** Lists the complete sets of the models at or below `below`, sorted by path. */
  async list(below: Path): Promise<readonly ArtifactSet[]> {
    return (await this.#scan(below)).flatMap(({ isWhole, ...set }) => (isWhole ? [set] : []));
  }

  /** Lists the data of saves that crashed in their last step, after its TTL was removed. */
  async leftovers(): Promise<readonly ArtifactSet[]> {
    const untilMs = this.#clock.wallMs() - abandonedMs;
    const scan = async (): Promise<readonly ArtifactSet[]> =>
      (await this.#scan(rootPath)).filter(({ isWhole, savedMs }) => !isWhole && savedMs < untilMs);
    const found = await scan();
    if (found.length === 0) return [];
    // Other clusters save to the same store, and the mount may not have synced recently.
    for (const { path } of found) {
      for await (const _ of this.#client.sync(path, { recursive: true, isAutomatic: true, signal: this.#signal }));
    }
    return scan();
  }

  async #scan(below: Path): Promise<readonly (ArtifactSet & { readonly isWhole: boolean })[]> {
    const rows = new Map<string, { sizeBytes: number; savedMs: number; isWhole: boolean }>();
    const uses = new Map<string, { usedMs: number }>();
    try {
      const listing = this.#client.list(this.directoryOf({ model: below }), { recursive: true, signal: this.#signal });
      for await (const { path, kind, sizeBytes, modifiedMs, attributes } of listing) {
        const usedMs = Number(attributes?.[usedAttribute]);
        if (Number.isSafeInteger(usedMs)) uses.set(path, { usedMs });
        if (kind !== "file") continue;
        const isManifest = path.endsWith(`/${manifestName}`);
        const directory = path
          .split("/")
          .slice(0, isManifest ? -1 : -2)
          .join("/");
        const row = rows.get(directory) ?? { sizeBytes: 0, savedMs: 0, isWhole: false };
        if (isManifest) row.isWhole = true;
        else row.sizeBytes += sizeBytes;
        row.savedMs = Math.max(row.savedMs, modifiedMs);
        rows.set(directory, row);
      }
    } catch (error) {
      if (!isHeadpondError(error, "not-found")) throw error;
    }
    return [...rows].flatMap(([directory, row]) => {
      const [name = "", commit = "", ...model] = relativePath(directory as Path, this.#root)
        .split("/")
        .toReversed();
      const key = keyOfDirectory(name);
      if (key === undefined || model.length === 0) return [];
      return [
        {
          path: parsePath(directory),
          model: parsePath(`/${model.toReversed().join("/")}`),
          commit,
          key,
          ...row,
          ...uses.get(directory),
        },
      ];
    });
  }

  /** Returns undefined if the set does not exist. Throws the errors of `parseManifest`. */
  async find(owner: ArtifactOwner, key: ArtifactKey): Promise<ArtifactManifest | undefined> {
    const path = joinPath(this.pathOf(owner, key), manifestName);
    try {
      const signal = this.#signal;
      const read = (file: HeadpondFile): Promise<Uint8Array> => {
        if (file.sizeBytes > this.#manifestBytesMax)
          throw new HeadpondError("corrupt", `${path} is too large for a manifest`);
        return file.read({ position: 0, length: file.sizeBytes, signal });
      };
      const bytes = await this.#client.withFile(path, read, { signal });
      const manifest = parseManifest(bytes, path);
      const isIts = manifest.key === directoryName(key) && manifest.commit === owner.commit;
      if (isIts) return manifest;
      throw new RefusedManifest(path, `it was saved for ${manifest.key} at ${manifest.commit}`);
    } catch (error) {
      if (isHeadpondError(error, "not-found")) return undefined;
      throw error;
    }
  }

  /** Opens the concatenated files of a set. */
  open(owner: ArtifactOwner, key: ArtifactKey, { id }: ArtifactManifest): Promise<HeadpondFile> {
    const path = joinPath(joinPath(this.pathOf(owner, key), id), contentName);
    return this.#client.open(path, { signal: this.#signal });
  }

  /** Throws `version-mismatch` when a file changes while it is read: the engine is still compiling. */
  async save(
    owner: ArtifactOwner,
    key: ArtifactKey,
    content: {
      readonly trees: readonly FoundTree[];
      readonly savedBy: string;
      readonly facts: Readonly<Record<string, string>>;
    },
  ): Promise<Saved> {
    const there = await this.find(owner, key);
    if (there !== undefined) return { state: "there", manifest: there };
    await this.#requireMount(this.directoryOf(owner));
    const id = crypto.randomUUID();
    const directory = joinPath(this.pathOf(owner, key), id);
    let isSaved = false;
    try {
      await this.#client.mkdir(directory, { recursive: true, signal: this.#signal });
      await this.noteUse(owner, key);
      const { trees, sizeBytes } = await this.#writeContent(directory, content.trees);
      const manifest: ArtifactManifest = {
        format: 1,
        model: owner.model,
        commit: owner.commit,
        key: directoryName(key),
        id,
        sizeBytes,
        savedMs: this.#clock.wallMs(),
        savedBy: content.savedBy,
        facts: content.facts,
        trees,
      };
      const winner = await this.#publish(owner, key, manifest);
      isSaved = winner.id === id;
      return { state: isSaved ? "saved" : "there", manifest: winner };
    } catch (error) {
      // The manifest may have been written, in which case its data must stay.
      isSaved = toHeadpondError(error).outcome === "unknown";
      throw error;
    } finally {
      // Runs after Ctrl-C too. If it fails, the TTL removes the data.
      if (!isSaved) await this.#client.remove(directory, { recursive: true }).catch(() => {});
    }
  }

  /** Whether someone has lately begun to upload this set. It only spares the store: `save` is safe without it. */
  async isBeingSaved(owner: ArtifactOwner, key: ArtifactKey): Promise<boolean> {
    const recentMs = this.#clock.wallMs() + abandonedMs - runningSaveMs;
    return (await this.#children(owner, key)).some(({ ttl }) => ttl !== undefined && ttl.expiresMs > recentMs);
  }

  /** Renews the TTL of a shared set. Needs `write`. */
  async noteUse(owner: ArtifactOwner, key: ArtifactKey): Promise<void> {
    if (owner.commit !== anyCommit) return;
    const path = this.pathOf(owner, key);
    const signal = this.#signal;
    await this.#client.ttl(path, this.#keepUnusedMs || undefined, { action: "delete", signal });
    await this.#client.setAttributes(
      path,
      { set: { [usedAttribute]: String(Math.floor(this.#clock.wallMs())) } },
      { signal },
    );
  }

  /**
   * Removes the set with this id, or with `undefined` one whose manifest is damaged. A replacement that someone else
   * has saved meanwhile, or is saving, stays.
   */
  async discard(owner: ArtifactOwner, key: ArtifactKey, id: string | undefined): Promise<void> {
    const signal = this.#signal;
    const children = await this.#children(owner, key);
    const manifest = children.find(({ path }) => baseName(path) === manifestName);
    const isMeant = await this.find(owner, key).then(
      (present) => present !== undefined && present.id === id,
      (error: unknown) => (isDamage(error) ? true : Promise.reject(error)),
    );
    if (manifest === undefined || !isMeant) return;
    try {
      await this.#client.remove(manifest.path, { ...defined({ ifEtag: manifest.etag }), signal });
    } catch (error) {
      if (isHeadpondError(error, "not-found", "version-mismatch")) return;
      throw error;
    }
    for (const { path, kind, ttl } of children) {
      const isItsData = id === undefined ? kind === "directory" && ttl === undefined : baseName(path) === id;
      if (isItsData) await this.#client.remove(path, { recursive: true, signal }).catch(ignoring("not-found"));
    }
  }

  async #children(owner: ArtifactOwner, key: ArtifactKey): Promise<readonly FileStatus[]> {
    const children: FileStatus[] = [];
    try {
      for await (const child of this.#client.list(this.pathOf(owner, key), { signal: this.#signal }))
        children.push(child);
    } catch (error) {
      if (!isHeadpondError(error, "not-found")) throw error;
    }
    return children;
  }

  async remove({ path }: ArtifactSet): Promise<void> {
    // Remove the manifest first, so that a partly removed set is never visible.
    await this.#client.remove(joinPath(path, manifestName), { signal: this.#signal }).catch(ignoring("not-found"));
    await this.#client.remove(path, { recursive: true, signal: this.#signal });
  }

  /** Checks for a mount before creating directories that would block a later mount. */
  async #requireMount(directory: Path): Promise<void> {
    const signal = this.#signal;
    for (let path: Path | undefined = directory; path !== undefined; path = parentPath(path)) {
      const status = await this.#client.stat(path, { signal }).catch(ignoring("not-found"));
      if (status?.mount !== undefined) return;
      if (status !== undefined) break;
    }
    const how = `${shell`headpond mount ${this.#root} s3://bucket/artifacts`}, or set artifacts.path`;
    throw new HeadpondError(
      "no-mount",
      `${this.#root} is not under a mount, so artifacts cannot be stored there: ${how}`,
    );
  }

  async #writeContent(
    directory: Path,
    found: readonly FoundTree[],
  ): Promise<Pick<ArtifactManifest, "trees" | "sizeBytes">> {
    const signal = this.#signal;
    await this.#client.ttl(directory, abandonedMs, { action: "delete", signal });
    const digests = new Map<FoundFile, string>();
    const sizeBytes = found
      .flatMap(({ entries }) => entries)
      .reduce((sum, entry) => sum + (entry.kind === "file" ? entry.sizeBytes : 0), 0);
    let changed: unknown;
    async function* body(): AsyncGenerator<Uint8Array, void, undefined> {
      try {
        yield* bytesOf(found, digests);
      } catch (error) {
        changed = error;
        throw error;
      }
    }
    // The write may stop before the end of the body, which holds open files.
    await using chunks = body();
    try {
      await this.#client.write(joinPath(directory, contentName), chunks, { sizeBytes, exclusive: true, signal });
    } catch (error) {
      throw changed ?? error;
    }
    await this.#client.ttl(directory, undefined, { signal });
    return { trees: found.map((tree) => savedTree(tree, digests)), sizeBytes };
  }

  /** Returns the manifest that won: this one, or that of a faster machine. */
  async #publish(owner: ArtifactOwner, key: ArtifactKey, manifest: ArtifactManifest): Promise<ArtifactManifest> {
    const path = joinPath(this.pathOf(owner, key), manifestName);
    const untilMs = this.#clock.monotonicMs() + otherWriterMsMax;
    for (;;) {
      try {
        const bytes = Buffer.from(JSON.stringify(manifest));
        await this.#client.write(path, bytes, { exclusive: true, signal: this.#signal });
        return manifest;
      } catch (error) {
        if (!isHeadpondError(error, "already-exists", "unknown-outcome")) throw error;
        const there = await this.find(owner, key);
        if (there !== undefined) return there;
        if (this.#clock.monotonicMs() > untilMs) throw error;
      }
      await this.#clock.sleep(otherWriterPollMs, this.#signal);
    }
  }
}

/** Builds the error for a missing set, listing the sets that do exist. */
export function missingSet(owner: ArtifactOwner, key: ArtifactKey, others: readonly ArtifactSet[]): HeadpondError {
  const ofCommit = others.filter(({ commit }) => commit === owner.commit).map((other) => describeKey(other.key));
  const instead =
    ofCommit.length > 0
      ? `there is ${ofCommit.slice(0, 5).join("; ")}`
      : others.length > 0
        ? "there are some for other versions of the model only"
        : "none was saved for this model";
  const what = `no artifacts of ${owner.model} (${owner.commit.slice(0, 12)}) for ${describeKey(key)}`;
  return new HeadpondError("not-found", `${what}, the engine has to compile: ${instead}`);
}
