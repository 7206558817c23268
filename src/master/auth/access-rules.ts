/**
 * Authorization rules for each RPC method of the master: the required permission and path, and how the reply is
 * filtered for a caller with partial access. A method without a rule does not compile. auth-middleware.ts applies the
 * rules.
 */

import type { Right } from "../../base/auth/access.ts";
import { redactProblems } from "../../base/auth/redaction.ts";
import type { JobStatus } from "../../base/cluster.ts";
import { HeadpondError } from "../../base/errors.ts";
import { fileVersionId, type InodeId, type JobId, type WorkerId } from "../../base/ids.ts";
import { splitAlias } from "../../base/models/aliases.ts";
import { type Path, parsePath, rootPath } from "../../base/path.ts";
import { PathPattern } from "../../base/path-pattern.ts";
import { waitLimits } from "../../base/status/waits.ts";
import type { ChangeEvent } from "../../rpc/master/namespace-reads.ts";
import type { MasterMethods } from "../../rpc/master-service.ts";
import type { ItemOf, Method, ReplyOf, RequestOf } from "../../rpc/method.ts";
import { rightFor, type TicketSubject } from "../../rpc/tickets.ts";
import type { Requester } from "./access.ts";
import {
  shownAlias,
  shownArchive,
  shownCluster,
  shownEgress,
  shownJob,
  shownLease,
  shownMaster,
  shownModel,
  shownMount,
  shownStatus,
  shownWait,
} from "./partial-views.ts";
import type { WorkerOwners } from "./worker-owners.ts";

/** Resolves the ids in requests to paths and owners. */
export type Whereabouts = {
  /** Undefined if the inode was removed. */
  readonly inode: (id: InodeId) => Path | undefined;
  /** Throws `not-leader`, `not-found`. */
  readonly job: (id: JobId) => Path;
  readonly owners: Pick<WorkerOwners, "owns">;
};

/** Filters one reply, or the items of one stream, for one caller. */
export type View<Answer> = {
  /** Undefined hides the whole item. */
  readonly show: (answer: Answer) => Answer | undefined;
  /** True once the caller's limit is reached. */
  readonly isFull?: () => boolean;
};

export type Rule<Request, Answer> = {
  /** Throws `invalid` for a malformed path. */
  readonly allows: (requester: Requester, request: Request, where: Whereabouts) => boolean;
  /** Describes the action for a refusal, e.g. "write /a/b". */
  readonly names: (request: Request) => string;
  /** Widens the request of a caller with partial access, so that enough remains after filtering. */
  readonly asks?: (request: Request) => Request;
  /** Adds the ticket that workers require for the data in the reply. `path` defaults to that of the request. */
  readonly ticketed?: (answer: Answer, ticket: (subject: TicketSubject, path?: string) => string) => Answer;
  readonly view?: (requester: Requester, request: Request) => View<Answer>;
};

type AnswerOf<M> = M extends Method<unknown, unknown> ? ReplyOf<M> : ItemOf<M>;
export type Rules = {
  readonly [K in keyof MasterMethods]: Rule<RequestOf<MasterMethods[K]>, AnswerOf<MasterMethods[K]>>;
};

type OnPath = { readonly path: string };
type Check<Request> = Pick<Rule<Request, unknown>, "allows" | "names">;

/** Maximum entries before filtering. */
const listedMax = 10_000;
/** After this many hidden changes, a watcher is sent the current log index. */
const silentChangesMax = 1000;

/** Includes anonymous callers, which need to find the masters and learn their own identity. */
const anyone: Check<unknown> = { allows: () => true, names: () => "" };
/** Any caller with at least one grant. All get the same reply. */
const member: Check<unknown> = {
  allows: ({ caller, grants }) => caller.isPart || grants.length > 0,
  names: () => "use this cluster",
};
const part: Check<unknown> = {
  allows: ({ caller }) => caller.isPart,
  names: () => "call methods reserved for masters and workers",
};
const administrator: Check<unknown> = {
  allows: (requester) => requester.may("admin", rootPath),
  names: () => "admin /",
};

