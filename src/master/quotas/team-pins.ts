/**
 * Records who has pinned a path, so that a pin counts against its team and ends only with its last holder. A pin protects
 * its files wherever they are read, so it counts in full on every worker. A record names an inode, and so follows a rename.
 */

import { distinctBytes, type SizedFile } from "../../base/auth/quotas.ts";
import { defined } from "../../base/defined.ts";
import { ignoring, isHeadpondError } from "../../base/errors.ts";
import type { FileDescriptor } from "../../base/file.ts";
import { fileVersionId, type InodeId } from "../../base/ids.ts";
import { describeSelection } from "../../base/models/selection.ts";
import type { FileSelection } from "../../base/models/selection-schema.ts";
import { Mutex } from "../../base/mutex.ts";
import { isWithin, type Path } from "../../base/path.ts";
import type { Clock } from "../../io/clock.ts";
import type { Namespace } from "../../namespace/namespace.ts";
import type { Models } from "../models/models.ts";
import { selectedInTree } from "../models/subsets.ts";
import type { TreeFiles } from "../models/tree-files.ts";
import { StoredDocuments, type StoredDocumentsParts } from "../policies/stored-documents.ts";
import type { Claim } from "../state/team-space.ts";

const pinsMax = 10_000;
/** The longest that files which were added below a pinned directory go uncounted. */
const listedMs = 5000;

type Pin = { readonly inodeId: InodeId; readonly selection?: FileSelection };
/** `bytes`: its size when it was made, which stays protected if the quota is lowered. */
type TeamPin = Pin & { readonly team: string; readonly bytes?: number };
/** Beside a team's pin: that of a caller without a team. One with `leftBy` is of release 0.13.0, and is no pin. */
type PinNote = Pin & { readonly leftBy?: string };
type Pinned = { readonly path: Path; readonly files: FileDescriptor[]; readonly overwritten: SizedFile[] };

export type PinClaim = Claim & Pick<TeamPin, "bytes"> & Pinned;

export type TeamPinsDependencies = StoredDocumentsParts & {
  readonly namespace: Pick<Namespace, "get" | "stat" | "pinsOver" | "revisions">;
  readonly files: Pick<TreeFiles, "forEach" | "describe">;
  readonly models: Pick<Models, "rootsOf">;
  readonly clock: Clock;
};

export class TeamPins {
  /** As of the last `refresh`, like the following. */
  claims: readonly PinClaim[] = [];
  /** The teams that have pinned each path itself. Undefined stands for a caller without a team. */
  #holders: ReadonlyMap<Path, readonly (string | undefined)[]> = new Map();
  readonly #deps: TeamPinsDependencies;
  readonly #stored: StoredDocuments<TeamPin>;
  readonly #notes: StoredDocuments<PinNote>;
  readonly #listing = new Mutex();
  #listedAtMs = Number.NEGATIVE_INFINITY;

  constructor(dependencies: TeamPinsDependencies) {
    this.#deps = dependencies;
    this.#stored = new StoredDocuments(dependencies, "team-pin/", pinsMax);
    this.#notes = new StoredDocuments(dependencies, "shared-pin/", pinsMax);
  }

  get teams(): string[] {
    return this.#stored.all().map(({ team }) => team);
  }

  /** Whether `refresh` may change the team's claims. */
  concerns(team: string): boolean {
    const isOwn = (pin: { readonly team: string }): boolean => pin.team === team;
    return this.claims.some(isOwn) || this.#stored.all().some(isOwn);
  }

