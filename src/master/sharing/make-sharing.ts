/** Builds the components that merge equal files, and separate those that may no longer share a cached content. */

import type { FileVersionId } from "../../base/ids.ts";
import type { SharingStatus } from "../../base/status/sharing.ts";
import type { Metrics } from "../../io/metrics.ts";
import type { LeaderParts } from "../leader/make-leadership.ts";
import type { BaseParts } from "../state/make-state.ts";
import type { WorkerParts } from "../workers/make-workers.ts";
import type { ClusterScopes } from "./cluster-scopes.ts";
import { ContentProofs, type ContentProofsDependencies } from "./content-proofs.ts";
import { SeparatedCopies } from "./separated-copies.ts";
import { Separator } from "./separator.ts";
import { SharedContents, type SharedContentsDependencies } from "./shared-contents.ts";

type Parts = BaseParts &
  LeaderParts &
  WorkerParts &
  Pick<ContentProofsDependencies, "reader" | "manifests" | "timeoutMs"> &
  Pick<SharedContentsDependencies, "unchanged"> & {
    readonly scopes: ClusterScopes;
    readonly held: { has(id: FileVersionId): boolean };
    readonly settled: () => Promise<unknown>;
  };

export function makeSharing(parts: Parts) {
  const { leadership, stores, metrics, events, sharing, scopes } = parts;
  const proofs = new ContentProofs({ ...parts, silence: stores.silence });
  const separated = new SeparatedCopies(parts);
  const separator = new Separator({ ...parts, proofs, copies: separated });
  const contents = new SharedContents({
    ...parts,
    proofs,
    separator,
    mountOf: (mountId) => leadership.mountById(mountId),
    storeOf: (mount) => stores.of(mount),
    silence: stores.silence,
  });
  events.onRename((from, to) => sharing.noteRename(from, to, separator.isChecking));
  addSharingMetrics(metrics, separator);
  const sharingStatus = (): SharingStatus | undefined => {
    const status = { unseparated: 0, mismatches: separated.mismatches() };
    if (separator.isRepairing) return { ...status, isRepairing: true };
    return status.mismatches.length === 0 ? undefined : status;
  };
  return { contents, separator, separated, scopes, sharingStatus };
}

export function addSharingMetrics(metrics: Metrics, separator: Separator): void {
  metrics.total(
    "headpond_master_contents_separated_total",
    "Cached copies that files have got of their own, because they may no longer share one with another team",
    () => separator.separatedCount,
  );
}
