/**
 * What has too few whole copies on workers that stay, and where more of them shall go: for workers that are drained and for replica
 * targets. The files of a model are copied together, because a model is of use only as a whole; others one by one. Pure.
 */

import type { FileDescriptor } from "../../base/file.ts";
import type { WorkerId } from "../../base/ids.ts";
import { modelOf, modelRoots } from "../../base/models/model-roots.ts";
import type { Path } from "../../base/path.ts";
import { nearness, type Place } from "../../base/place.ts";
import type { Wish } from "./demand.ts";

export type Wanted = {
  readonly file: FileDescriptor;
  /** Whole copies that there shall be. */
  readonly copies: number;
  /** Copies go near to it, if that is possible. */
  readonly near?: Place;
};

export type CopyWorker = {
  readonly id: WorkerId;
  readonly place: Place;
  /** Of its cache, what could be given to something new. */
  readonly roomBytes: number;
};

/** One load: a model or a file onto these workers. */
export type CopyTask = {
  readonly path: Path;
  /** Another one whenever other contents are missing, though the path is the same. */
  readonly name: string;
  readonly bytes: number;
  readonly workers: readonly WorkerId[];
  /** Copies for which no worker was found. */
  readonly lacking: number;
  /** Whose it is (demand.ts). */
  readonly wish?: string;
  readonly priority?: number;
};

export type CopyInput = {
  readonly wanted: readonly Wanted[];
  /** Workers that may be chosen; copies elsewhere do not count. */
  readonly workers: readonly CopyWorker[];
  readonly isWhole: (worker: WorkerId, file: FileDescriptor) => boolean;
  /** A running job brings it there. */
  readonly isComing: (worker: WorkerId, file: FileDescriptor) => boolean;
  readonly hubRoot?: Path | undefined;
};

type Group = { readonly path: Path; readonly files: FileDescriptor[]; copies: number; near: Place | undefined };

export function planCopies({ wanted, hubRoot, ...cluster }: CopyInput): CopyTask[] {
  return planGroups(groupsOf(wanted, hubRoot), cluster);
}

/** Each by itself: a version of a model on some of its workers. What comes first takes the room. */
export function planWishes(wishes: readonly Wish[], cluster: Omit<CopyInput, "wanted" | "hubRoot">): CopyTask[] {
  return planGroups(wishes, cluster);
}

type Wanting = Pick<Group, "path" | "copies"> & { readonly files: readonly FileDescriptor[] } & Partial<
    Pick<Group, "near"> & Pick<Wish, "within" | "name" | "priority">
  >;

function planGroups(
  groups: Iterable<Wanting>,
  { workers: all, isWhole, isComing }: Omit<CopyInput, "wanted" | "hubRoot">,
): CopyTask[] {
  const tasks: CopyTask[] = [];
  const roomBytes = new Map(all.map((worker) => [worker.id, worker.roomBytes]));
  for (const { path: root, files, copies, near, within, name: wish, priority } of groups) {
    const workers = within === undefined ? all : all.filter(({ id }) => within.has(id));
    const heldBytes = new Map(
      workers.map(({ id }) => [id, files.reduce((sum, file) => sum + (isWhole(id, file) ? file.sizeBytes : 0), 0)]),
    );
    const bytes = files.reduce((sum, { sizeBytes }) => sum + sizeBytes, 0);
    const held = (id: WorkerId): number => heldBytes.get(id) ?? 0;
    const counts = ({ id }: CopyWorker): boolean => files.every((file) => isWhole(id, file) || isComing(id, file));
    const missing = copies - workers.filter(counts).length;
    if (missing <= 0) continue;
    const nearTo = (worker: CopyWorker): number => (near === undefined ? 0 : Math.min(2, nearness(worker.place, near)));
    const fit = workers
      .filter((worker) => !counts(worker) && bytes - held(worker.id) <= (roomBytes.get(worker.id) ?? 0))
      .sort(
        (a, b) =>
          nearTo(b) - nearTo(a) ||
          held(b.id) - held(a.id) ||
          (roomBytes.get(b.id) ?? 0) - (roomBytes.get(a.id) ?? 0) ||
          (a.id < b.id ? -1 : 1),
      )
      .slice(0, missing);
    for (const { id } of fit) roomBytes.set(id, (roomBytes.get(id) ?? 0) - (bytes - held(id)));
    const absent = files.filter((file) => fit.some(({ id }) => !isWhole(id, file) && !isComing(id, file)));
    const [first] = absent.length > 0 ? absent : files;
    // What is published one by one goes at once, and all else below the root may be more than anybody has room for.
    const path = (absent.length === 1 || files.length === 1) && first !== undefined ? first.path : root;
    const name = `${path} ${absent.length} ${first?.id}`;
    tasks.push({
      path,
      name,
      bytes,
      workers: fit.map(({ id }) => id),
      lacking: missing - fit.length,
      ...(wish === undefined ? {} : { wish }),
      ...(priority === undefined ? {} : { priority }),
    });
  }
  return tasks;
}

function groupsOf(wanted: readonly Wanted[], hubRoot: Path | undefined): Iterable<Group> {
  const roots = modelRoots(
    wanted.map(({ file }) => file.path),
    hubRoot,
  );
  const groups = new Map<Path, Group>();
  for (const { file, copies, near } of wanted) {
    const path = modelOf(file.path, roots) ?? file.path;
    const group = groups.get(path);
    if (group === undefined) {
      groups.set(path, { path, files: [file], copies, near });
      continue;
    }
    group.files.push(file);
    group.copies = Math.max(group.copies, copies);
    group.near ??= near;
  }
  return groups.values();
}

/**
 * Copies beyond `max`, one list a worker; what is pinned is kept. Single files of a model go from where the model is not whole, before
 * those of the fullest workers: else no worker might have it whole in the end.
 */
export function surplusCopies(
  files: readonly { readonly file: FileDescriptor; readonly max: number; readonly holders: readonly WorkerId[] }[],
  roomBytes: (worker: WorkerId) => number,
  hubRoot?: Path,
): Map<WorkerId, FileDescriptor["id"][]> {
  const roots = modelRoots(
    files.map(({ file }) => file.path),
    hubRoot,
  );
  const groupOf = ({ path }: FileDescriptor): Path => modelOf(path, roots) ?? path;
  /** By model: workers that hold all of it. */
  const whole = new Map<Path, ReadonlySet<WorkerId>>();
  for (const { file, holders } of files) {
    const before = whole.get(groupOf(file));
    whole.set(groupOf(file), new Set(holders.filter((id) => before?.has(id) !== false)));
  }
  const surplus = new Map<WorkerId, FileDescriptor["id"][]>();
  for (const { file, max, holders } of files) {
    if (file.pinned || max <= 0 || holders.length <= max) continue;
    const isWhole = (id: WorkerId): number => Number(whole.get(groupOf(file))?.has(id));
    const going = holders
      .toSorted((a, b) => isWhole(a) - isWhole(b) || roomBytes(a) - roomBytes(b) || (a < b ? -1 : 1))
      .slice(0, -max);
    for (const worker of going) surplus.set(worker, [...(surplus.get(worker) ?? []), file.id]);
  }
  return surplus;
}
