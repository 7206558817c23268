/**
 * Random changes under mounts, as a leader would propose them: listings, removals, revisions and shared contents. Few
 * names and contents are used, so that equal contents are frequent. `problems` checks the invariants.
 */

import type { ContentDigest, FileStatus, ListedRow } from "../base/file.ts";
import type { FileVersionId, MountId } from "../base/ids.ts";
import { type Path, parsePath } from "../base/path.ts";
import type { Random } from "../base/random.ts";
import type { Mount } from "../namespace/command.ts";
import { teamsLevel } from "../namespace/feature-level.ts";
import type { NamespaceHarness } from "./namespace-harness.ts";

const mountPaths = ["/m1", "/m2", "/m3"].map(parsePath);
type MountFields = Pick<Mount, "root" | "repositoryDepth">;

const names = ["a", "b", "c", "d"];
const letters = ["a", "b", "c", ""];

/** One random command; it may be refused. */
export function changeBelowMounts(random: Random, harness: NamespaceHarness): void {
  const { namespace } = harness;
  const path = random.pick(mountPaths);
  const mount = namespace.mounts().find((each) => each.path === path);
  if (mount === undefined || random.chance(0.01)) {
    const common = { path, uri: `memory:/${path}`, options: {}, secretOptions: [], readOnly: false };
    const special: Partial<Record<string, Partial<MountFields>>> = {
      "/m2": { root: "r0" },
      "/m3": { repositoryDepth: 1 },
    };
    const fields = { ...common, ...special[path] };
    if (mount === undefined) harness.run("mount", fields);
    else harness.run("unmount", { path, force: true });
    return;
  }
  const below = [...namespace.walk(path, 100)].flat();
  const directories = [namespace.stat(path), ...below.filter(({ kind }) => kind === "directory")];
  const files = below.filter(({ kind }) => kind === "file");
  const directory = random.pick(directories);
  const began = namespace.version;
  const hasTeams = namespace.featureLevel >= teamsLevel;
  if (mount.root !== undefined && random.chance(0.1)) {
    harness.run("move-root", { mountId: mount.id, root: `r${random.between(0, 5)}` });
    // Old roots are forgotten by time.
    if (random.chance(0.2)) harness.nowMs += 1_000_000;
    return;
  }
  switch (random.between(0, 9)) {
    case 0:
      harness.run("sync-end", {
        directoryInodeId: directory.inodeId,
        listingBeganVersion: began,
        goneNames: names.filter(() => random.chance(0.4)),
        finished: random.chance(0.5),
      });
      return;
    case 1:
      harness.run("reclaim", { limit: random.between(1, 4) });
      return;
    case 2:
      record(harness, directory, files);
      return;
    case 3:
    case 4:
      if (files.length > 0) share(random, harness, random.pick(files));
      return;
    default:
      if (hasTeams && files.length > 0 && random.chance(0.3)) return separate(random, harness, random.pick(files));
      harness.run("sync-rows", {
        ...(hasTeams && random.chance(0.3) && { keepsIds: true }),
        mountId: mount.id,
        directoryInodeId: directory.inodeId,
        listingBeganVersion: began,
        rows: names.filter(() => random.chance(0.4)).map((name) => randomRow(random, name)),
      });
  }
}

function randomRow(random: Random, name: string): ListedRow {
  if (random.chance(0.2)) return { name, kind: "directory", sizeBytes: 0, etag: "", modifiedMs: 0 };
  const letter = random.pick(letters);
  const digest: ContentDigest = { algorithm: "sha256", value: letter.repeat(64) };
  const row = {
    name,
    kind: "file" as const,
    sizeBytes: random.between(1, 2),
    etag: random.pick(letters),
    modifiedMs: 1,
  };
  return letter === "" ? row : { ...row, digest };
}

function record(harness: NamespaceHarness, directory: FileStatus, files: readonly FileStatus[]): void {
  const own = files.filter(({ path }) => path.startsWith(`${directory.path}/`));
  harness.run("record-revision", {
    directoryInodeId: directory.inodeId,
    commit: String(harness.log.length).padStart(40, "0"),
    metadata: "",
    files: own.map((status) => {
      const { inodeId, contentVersion, sizeBytes, mountId, key, etag, modifiedMs, digest } = harness.namespace.describe(
        cachedAs(status),
      );
      const path = status.path.slice(directory.path.length + 1);
      const file = { path, inodeId, contentVersion, sizeBytes, mountId, key, etag, modifiedMs };
      return digest === undefined ? file : { ...file, digest };
    }),
  });
}

function share(random: Random, harness: NamespaceHarness, file: FileStatus): void {
  const { digest, sizeBytes } = file;
  const known = digest === undefined ? [] : harness.namespace.contentsLike({ digest, sizeBytes });
  const as =
    known.length === 0 || random.chance(0.1) ? (`${random.between(2, 50)}-1` as FileVersionId) : random.pick(known).id;
  harness.run("share-contents", { files: [{ path: file.path, id: cachedAs(file), as }] });
}

function separate(random: Random, harness: NamespaceHarness, file: FileStatus): void {
  const { digest, sizeBytes } = file;
  const id = cachedAs(file);
  const all = Array.from(harness.namespace.namesOf(id, true), ({ reference }) => reference);
  const groups = [0, 1].map(() => ({ names: all.filter(() => random.chance(0.4)), record: "{}" }));
  harness.run("separate-contents", { id, groups, sizeBytes, ...(digest && { digest }) });
}

function cachedAs({ inodeId, contentVersion, cachedAs: other }: FileStatus): FileVersionId {
  return other ?? (`${inodeId}-${contentVersion}` as FileVersionId);
}

/** Checks that each file's content description holds for all files that are cached under the same id. */
export function problemsOfContents({ namespace }: NamespaceHarness): string[] {
  const problems: string[] = [];
  const known = new Map<FileVersionId, string>();
  const mounts = new Map<Path, MountId>(namespace.mounts().map(({ path, id }) => [path, id]));
  for (const status of [...namespace.walk("/" as Path, 100)].flat()) {
    if (status.kind === "directory" || status.mount === undefined) continue;
    const id = cachedAs(status);
    const content = `${status.sizeBytes} ${status.digest?.value ?? status.path}`;
    const other = known.get(id);
    // A file with an unknown digest shares its bytes with no other.
    if (other !== undefined && other !== content) problems.push(`${id} is ${content} and ${other}`);
    known.set(id, content);
    const places = namespace.places(id, 1000);
    const isThere = places.some(({ path, mountId, etag }) => {
      return path === status.path && mountId === mounts.get(status.mount as Path) && etag === (status.etag ?? "");
    });
    if (!isThere) problems.push(`${status.path} is not among the places of ${id}`);
    if (!namespace.isUsed(id)) problems.push(`${id} of ${status.path} counts as dead`);
  }
  return problems;
}
