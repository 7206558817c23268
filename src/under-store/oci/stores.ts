/** The two views of a repository: one tag or digest as a model, and many tags as its versions. */

import { compareCodePoints } from "../../base/compare.ts";
import { defined } from "../../base/defined.ts";
import { HeadpondError, isHeadpondError } from "../../base/errors.ts";
import { digestHex } from "../../io/hash/hash.ts";
import { type TreeEntry, treePage } from "../file-tree.ts";
import { isWithdrawn, type ListOptions, type ListPage, pageLimit } from "../under-store.ts";
import type { Artifact } from "./artifacts.ts";
import { OciUnderStore } from "./oci.ts";
import { isDigest } from "./reference.ts";
import { tagOfVersion, versionOfTag } from "./tag-pattern.ts";

/** The directory `sha256:HEX` has the files of that manifest, and the current root is the one that the URI names. */
export class OneTagStore extends OciUnderStore {
  async currentRoot(signal?: AbortSignal): Promise<string> {
    const { version } = this.deps.reference;
    try {
      const digest = await this.artifacts.resolve(version, signal);
      await this.artifacts.layers(digest, signal);
      return digest + this.#suffix();
    } catch (error) {
      const lacksTag = version === "latest" && isHeadpondError(error, "not-found");
      throw asWithdrawn(error, lacksTag ? ": name a tag, or write :* to show the tags as versions" : "");
    }
  }

  protected async listTop({ signal }: ListOptions): Promise<ListPage> {
    return { entries: [{ kind: "directory", key: await this.currentRoot(signal) }], skipped: 0, partial: true };
  }

  protected async digestOf(name: string, signal: AbortSignal | undefined): Promise<string | undefined> {
    const [digest = ""] = name.split("+");
    if (!isDigest(digest)) return undefined;
    if (name !== digest + this.#suffix())
      throw asWithdrawn(
        new HeadpondError(
          "denied",
          `${this.uri}: ${name} was listed with another directory or platform: sync the mount`,
        ),
      );
    await this.artifacts.layers(digest, signal);
    return digest;
  }

  /** A root's files never change, so options that select other files give another root. */
  #suffix(): string {
    const { directory, platform } = this.deps;
    if (directory === undefined && platform === undefined) return "";
    return `+${digestHex("sha256", JSON.stringify([directory, platform])).slice(0, 8)}`;
  }
}

/** Each tag that matches the URI's pattern is a version directory. */
export class TagsStore extends OciUnderStore {
  /** The latest listing, for its further pages. Registries do not agree on the order of tags. */
  #versions: readonly TreeEntry[] | undefined;

  protected async listTop({ continuation, limit, signal }: ListOptions): Promise<ListPage> {
    if (continuation === undefined || this.#versions === undefined) this.#versions = await this.#listVersions(signal);
    const { entries, next } = treePage(this.#versions, continuation, pageLimit(limit));
    return { entries: entries.map(({ name }) => ({ kind: "directory", key: name })), skipped: 0, ...defined({ next }) };
  }

  protected async digestOf(name: string, signal: AbortSignal | undefined): Promise<string | undefined> {
    const tag = tagOfVersion(this.deps.reference.version, name);
    try {
      return tag && (await this.artifacts.resolve(tag, signal));
    } catch (error) {
      if (isHeadpondError(error, "not-found")) return undefined;
      throw asUnusable(asWithdrawn(error));
    }
  }

  async lacksIndex(key: string, signal: AbortSignal): Promise<boolean> {
    const digest = key === "" || key.includes("/") ? undefined : await this.digestOf(key, signal);
    return digest !== undefined && this.artifacts.lacksIndex(digest, signal);
  }

  protected override filesOf(digest: string, signal: AbortSignal | undefined): Promise<Artifact> {
    return super.filesOf(digest, signal).catch((error: unknown) => {
      throw asUnusable(error);
    });
  }

  async #listVersions(signal: AbortSignal | undefined): Promise<TreeEntry[]> {
    const { client, reference } = this.deps;
    const names = new Set<string>();
    try {
      for await (const tags of client.tags(signal)) {
        for (const name of tags.flatMap((tag) => versionOfTag(reference.version, tag) ?? [])) names.add(`${name}/`);
      }
    } catch (error) {
      throw asWithdrawn(error);
    }
    return [...names].sort(compareCodePoints).map((name) => ({ kind: "directory", name: name.slice(0, -1) }));
  }
}

/** Marks a failure that concerns one tag alone. */
function asUnusable(error: unknown): unknown {
  if (!isHeadpondError(error)) return error;
  // Harbor responds with 412 until an image is signed or scanned.
  const isRefused = isWithdrawn(error) || (error.code === "under-store" && !error.retryable);
  if (!isRefused && error.code !== "unsupported" && error.code !== "corrupt") return error;
  return new HeadpondError(error.code, error.message, {
    cause: error,
    details: { ...error.details, unusableVersion: true },
  });
}

/**
 * What is gone, hidden or unusable counts as withdrawn, so that known versions can still be loaded. The error is never
 * `not-found`, which would give the model's name to the Hub.
 */
function asWithdrawn(error: unknown, remedy = ""): unknown {
  if (!isHeadpondError(error, "not-found", "denied", "unsupported")) return error;
  const code = error.code === "not-found" ? "denied" : error.code;
  return new HeadpondError(code, error.message + remedy, {
    cause: error,
    details: { ...error.details, withdrawn: true },
  });
}
