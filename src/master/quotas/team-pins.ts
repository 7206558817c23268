/**
 * Records which teams have pinned a path. A pin protects its files wherever they are read, so it counts in full on every
 * worker. A record names an inode, and so follows a rename.
 */

import { defined } from "../../base/defined.ts";
import { isHeadpondError } from "../../base/errors.ts";
import type { FileDescriptor } from "../../base/file.ts";
import type { InodeId } from "../../base/ids.ts";
import { describeSelection } from "../../base/models/selection.ts";
import type { FileSelection } from "../../base/models/selection-schema.ts";
import { Mutex } from "../../base/mutex.ts";
import type { Path } from "../../base/path.ts";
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

type TeamPin = { readonly team: string; readonly inodeId: InodeId; readonly selection?: FileSelection };

export type TeamPinsDependencies = StoredDocumentsParts & {
  readonly namespace: Pick<Namespace, "get" | "stat">;
  readonly files: Pick<TreeFiles, "known">;
  readonly models: Pick<Models, "rootsOf">;
  readonly clock: Clock;
};

export class TeamPins {
  /** As of the last `refresh`. */
  claims: readonly Claim[] = [];
  readonly #deps: TeamPinsDependencies;
  readonly #stored: StoredDocuments<TeamPin>;
  readonly #listing = new Mutex();
  #listedAtMs = Number.NEGATIVE_INFINITY;

  constructor(dependencies: TeamPinsDependencies) {
    this.#deps = dependencies;
    this.#stored = new StoredDocuments(dependencies, "team-pin/", pinsMax);
  }

  async record(team: string, path: Path, selection: FileSelection | undefined): Promise<void> {
    const pin = { team, inodeId: this.#deps.namespace.stat(path).inodeId, ...defined({ selection }) };
    await this.#stored.change(nameOf(pin), (now) => now ?? pin);
  }

  /** Lists the pinned files again if they may be outdated. `isChanged`: a pin was just added or removed. */
  refresh({ isChanged = false } = {}): Promise<void> {
    const { clock } = this.#deps;
    return this.#listing.run(async () => {
      if (!isChanged && clock.monotonicMs() - this.#listedAtMs < listedMs) return;
      const claims: Claim[] = [];
      for (const pin of this.#stored.all()) {
        const { path, files } = (await this.#pinned(pin)) ?? {};
        if (path && files) claims.push({ team: pin.team, kind: "pin", path, filesOn: () => files });
      }
      this.claims = claims;
      this.#listedAtMs = clock.monotonicMs();
    });
  }

  /** Removes the records of pins that have ended, so that a later pin of the path is not charged to their teams. */
  async prune(isBeingPinned: (team: string) => boolean): Promise<void> {
    for (const pin of this.#stored.all()) {
      if (isBeingPinned(pin.team) || (await this.#pinned(pin)) !== undefined) continue;
      await this.#stored.change(nameOf(pin), (now) => (isBeingPinned(pin.team) ? now : undefined));
    }
  }

  /** Undefined if the pin has ended. */
  async #pinned({ inodeId, selection }: TeamPin): Promise<{ path: Path; files: FileDescriptor[] } | undefined> {
    const { namespace, files, models } = this.#deps;
    const { path, pinned } = namespace.get(inodeId) ?? {};
    if (path === undefined || (selection === undefined && pinned !== true)) return undefined;
    try {
      const all = await files.known(path, Number.POSITIVE_INFINITY, undefined);
      if (selection === undefined) return { path, files: all };
      const selected = selectedInTree({ path, files: all }, models.rootsOf(all), selection).filter(
        (file) => file.pinned,
      );
      return selected.length === 0 ? undefined : { path, files: selected };
    } catch (error) {
      // The path was removed meanwhile, or the selection matches nothing any more.
      if (isHeadpondError(error, "not-found", "invalid")) return undefined;
      throw error;
    }
  }
}

function nameOf({ team, inodeId, selection = {} }: TeamPin): string {
  return `${inodeId} ${team} ${describeSelection(selection)}`;
}