function to(right: Right): Check<OnPath> {
  return { allows: (requester, { path }) => requester.may(right, path), names: ({ path }) => `${right} ${path}` };
}

/** A write in progress, checked at the file's current path. A removed file needs `write` on the root. */
const writtenContent: Check<{ readonly inodeId: InodeId }> = {
  allows: (requester, { inodeId }, { inode }) => requester.may("write", inode(inodeId) ?? rootPath),
  names: ({ inodeId }) => `write file ${inodeId}`,
};
const seen: Check<OnPath> = {
  allows: (requester, { path }) => requester.sees(path),
  names: ({ path }) => `read ${path}`,
};

const attachingWorker = speaksFor<RequestOf<MasterMethods["attachWorker"]>>(({ address }) => address.id);

/** Workers enforce access control since the release that added `takesChanges`. */
function enforcesAccess({ takesChanges }: RequestOf<MasterMethods["attachWorker"]>): boolean {
  return takesChanges === true;
}

export const rules: Rules = {
  openSession: member,
  keepSession: member,
  closeSession: member,

  create: {
    ...to("write"),
    ticketed: (reply, ticket) => {
      const { target, inodeId, contentVersion } = reply;
      if (target === undefined) return reply;
      const subject = { write: fileVersionId(inodeId, contentVersion), mountId: target.mountId, key: target.key };
      return { ...reply, target: { ...target, ticket: ticket(subject) } };
    },
  },
  complete: writtenContent,
  abandon: writtenContent,
  beginWrite: {
    ...to("write"),
    ticketed: (reply, ticket) => ({
      ...reply,
      ticket: ticket({ write: reply.id, mountId: reply.mountId, key: reply.key }),
    }),
  },
  renewWrite: to("write"),
  commitWrite: to("write"),
  abortWrite: to("write"),
  mkdir: to("write"),
  // The target needs no permission: a reader follows the link with its own.
  symlink: to("write"),
  remove: to("write"),
  rename: {
    allows: (requester, request) => requester.may("write", request.from) && requester.may("write", request.to),
    names: (request) => `write ${request.from} and ${request.to}`,
  },
  setAttributes: to("write"),
  pin: to("load"),
  ttl: to("write"),
  replicas: to("load"),
  // Under stores are read with the cluster's own credentials, so a mount could bypass the caller's permissions.
  mount: administrator,
  unmount: administrator,
  checkChain: seen,

  stat: {
    ...seen,
    view: (requester) => ({
      show: (reply) => {
        const status = shownStatus(reply.status, requester);
        return status === reply.status ? reply : { ...reply, status };
      },
    }),
  },
  list: {
    ...seen,
    asks: ({ limit: _limit, ...request }) => request,
    view: (requester, { limit = Number.POSITIVE_INFINITY }) => {
      let left = limit;
      const show = (page: ItemOf<MasterMethods["list"]>): typeof page => {
        const entries = page.entries.filter(({ path }) => requester.sees(path)).slice(0, left);
        left -= entries.length;
        return { ...page, entries: entries.map((status) => shownStatus(status, requester)) };
      };
      return { show, isFull: () => left === 0 };
    },
  },
  mounts: {
    ...member,
    view: (requester) => ({
      show: (reply) => ({
        ...reply,
        mounts: reply.mounts.filter(({ path }) => requester.sees(path)).map((mount) => shownMount(mount, requester)),
      }),
    }),
  },
  watch: {
    ...seen,
    view: (requester) => {
      let silent = 0;
      let isFirst = true;
      const show = ({ events, index }: ItemOf<MasterMethods["watch"]>) => {
        const shown = events.flatMap((event) => seenChange(event, requester));
        silent = isFirst || shown.length > 0 || silent >= silentChangesMax ? 0 : silent + events.length;
        isFirst = false;
        return silent > 0 ? undefined : { events: shown, index };
      };
      return { show };
    },
  },
  sync: to("load"),

  open: { ...to("read"), ticketed: (reply, ticket) => ({ ...reply, ticket: ticket({ read: reply.file.id }) }) },
  describe: {
    ...member,
    ticketed: (reply, ticket) => ({ ...reply, ticket: ticket({ read: reply.file.id }, reply.file.path) }),
    view: (requester) => ({
      show: (reply) => {
        const [file, ...places] = [reply.file, ...(reply.places ?? [])].filter(({ path }) =>
          requester.may("read", path),
        );
        if (file === undefined) {
          throw new HeadpondError("denied", `${requester.caller.name} may not read file version ${reply.file.id}`);
        }
        const { places: _all, ...rest } = reply;
        return { ...rest, file, ...(places.length === 0 ? {} : { places }) };
      },
    }),
  },
  holders: part,
  // A holder can delay changes.
  readLeaseRecalls: part,
  releaseReadLeases: part,
  location: to("read"),
  workers: member,
  authorize: to("read"),
  confirm: to("read"),
  signpost: part,
  revision: to("read"),

  planLoad: to("load"),
  estimate: to("load"),
  load: {
    ...to("load"),
    view: (requester) => ({ show: (reply) => ({ ...reply, job: shownJob(reply.job, requester) }) }),
  },
  free: to("load"),
  jobs: {
    ...member,
    asks: () => ({ limit: listedMax }),
    view: (requester, { limit }) => ({
      show: ({ jobs }) => ({
        jobs: jobs
          .filter(({ path }) => requester.may("read", path))
          .slice(0, limit)
          .map((job) => shownJob(job, requester)),
      }),
    }),
  },
  job: onJob("read"),
  watchJob: onJob("read"),
  cancelJob: onJob("load"),
  retryJob: onJob("load"),
  drain: administrator,
  prepareBench: { ...administrator, ticketed: (_reply, ticket) => ({ ticket: ticket({ bench: true }) }) },
  forgetWorker: administrator,
  drains: {
    ...member,
    view: () => ({
      show: ({ drains }) => ({
        drains: drains.map((drain) => ({ ...drain, problems: redactProblems(drain.problems) })),
      }),
    }),
  },
  models: {
    allows: (requester, { path }, where) =>
      path === undefined ? member.allows(requester, {}, where) : requester.sees(path),
    names: ({ path }) => (path === undefined ? member.names({}) : `read ${path}`),
    asks: (request) => ({ ...request, limit: listedMax }),
    view: (requester, { limit }) => ({
      show: ({ models }) => ({
        models: models
          .filter(({ path }) => requester.may("read", path))
          .slice(0, limit)
          .map((model) => shownModel(model, requester)),
      }),
    }),
  },

  modelPaths: {
    ...member,
    view: (requester) => ({ show: ({ paths }) => ({ paths: paths.filter((path) => requester.may("read", path)) }) }),
  },
  modelSummaries: {
    ...member,
    view: (requester) => ({
      show: ({ models }) => ({ models: models.filter(({ path }) => requester.may("read", path)) }),
    }),
  },
  mountHealth: {
    ...member,
    // An error may name any file of the mount.
    view: (requester) => ({
      show: ({ mounts }) => ({ mounts: mounts.filter(({ path }) => requester.may("read", path)) }),
    }),
  },
  persist: {
    ...to("read"),
    view: (requester) => ({
      show: (reply) => ({ ...reply, archives: reply.archives.map((each) => shownArchive(each, requester)) }),
    }),
  },
  why: {
    allows: (requester, { path, job }, where) =>
      member.allows(requester, {}, where) &&
      (path === undefined || requester.sees(path)) &&
      (job === undefined || requester.may("read", where.job(job))),
    names: ({ path, job }) =>
      job !== undefined ? `read what job ${job} is about` : path === undefined ? member.names({}) : `read ${path}`,
    asks: (request) => ({ ...request, limit: listedMax }),
    view: (requester, { limit = waitLimits.listedDefault, client }) => ({
      show: ({ waits }) => ({
        waits: waits
          .filter(({ kind, path }) => kind === "cluster" || requester.may("read", path))
          .map((wait) => shownWait(wait, requester))
          // The answer must not reveal what another caller's client is reading.
          .filter(({ readers = [] }) => client === undefined || readers.length > 0)
          .slice(0, limit),
      }),
    }),
  },
  activity: {
    ...member,
    view: (requester) => ({
      show: ({ samples, events }) => ({
        samples,
        events: events
          .filter(({ path }) => path === undefined || requester.may("read", path))
          .map(({ detail: _detail, ...event }) => event),
      }),
    }),
  },

  leases: {
    ...member,
    view: (requester) => ({
      show: ({ leases }) => ({
        leases: leases.filter(({ path }) => requester.may("read", path)).map((lease) => shownLease(lease, requester)),
      }),
    }),
  },
  prepareLease: {
    allows: (requester, { path, isPermanent }) => requester.may(rightFor({ lease: path, isPermanent }), path),
    names: ({ path, isPermanent }) => `${rightFor({ lease: path, isPermanent })} ${path}`,
    ticketed: (reply, ticket) => ({ ...reply, ticket: ticket({ lease: reply.path, isPermanent: reply.isPermanent }) }),
  },
  // services/leases.ts checks the lease's owner and path.
  revokeLease: member,

  aliases: {
    ...member,
    view: (requester) => ({
      show: ({ aliases }) => ({
        aliases: aliases
          .filter(
            ({ path, target }) => requester.may("read", splitAlias(path).series) && requester.may("read", target.path),
          )
          .map((alias) => shownAlias(alias, requester)),
      }),
    }),
  },
  setAlias: {
    allows: (requester, { path, target }) => administers(requester, path) && requester.may("read", target),
    names: ({ path, target }) => `admin ${path} and read ${target}`,
    view: (requester) => ({ show: (alias) => shownAlias(alias, requester) }),
  },
  versions: {
    ...member,
    view: (requester) => ({
      show: ({ versions }) => ({ versions: versions.filter(({ path }) => requester.may("read", path)) }),
    }),
  },
  policies: {
    ...member,
    view: (requester) => ({
      show: ({ policies }) => ({ policies: policies.filter((policy) => administersAll(requester, policy)) }),
    }),
  },
  setPolicy: { allows: administersAll, names: ({ match }) => `admin ${match.join(", ")}` },
  // policies/policy-service.ts checks the paths of the policy.
  removePolicy: member,
  planPolicies: {
    allows: (requester, { policy }) =>
      policy === undefined ? requester.may("admin", rootPath) : administersAll(requester, policy),
    names: ({ policy }) => `admin ${policy?.match.join(", ") ?? "/"}`,
    view: (requester, { policy: { name } = { name: "" } }) => ({
      show: ({ steps: all, models, problems }) => {
        const steps = all.filter(({ path }) => requester.may("admin", path));
        const sum = (kind: string): number =>
          steps.reduce((bytes, step) => bytes + (step.kind === kind ? step.bytes : 0), 0);
        const dollars = steps.flatMap((step) => step.dollars ?? []);
        return {
          steps,
          models: { [name]: models[name] ?? 0 },
          loadBytes: sum("load"),
          freeBytes: sum("free"),
          ...(dollars.length === 0 ? {} : { dollars: dollars.reduce((total, each) => total + each, 0) }),
          problems: problems.filter((problem) => problem.startsWith(`${name}: `)),
        };
      },
    }),
  },
  removeAlias: { allows: (requester, { path }) => administers(requester, path), names: ({ path }) => `admin ${path}` },

  masters: anyone,
  members: { ...member, view: () => ({ show: (reply) => ({ ...reply, members: reply.members.map(shownMaster) }) }) },
  addMember: administrator,
  promoteMember: administrator,
  removeMember: administrator,
  transferLeadership: administrator,
  raiseFeatureLevel: administrator,

  clusterStatus: { ...member, view: (requester) => ({ show: (cluster) => shownCluster(cluster, requester) }) },
  journalStatus: member,
  journalCheckpoint: administrator,
  // Exposes the whole state, including encrypted secrets.
  journalBackup: administrator,
  journalMove: administrator,
  journalVerify: administrator,
  secretKeys: administrator,
  renewCertificate: part,
  audit: administrator,
  serverInfo: member,

  logLevel: administrator,
  setLogLevel: administrator,
  nodeReport: administrator,
  prepareDiagnostics: {
    ...administrator,
    ticketed: (reply, ticket) => ({ ...reply, ticket: ticket({ diagnose: reply.level ?? "read" }) }),
  },

  hooks: administrator,
  // Notices name paths that their receiver may not be allowed to see.
  setHook: administrator,
  testHook: administrator,
  lookAtStores: part,

  identify: anyone,
  access: member,
  // access-service.ts checks each part of the change.
  changeAccess: member,

  prices: {
    ...member,
    view: (requester) => ({
      show: ({ unpriced, ...state }) => {
        const shown = unpriced?.filter(({ mount }) => requester.sees(mount)) ?? [];
        return shown.length === 0 ? state : { ...state, unpriced: shown };
      },
    }),
  },
  changePrices: administrator,
  egressBudgets: {
    ...member,
    view: (requester) => ({
      show: ({ budgets }) => ({ budgets: budgets.filter(({ path }) => requester.may("read", path)) }),
    }),
  },
  setEgressBudget: administrator,
  removeEgressBudget: administrator,
  egress: {
    allows: (requester, { path = rootPath }) => requester.may("read", path),
    names: ({ path = rootPath }) => `read ${path}`,
    view: (requester) => ({ show: (statement) => shownEgress(statement, requester) }),
  },

  attachWorker: {
    allows: (requester, request, where) => enforcesAccess(request) && attachingWorker.allows(requester, request, where),
    names: (request) =>
      enforcesAccess(request)
        ? attachingWorker.names(request)
        : `attach worker ${request.address.id}: its release does not enforce access control, update it`,
  },
  reportHoldings: speaksFor(({ workerId }) => workerId),
  heartbeat: speaksFor(({ workerId }) => workerId),
  reportLoad: speaksFor(({ workerId }) => workerId),
  leaseOrigins: speaksFor(({ workerId }) => workerId),
  copiers: speaksFor(({ workerId }) => workerId),
  keepers: speaksFor(({ workerId }) => workerId),
  reportEgress: speaksFor(({ workerId }) => workerId),
  workerChanges: part,
};

