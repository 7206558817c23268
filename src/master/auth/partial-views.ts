/** Replies as a caller sees them that may read only a part of the namespace. The rules in rules/ assign them to methods. */

import { redactProblems, redactStatus, redactText, redactUri } from "../../base/auth/redaction.ts";
import type { ClusterStatus, MasterStatus } from "../../base/cluster.ts";
import { defined } from "../../base/defined.ts";
import type { EgressStatement } from "../../base/egress/egress.ts";
import type { FileStatus, MountInfo } from "../../base/file.ts";
import type { JobStatus } from "../../base/jobs.ts";
import type { Alias, ModelVersion } from "../../base/models/aliases.ts";
import { splitAlias } from "../../base/models/aliases.ts";
import type { LeaseStatus } from "../../base/models/leases.ts";
import type { ModelStatus } from "../../base/models/model-status.ts";
import type { Rejection, RolloutStatus } from "../../base/models/rollouts.ts";
import type { ArchiveStatus } from "../../base/status/archives.ts";
import type { NamedReader, Wait } from "../../base/status/waits.ts";
import type { Requester } from "./access.ts";

export function shownStatus(status: FileStatus, requester: Requester): FileStatus {
  return (status.kind === "file" && status.linkTarget === undefined) || requester.may("read", status.path)
    ? status
    : redactStatus(status);
}

/** The store behind a mount is shown only to callers that may read the whole mount. */
export function shownMount(mount: MountInfo, requester: Requester): MountInfo {
  if (requester.may("read", mount.path)) return mount;
  const { root: _root, secretOptions: _secretOptions, ...rest } = mount;
  return { ...rest, uri: redactUri(mount.uri), options: {} };
}

export function shownEgress(statement: EgressStatement, requester: Requester): EgressStatement {
  const rows = statement.rows.map((row) => {
    const { store, mount } = row;
    const isShown = store === undefined || (mount?.startsWith("/") === true && requester.may("read", mount));
    return isShown ? row : { ...row, store: redactUri(store) };
  });
  return { ...statement, rows };
}

export function shownMaster(master: MasterStatus): MasterStatus {
  return master.problems === undefined ? master : { ...master, problems: redactProblems(master.problems) };
}

/** An error may name any file of the mount, and the store behind its archive. */
export function shownArchive(status: ArchiveStatus, requester: Requester): ArchiveStatus {
  const { path, archive, error } = status;
  if (error === undefined || (requester.may("read", path) && requester.may("read", archive))) return status;
  const message = `archiving fails (${error.code}): the details need \`read\` on the mount and its archive`;
  return { ...status, error: { ...error, message } };
}

export function shownCluster(
  { archives = [], sharing, ...cluster }: ClusterStatus,
  requester: Requester,
): ClusterStatus {
  const shown = archives.filter(({ path }) => requester.may("read", path)).map((each) => shownArchive(each, requester));
  const mismatches = sharing?.mismatches.filter(({ path }) => requester.may("admin", path)) ?? [];
  return {
    ...cluster,
    ...(mismatches.length > 0 && { sharing: { unseparated: 0, mismatches } }),
    ...(shown.length === 0 ? {} : { archives: shown }),
    // An error may name any path or store.
    ...(cluster.loops && { loops: cluster.loops.map(({ lastError: _, ...loop }) => loop) }),
    masters: cluster.masters.map(shownMaster),
    workers: cluster.workers.map((worker) => ({
      ...worker,
      problems: redactProblems(worker.problems),
      ...(worker.notices && { notices: worker.notices.map(({ reason }) => ({ reason })) }),
    })),
  };
}

/** A failure may name another file with the same content, under whose id the bytes are cached. */
export function shownJob(job: JobStatus, requester: Requester): JobStatus {
  const visibility = requester.visibility([job.path]);
  const failed = job.failed
    .filter(({ path }) => requester.may("read", path))
    .map((failure) => ({ ...failure, message: redactText(failure.message, visibility) }));
  return { ...job, failed, ...(job.reason === undefined ? {} : { reason: redactText(job.reason, visibility) }) };
}