  /** Call before the path is pinned. A pin without a team needs a record only beside that of a team. */
  async record(team: string | undefined, path: Path, selection: FileSelection | undefined): Promise<void> {
    const pin = { inodeId: this.#deps.namespace.stat(path).inodeId, ...defined({ selection }) };
    const near = this.#stored.all().filter((other) => this.#mayOverlap(other, pin));
    if (team === undefined) return near.length > 0 ? this.#note(pin) : undefined;
    const ofTeams = await this.#pathsOf(near);
    for (const each of selection === undefined ? [pin] : [pin, { inodeId: pin.inodeId }])
      if ([...(await this.#pathsOf([each]))].some((at) => !ofTeams.has(at))) await this.#note(each);
    const bytes = distinctBytes((await this.#filesOf(pin, path)).files);
    await this.#stored.change(nameOf(pin, team), (now) => now ?? { ...pin, team, bytes });
  }

  /** Ends the team's own pins of the path and of selections below it. What others have pinned too stays pinned. */
  async releaseOwn(team: string, path: Path): Promise<{ readonly hadPin: boolean }> {
    const { namespace, proposer } = this.#deps;
    const isMeant = ({ inodeId, selection }: Pin): boolean => {
      const at = namespace.get(inodeId)?.path;
      return at === path || (at !== undefined && selection !== undefined && isWithin(at, path));
    };
    const own = this.#stored.all().filter((pin) => pin.team === team && isMeant(pin));
    const foreign = [...this.#stored.all().filter((pin) => pin.team !== team), ...this.#withoutTeam()];
    const staying = await this.#pathsOf(foreign.filter((other) => own.some((pin) => this.#mayOverlap(other, pin))));
    // A directory first, because its files cannot be unpinned while it is pinned.
    for (const each of [...(await this.#pathsOf(own))].toSorted((a, b) => a.length - b.length)) {
      if (staying.has(each)) continue;
      await proposer
        .propose({ kind: "pin", path: each, pinned: false, timeMs: proposer.nowMs() })
        .catch(ignoring("not-found"));
    }
    for (const pin of own) await this.#stored.change(nameOf(pin, team), () => undefined);
    return { hadPin: own.length > 0 };
  }

  /** The teams whose pins cover a file, as of the last `refresh`. Undefined stands for a caller without a team. */
  holdersOf(file: Path): (string | undefined)[] {
    return this.#deps.namespace.pinsOver(file).flatMap((path) => this.#holders.get(path) ?? [undefined]);
  }

  /** Lists the pinned files again if they may be outdated. `isChanged`: a pin was just added or removed. */
  refresh({ isChanged = false } = {}): Promise<void> {
    const { clock } = this.#deps;
    return this.#listing.run(async () => {
      if (!isChanged && clock.monotonicMs() - this.#listedAtMs < listedMs) return;
      const claims: PinClaim[] = [];
      const holders = new Map<Path, (string | undefined)[]>();
      for (const pin of [...this.#stored.all(), ...this.#withoutTeam()] as (Pin & Partial<TeamPin>)[]) {
        const { team, bytes } = pin;
        const pinned = await this.#pinned(pin);
        if (pinned === undefined) continue;
        for (const path of pathsOf(pin, pinned)) holders.set(path, [...(holders.get(path) ?? []), team]);
        if (team !== undefined)
          claims.push({ ...pinned, ...defined({ bytes }), team, kind: "pin", filesOn: () => pinned.files });
      }
      this.claims = claims;
      this.#holders = holders;
      this.#listedAtMs = clock.monotonicMs();
    });
  }

  /** Removes the records of pins that have ended, so that a later pin of the path is not charged to their teams. */
  async prune(isBeingPinned: (team: string) => boolean): Promise<void> {
    for (const pin of this.#stored.all()) {
      if (isBeingPinned(pin.team) || (await this.#pinned(pin)) !== undefined) continue;
      await this.#stored.change(nameOf(pin, pin.team), (now) => (isBeingPinned(pin.team) ? now : undefined));
    }
    for (const note of this.#notes.all()) {
      if (note.leftBy === undefined && (await this.#pinned(note)) !== undefined) continue;
      await this.#notes.change(nameOf(note, note.leftBy), () => undefined);
    }
  }

  #withoutTeam(): Pin[] {
    return this.#notes.all().filter(({ leftBy }) => leftBy === undefined);
  }

  /** Whether both may have pinned one path: a selection pins files below its own. */
  #mayOverlap(a: Pin, b: Pin): boolean {
    const { namespace } = this.#deps;
    const covers = (outer: Pin, inner: Pin): boolean => {
      const [top, path] = outer.selection ? [outer, inner].map(({ inodeId }) => namespace.get(inodeId)?.path) : [];
      return top !== undefined && path !== undefined && isWithin(path, top);
    };
    return a.inodeId === b.inodeId || covers(a, b) || covers(b, a);
  }

  /** Without space for it, pins end as if they had one holder. */
  async #note(note: Pin): Promise<void> {
    await this.#notes.change(nameOf(note), (now) => now ?? note).catch(ignoring("overloaded"));
  }

  async #pathsOf(pins: readonly Pin[]): Promise<Set<Path>> {
    const paths = new Set<Path>();
    for (const pin of pins) {
      const pinned = await this.#pinned(pin);
      for (const path of pinned === undefined ? [] : pathsOf(pin, pinned)) paths.add(path);
    }
    return paths;
  }

  /** Undefined if the pin has ended. */
  async #pinned(pin: Pin): Promise<Pinned | undefined> {
    const { namespace } = this.#deps;
    const isPinnedItself = (path: Path): boolean => namespace.pinsOver(path).includes(path);
    const path = namespace.get(pin.inodeId)?.path;
    if (path === undefined || (pin.selection === undefined && !isPinnedItself(path))) return undefined;
    const all = await this.#filesOf(pin, path);
    if (pin.selection === undefined) return all;
    const files = all.files.filter((file) => isPinnedItself(file.path));
    return files.length === 0 ? undefined : { path, files, overwritten: [] };
  }

  /** Oldest first. A pinned directory also protects the files of its stored revisions. */
  async #filesOf({ selection }: Pin, path: Path): Promise<Pinned> {
    const { namespace, files, models } = this.#deps;
    const all: FileDescriptor[] = [];
    const stored: SizedFile[] = [];
    const addRevisions = (directory: InodeId): void => {
      for (const { inodeId, contentVersion, sizeBytes } of namespace.revisions(directory).flatMap((each) => each.files))
        stored.push({ id: fileVersionId(inodeId as InodeId, contentVersion), sizeBytes });
    };
    try {
      addRevisions(namespace.stat(path).inodeId);
      await files.forEach(
        path,
        (status) => {
          const file = files.describe(status);
          if (file !== undefined) all.push(file);
          else if (status.kind === "directory") addRevisions(status.inodeId);
        },
        undefined,
      );
      const selected = selection ? selectedInTree({ path, files: all }, models.rootsOf(all), selection) : all;
      const current = new Set(all.map(({ id }) => id));
      selected.sort((a, b) => a.modifiedMs - b.modifiedMs || a.inodeId - b.inodeId);
      return { path, files: selected, overwritten: stored.filter(({ id }) => !current.has(id)) };
    } catch (error) {
      // The path was removed meanwhile, or the selection matches nothing any more.
      if (isHeadpondError(error, "not-found", "invalid")) return { path, files: [], overwritten: [] };
      throw error;
    }
  }
}

/** A selection pins its files one by one. */
function pathsOf({ selection }: Pin, { path, files }: Pinned): Path[] {
  return selection === undefined ? [path] : files.map((file) => file.path);
}

function nameOf({ inodeId, selection = {} }: Pin, team = ""): string {
  return `${inodeId} ${team} ${describeSelection(selection)}`;
}