/** Requires `admin` on the alias's model. */
function administers(requester: Requester, alias: string): boolean {
  return requester.may("admin", splitAlias(parsePath(alias)).series);
}

/** Requires `admin` on every path that the policy could match. */
function administersAll(requester: Requester, { match }: { readonly match: readonly string[] }): boolean {
  return match.every((text) => requester.may("admin", PathPattern.parse(text, rootPath).base));
}

/** Requires the cluster node that owns the worker. */
function speaksFor<Request>(workerOf: (request: Request) => WorkerId): Check<Request> {
  return {
    allows: ({ caller }, request, { owners }) => caller.isPart && owners.owns(caller.name, workerOf(request)),
    names: (request) => `speak for worker ${workerOf(request)}`,
  };
}

function onJob(right: Right): Rule<{ readonly id: JobId }, JobStatus> {
  return {
    allows: (requester, { id }, { job }) => requester.may(right, job(id)),
    names: ({ id }) => `${right} what job ${id} is about`,
    view: (requester) => ({ show: (job) => shownJob(job, requester) }),
  };
}

/** A rename between a visible and a hidden path appears as a creation or a removal. */
function seenChange(event: ChangeEvent, requester: Requester): ChangeEvent[] {
  const { to: target, ...rest } = event;
  const seesFrom = requester.sees(event.path);
  const seesTarget = target !== undefined && requester.sees(target);
  if (target === undefined || seesFrom === seesTarget) return seesFrom ? [event] : [];
  return [seesFrom ? { ...rest, kind: "removed" } : { ...rest, kind: "created", path: target }];
}
