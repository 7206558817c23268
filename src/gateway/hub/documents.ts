/** JSON documents for Hub clients. They never mention Xet, which would make clients bypass the mirror. */

import { defined } from "../../base/defined.ts";
import { digestHex } from "../../io/hash/hash.ts";
import type { HubCommit, HubEntry, HubFile, ListedFile } from "./commit.ts";
import type { Repository } from "./routes.ts";

/** The pointer that Git stores in place of an LFS file (see the Git LFS specification). */
function pointer(file: HubFile<ListedFile>): string {
  return `version https://git-lfs.github.com/spec/v1\noid sha256:${file.sha256}\nsize ${file.file.sizeBytes}\n`;
}

function pointerSize(file: HubFile<ListedFile>): number {
  return pointer(file).length;
}

function lfs(file: HubFile<ListedFile>): object {
  if (file.sha256 === undefined) return {};
  return { lfs: { oid: file.sha256, size: file.file.sizeBytes, pointerSize: pointerSize(file) } };
}

/** Git's id of an LFS file is that of its pointer. */
function blobId(file: HubFile<ListedFile>): string {
  return file.sha256 === undefined ? file.oid : digestHex("sha1", `blob ${pointerSize(file)}\0${pointer(file)}`);
}

export function treeEntry(entry: HubEntry<ListedFile>, commit: HubCommit<ListedFile>, expand: boolean): object {
  const lastCommit = expand
    ? { lastCommit: { id: commit.commit, title: "headpond", date: isoDate(commit.modifiedMs) } }
    : {};
  if (entry.kind === "directory")
    return { type: "directory", oid: entry.oid, size: 0, path: entry.path, ...lastCommit };
  const { path, file } = entry;
  return { type: "file", oid: blobId(entry), size: file.sizeBytes, ...lfs(entry), path, ...lastCommit };
}

/** `notes`: the Hub's metadata, if the repository comes from the Hub. */
export function repositoryDocument(
  repository: Repository,
  commit: HubCommit<ListedFile>,
  { blobs, notes }: { readonly blobs: boolean; readonly notes: Readonly<Record<string, string>> },
): object {
  const sibling = (file: HubFile<ListedFile>): object => {
    if (!blobs) return { rfilename: file.path };
    const { oid, ...rest } = { oid: file.sha256, size: file.file.sizeBytes };
    const lfsOf = oid === undefined ? {} : { lfs: { sha256: oid, size: rest.size, pointerSize: pointerSize(file) } };
    return { rfilename: file.path, size: rest.size, blobId: blobId(file), ...lfsOf };
  };
  const date = isoDate(commit.modifiedMs);
  const { license, gated, pipelineTag, libraryName } = notes;
  return {
    ...summaryDocument(repository),
    ...(license === undefined ? {} : { tags: [`license:${license}`], cardData: { license } }),
    ...defined({ gated, pipeline_tag: pipelineTag, library_name: libraryName }),
    sha: commit.commit,
    lastModified: date,
    createdAt: date,
    usedStorage: commit.sizeBytes,
    siblings: commit.files.map(sibling),
  };
}

/** One entry of a repository listing. */
export function summaryDocument(repository: Repository): object {
  const { kind, name } = repository;
  const author = name.includes("/") ? { author: name.slice(0, name.indexOf("/")) } : {};
  return {
    _id: digestHex("sha1", `${kind}\0${name}`).slice(0, 24),
    id: name,
    ...(kind === "model" ? { modelId: name } : {}),
    ...author,
    private: false,
    gated: false,
    disabled: false,
    downloads: 0,
    likes: 0,
    tags: [],
    // The JavaScript client requires these fields.
    createdAt: isoDate(0),
    lastModified: isoDate(0),
    updatedAt: isoDate(0),
  };
}

type NamedCommit = { readonly name: string; readonly commit: string };

/** `ofHub`: the Hub's refs by their full names. */
export type Refs = {
  readonly tags: readonly NamedCommit[];
  readonly branches: readonly NamedCommit[];
  readonly ofHub: readonly { readonly ref: string; readonly commit: string }[];
};

/** This cluster's own refs take precedence, as they do in lookups. */
export function refsDocument({ commit: main }: HubCommit<ListedFile>, { tags, branches, ofHub }: Refs): object {
  const heads = [{ name: "main", commit: main }, ...branches];
  const taken = new Set([...heads, ...tags].map(({ name }) => name));
  const list = (prefix: string, own: readonly NamedCommit[]): object[] => {
    const named = ofHub
      .filter(({ ref }) => ref.startsWith(prefix))
      .map(({ ref, commit }) => ({ name: ref.slice(prefix.length), commit }));
    const all = [...own, ...named.filter(({ name }) => !taken.has(name))];
    return all.map(({ name, commit }) => ({ name, ref: prefix + name, targetCommit: commit }));
  };
  return {
    branches: list("refs/heads/", heads),
    converts: list("refs/convert/", []),
    tags: list("refs/tags/", tags),
    pullRequests: [],
  };
}

/** A directory has no known history, so the list contains only this commit. */
export function commitsDocument(commit: HubCommit<ListedFile>): object {
  const title = "headpond";
  return [{ id: commit.commit, title, message: "", authors: [{ user: title }], date: isoDate(commit.modifiedMs) }];
}

export function whoamiDocument(name: string): object {
  return {
    type: "user",
    id: name,
    name,
    fullname: name,
    isPro: false,
    orgs: [],
    auth: { type: "access_token", accessToken: { displayName: name, role: "read" } },
  };
}

export const agentHarnessesDocument = { standardEnvVars: [], harnesses: {} };

function isoDate(timeMs: number): string {
  return new Date(timeMs).toISOString();
}