/** Readers of a shared model see how many clients wait for it, but only their own by name. */
export function shownWait(wait: Wait, requester: Requester): Wait {
  const { detail, path, readers } = wait;
  const isOwn = ({ caller }: NamedReader): boolean => caller === requester.caller.name;
  return {
    ...wait,
    ...(detail === undefined ? {} : { detail: redactText(detail, requester.visibility([path])) }),
    ...(readers === undefined || requester.may("admin", path) ? {} : { readers: readers.filter(isOwn) }),
  };
}

/** Whether the caller acquired the lease, or administers its model. */
export function controlsLease(requester: Requester, { owner, path }: LeaseStatus): boolean {
  return owner === requester.caller.name || requester.may("admin", path);
}

/** Readers of a shared model see that it is leased, but not by whom. */
export function shownLease(lease: LeaseStatus, requester: Requester): LeaseStatus {
  if (controlsLease(requester, lease)) return lease;
  const { owner: _hidden, team: _team, ...rest } = lease;
  return { ...rest, holder: "(another caller)" };
}

export function shownModel(model: ModelStatus, requester: Requester): ModelStatus {
  // The directory has all files, also those behind a link that the caller may not follow.
  if (requester.hiddenWithin(model.path) !== undefined)
    return {
      ...model,
      places: model.places.map(({ worker, place, state, bytes }) => ({ worker, place, state, bytes })),
    };
  const places = model.places.map((place) =>
    place.leases === undefined
      ? place
      : { ...place, leases: place.leases.map((lease) => shownLease(lease, requester)) },
  );
  return { ...model, places };
}

export function shownAlias({ next, heldAt, history, ...alias }: Alias, requester: Requester): Alias {
  const isShown = (version: ModelVersion | undefined): boolean =>
    version !== undefined && requester.may("read", version.path);
  return {
    ...alias,
    ...(next !== undefined && isShown(next) ? { next } : {}),
    ...(heldAt !== undefined && isShown(heldAt) ? { heldAt } : {}),
    history: history
      .filter(({ to }) => isShown(to))
      .map(({ from, ...step }) => (from !== undefined && isShown(from) ? { ...step, from } : step)),
  };
}

/** Undefined if the caller may not read the model, or a version that the name serves or loads anywhere. */
export function shownRollout(
  { previous, lastGood, detail, aborted, ...rollout }: RolloutStatus,
  requester: Requester,
): RolloutStatus | undefined {
  const { series } = splitAlias(rollout.path);
  const isShown = (version: ModelVersion | undefined): boolean =>
    version === undefined || requester.may("read", version.path);
  const versions = rollout.rows.flatMap(({ serving, next, exiting }) => [serving, next, exiting?.good]);
  if (!requester.may("read", series) || !versions.every(isShown)) return undefined;
  const isAdmin = requester.may("admin", series);
  const rows = rollout.rows.map((row) => {
    const outdated = row.outdated.filter(({ version }) => isShown(version));
    if (isAdmin) return { ...row, outdated };
    const { teams: _teams, ...rest } = row;
    const workloads = row.workloads?.map(({ reason: _pod, team: _team, ...each }) => ({ ...each, workload: "" }));
    return { ...rest, outdated: outdated.map((use) => ({ ...use, holders: [] })), ...defined({ workloads }) };
  });
  const shownRejection = ({ reason, ...rejection }: Rejection): Rejection => ({
    ...rejection,
    ...(isAdmin && defined({ reason })),
  });
  return {
    ...rollout,
    ...(previous && isShown(previous) && { previous }),
    ...(lastGood && isShown(lastGood) && { lastGood }),
    ...(isAdmin && defined({ detail })),
    ...(aborted && isShown(aborted) && { aborted: shownRejection(aborted) }),
    rejected: rollout.rejected.filter(isShown).map(shownRejection),
    rows,
  };
}
