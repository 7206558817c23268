/** Validates the options `archive` and `archiveBacklog` of a `workers://` mount, and finds the mount that they lead to. */

import { HeadpondError, toHeadpondError } from "../../base/errors.ts";
import { joinPath, type Path, parentPath, parsePath, pathsOverlap } from "../../base/path.ts";
import { GiB, parseSizeBytes } from "../../base/units.ts";
import { archiveOf, isWorkerStorage, workersUri } from "../../base/worker-storage.ts";
import { keyOf, type MountRow } from "../../namespace/registry.ts";
import type { ObjectStaging } from "../../under-store/staging.ts";
import type { Leadership } from "../leader/leadership.ts";
import type { UnderStores } from "../state/under-stores.ts";

type Options = Readonly<Record<string, string>>;
type Source = { readonly path: Path; readonly uri: string; readonly options: Options };
type Dependencies = { readonly leadership: Leadership; readonly stores: Pick<UnderStores, "of"> };

/** The default of the mount option `archiveBacklog`. */
const archiveBacklogDefaultBytes = 1024 * GiB;

/** Throws `invalid`. */
export function backlogBytesMax({ archiveBacklog: text }: Options): number {
  let bytes = 0;
  try {
    bytes = text === undefined ? archiveBacklogDefaultBytes : parseSizeBytes(text);
  } catch {
    // Refused below.
  }
  if (bytes > 0) return bytes;
  throw new HeadpondError("invalid", `option archiveBacklog is ${JSON.stringify(text)}: write a size, e.g. 500GiB`);
}

/** The mount that takes a copy at `path`. Throws if there is none that can. */
export function targetMountOf(leadership: Pick<Leadership, "mountOf">, path: Path): MountRow {
  const mount = leadership.mountOf(path);
  if (mount === undefined) throw new HeadpondError("no-mount", `${path} is under no mount: mount a store above it`);
  if (isWorkerStorage(mount)) {
    throw new HeadpondError("invalid", `${path} is under the ${workersUri} mount ${mount.path}, which has no store`);
  }
  if (mount.readOnly) throw new HeadpondError("read-only", `${path} is under the read-only mount ${mount.path}`);
  return mount;
}

export async function stagingOf(stores: Dependencies["stores"], mount: MountRow): Promise<ObjectStaging> {
  const { staging, traits, uri } = await stores.of(mount);
  if (!traits.writable) throw new HeadpondError("read-only", `${uri} at ${mount.path} cannot be written`);
  if (staging !== undefined) return staging;
  throw new HeadpondError(
    "invalid",
    `${uri} at ${mount.path} has no staged writes: use file://, s3://, gs:// or az://`,
  );
}

/** Returns the options with `archive` normalized. Throws unless the archive can be written. */
export async function checkArchiveOptions(deps: Dependencies, source: Source, signal: AbortSignal): Promise<Options> {
  const { path, options } = source;
  const text = options["archive"];
  if (text === undefined && options["archiveBacklog"] === undefined) return options;
  if (!isWorkerStorage(source)) {
    throw new HeadpondError("invalid", `only a ${workersUri} mount has the options archive and archiveBacklog`);
  }
  if (text === undefined) throw new HeadpondError("invalid", "option archiveBacklog needs the option archive=PATH");
  if (!text.startsWith("/")) {
    throw new HeadpondError(
      "invalid",
      `option archive is ${JSON.stringify(text)}: mount the store first, and write a path below that mount`,
    );
  }
  backlogBytesMax(options);
  try {
    const archive = parsePath(text);
    await checkTarget(deps, path, archive, signal);
    return { ...options, archive };
  } catch (thrown) {
    const { code, message, retryable } = toHeadpondError(thrown);
    throw new HeadpondError(code, `cannot archive ${path} to ${text}: ${message}`, { cause: thrown, retryable });
  }
}

async function checkTarget(
  { leadership, stores }: Dependencies,
  path: Path,
  archive: Path,
  signal: AbortSignal,
): Promise<void> {
  const overlaps = (other: Path): boolean => pathsOverlap(archive, other);
  if (overlaps(path)) throw new HeadpondError("invalid", "one contains the other: choose another directory");
  const mount = targetMountOf(leadership, archive);
  for (const other of leadership.mounts()) {
    const taken = other.path === path ? undefined : archiveOf(other);
    if (taken === undefined || !overlaps(taken)) continue;
    throw new HeadpondError("invalid", `${other.path} is archived to ${taken}: choose a separate directory`);
  }
  const staging = await stagingOf(stores, mount);
  for (let at: Path | undefined = archive; at !== undefined; at = parentPath(at)) {
    await leadership.beforeChange(at);
    if (leadership.namespace.find(at)?.kind !== "file") continue;
    throw new HeadpondError("not-a-directory", `${at} is a file: choose a directory`);
  }
  // Finds missing permissions now. No listing shows a staged object.
  const key = keyOf(mount, joinPath(archive, "write-check"));
  const handle = await staging.begin(key, { signal });
  try {
    await staging.stage(key, handle, { body: noBytes(), sizeBytes: 0, signal });
  } finally {
    await staging.discard(key, handle).catch(() => {});
  }
}

async function* noBytes(): AsyncGenerator<Uint8Array> {}
