/** The interface of team quotas for loads. The implementation is in quotas/, which depends on jobs and policies. */

import type { Protection, SizedFile } from "../../base/auth/quotas.ts";
import type { WorkerId } from "../../base/ids.ts";
import type { FileSelection } from "../../base/models/selection-schema.ts";
import type { Path } from "../../base/path.ts";

/** Files that a team protects, or is about to. */
export type Claim = {
  readonly kind: Protection["kind"] | "alias" | "replica";
  readonly path: Path;
  readonly team: string;
  /** Set if it concerns only this worker. */
  readonly worker?: WorkerId;
  readonly filesOn: (worker: WorkerId) => readonly SizedFile[];
};

export interface TeamSpace {
  /** Brings the claims up to date, so that the caller can check and reserve in one tick. */
  prepare(team: string | undefined, signal: AbortSignal | undefined): Promise<void>;
  /** Checks one request against the present claims. The function returns why it does not fit on a worker. */
  checker(team: string | undefined, files: readonly SizedFile[]): (worker: WorkerId) => string | undefined;
  /** Counts a claim until its job, pin or lease does. */
  reserve(claim: Claim): Disposable;
  /** Checks and reserves a pin, which counts on every worker. Throws `no-space`. */
  reservePin(team: string, path: Path, files: readonly SizedFile[]): Disposable;
  /** Durably records who makes a pin. Call it before pinning. */
  recordPin(team: string | undefined, path: Path, selection?: FileSelection): Promise<void>;
  /** Names the teams that protect a full worker's space, as far as `team` may know them. Leaves out the loads of `loading`. */
  owners(worker: WorkerId, team: string | undefined, loading?: Path): string | undefined;
}
