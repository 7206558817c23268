/**
 * What each method of a master takes, while access is limited: which right, on which path, and what of the answer a caller gets to see who may see only a part.
 * A method without a rule does not compile. `guarded` puts the rules before the handlers (master/auth/auth-middleware.ts).
 */

import type { Right } from "../../base/auth/access.ts";
import { HeadpondError } from "../../base/errors.ts";
import { fileVersionId, type InodeId, type JobId, type WorkerId } from "../../base/ids.ts";
import { splitAlias } from "../../base/models/aliases.ts";
import { type Path, parsePath, rootPath } from "../../base/path.ts";
import { PathPattern } from "../../base/path-pattern.ts";
import type { ChangeEvent, MasterMethods } from "../../rpc/master-service.ts";
import type { ItemOf, Method, ReplyOf, RequestOf } from "../../rpc/method.ts";
import type { TicketSubject } from "../../rpc/tickets.ts";
import type { Requester } from "./access.ts";
import type { WorkerOwners } from "./worker-owners.ts";

/** Where things are that requests name by a number. */
export type Whereabouts = {
  /** Undefined: it is nowhere any more. */
  readonly inode: (id: InodeId) => Path | undefined;
  /** Throws `not-leader`, `not-found`. */
  readonly job: (id: JobId) => Path;
  readonly owners: Pick<WorkerOwners, "owns">;
};

/** What one caller gets to see of one answer, or of one stream item by item. */
export type View<Answer> = {
  /** Undefined: nothing of it. */
  readonly show: (answer: Answer) => Answer | undefined;
  /** He has all that he has asked for. */
  readonly isFull?: () => boolean;
};

export type Rule<Request, Answer> = {
  /** Throws `invalid` for a path that is none. */
  readonly allows: (requester: Requester, request: Request, where: Whereabouts) => boolean;
  /** For the refusal: "write /a/b". */
  readonly names: (request: Request) => string;
  /** Of who sees a part only: more is asked for, so that enough is left. */
  readonly asks?: (request: Request) => Request;
  /** What he needs of workers to have the bytes that are spoken of. */
  readonly ticketed?: (answer: Answer, ticket: (subject: TicketSubject) => string) => Answer;
  readonly view?: (requester: Requester, request: Request) => View<Answer>;
};

type AnswerOf<M> = M extends Method<unknown, unknown> ? ReplyOf<M> : ItemOf<M>;
export type Rules = {
  readonly [K in keyof MasterMethods]: Rule<RequestOf<MasterMethods[K]>, AnswerOf<MasterMethods[K]>>;
};

type OnPath = { readonly path: string };
type Check<Request> = Pick<Rule<Request, unknown>, "allows" | "names">;

/** Of answers, before what the caller may not see is taken out. */
const listedMax = 10_000;
/** So many changes that a watcher may not see are passed over before he is told how far the log is. */
const silentChangesMax = 1000;

/** Also who says nothing about himself: to find the masters, and to learn who he is to them. */
const anyone: Check<unknown> = { allows: () => true, names: () => "" };
/** Whoever has been given something. What he gets to know is the same for all. */
const member: Check<unknown> = {
  allows: ({ caller, grants }) => caller.isPart || grants.length > 0,
  names: () => "ask anything of this cluster",
};
const part: Check<unknown> = { allows: ({ caller }) => caller.isPart, names: () => "do what masters and workers do" };
const administrator: Check<unknown> = {
  allows: (requester) => requester.may("admin", rootPath),
  names: () => "admin /",
};

function to(right: Right): Check<OnPath> {
  return { allows: (requester, { path }) => requester.may(right, path), names: ({ path }) => `${right} ${path}` };
}

/** The content that a writer has begun: on the path where it is. What is nowhere any more cannot be changed by its number. */
const writtenContent: Check<{ readonly inodeId: InodeId }> = {
  allows: (requester, { inodeId }, { inode }) => requester.may("write", inode(inodeId) ?? rootPath),
  names: ({ inodeId }) => `write file ${inodeId}`,
};
const seen: Check<OnPath> = {
  allows: (requester, { path }) => requester.sees(path),
  names: ({ path }) => `read ${path}`,
};

const newcomer = speaksFor<RequestOf<MasterMethods["attachWorker"]>>(({ address }) => address.id);

/** Workers have known callers, and asked for tickets, since the release in which they took changes of the list of workers. */
function knowsCallers({ takesChanges }: RequestOf<MasterMethods["attachWorker"]>): boolean {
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
  mkdir: to("write"),
  remove: to("write"),
  rename: {
    allows: (requester, request) => requester.may("write", request.from) && requester.may("write", request.to),
    names: (request) => `write ${request.from} and ${request.to}`,
  },
  setAttributes: to("write"),
  pin: to("load"),
  ttl: to("write"),
  replicas: to("load"),
  // An under store is read with the cluster's own secrets and as its own user, so whoever mounts could read what he may not.
  mount: administrator,
  unmount: administrator,
  checkChain: seen,

  stat: seen,
  list: {
    ...seen,
    asks: ({ limit: _limit, ...request }) => request,
    view: (requester, { limit = Number.POSITIVE_INFINITY }) => {
      let left = limit;
      const show = (page: ItemOf<MasterMethods["list"]>): typeof page => {
        const entries = page.entries.filter(({ path }) => requester.sees(path)).slice(0, left);
        left -= entries.length;
        return { ...page, entries };
      };
      return { show, isFull: () => left === 0 };
    },
  },
  mounts: {
    ...member,
    view: (requester) => ({
      show: (reply) => ({ ...reply, mounts: reply.mounts.filter(({ path }) => requester.sees(path)) }),
    }),
  },
  watch: {
    ...seen,
    view: (requester) => {
      let silent = 0;
      const show = ({ events, index }: ItemOf<MasterMethods["watch"]>) => {
        const shown = events.flatMap((event) => seenChange(event, requester));
        silent = shown.length > 0 || silent >= silentChangesMax ? 0 : silent + events.length;
        return silent > 0 ? undefined : { events: shown, index };
      };
      return { show };
    },
  },
  sync: to("load"),

  open: { ...to("read"), ticketed: (reply, ticket) => ({ ...reply, ticket: ticket({ read: reply.file.id }) }) },
  describe: {
    ...member,
    ticketed: (reply, ticket) => ({ ...reply, ticket: ticket({ read: reply.file.id }) }),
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
  location: to("read"),
  workers: member,
  authorize: to("read"),
  confirm: to("read"),
  signpost: part,
  revision: to("read"),

  planLoad: to("load"),
  load: to("load"),
  free: to("load"),
  jobs: {
    ...member,
    asks: () => ({ limit: listedMax }),
    view: (requester, { limit }) => ({
      show: ({ jobs }) => ({ jobs: jobs.filter(({ path }) => requester.may("read", path)).slice(0, limit) }),
    }),
  },
  job: onJob("read"),
  watchJob: onJob("read"),
  cancelJob: onJob("load"),
  retryJob: onJob("load"),
  drain: administrator,
  drains: member,
  models: {
    ...member,
    asks: (request) => ({ ...request, limit: listedMax }),
    view: (requester, { limit }) => ({
      show: ({ models }) => ({ models: models.filter(({ path }) => requester.may("read", path)).slice(0, limit) }),
    }),
  },

  aliases: {
    ...member,
    view: (requester) => ({
      show: ({ aliases }) => ({
        aliases: aliases.filter(({ path }) => requester.may("read", splitAlias(path).series)),
      }),
    }),
  },
  setAlias: {
    allows: (requester, { path, target }) => administers(requester, path) && requester.may("read", target),
    names: ({ path, target }) => `admin ${path} and read ${target}`,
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
  // What the policy was about is looked at in policies/policy-service.ts.
  removePolicy: member,
  planPolicies: {
    allows: (requester, { policy }) =>
      policy === undefined ? requester.may("admin", rootPath) : administersAll(requester, policy),
    names: ({ policy }) => `admin ${policy?.match.join(", ") ?? "/"}`,
    view: (requester, { policy: { name } = { name: "" } }) => ({
      show: ({ steps, models, problems, ...plan }) => ({
        ...plan,
        steps: steps.filter(({ path }) => requester.may("admin", path)),
        models: { [name]: models[name] ?? 0 },
        problems: problems.filter((problem) => problem.startsWith(`${name}: `)),
      }),
    }),
  },
  removeAlias: { allows: (requester, { path }) => administers(requester, path), names: ({ path }) => `admin ${path}` },

  masters: anyone,
  members: member,
  addMember: administrator,
  promoteMember: administrator,
  removeMember: administrator,
  transferLeadership: administrator,

  clusterStatus: member,
  journalStatus: member,
  journalCheckpoint: administrator,
  // All of the state, and what is sealed in it.
  journalBackup: administrator,
  journalMove: administrator,
  journalVerify: administrator,
  secretKeys: administrator,
  audit: administrator,
  serverInfo: member,

  hooks: administrator,
  // Notices name what their receiver may have no right to see.
  setHook: administrator,
  testHook: administrator,
  lookAtStores: part,

  identify: anyone,
  access: member,
  // Looked at part by part: access-service.ts.
  changeAccess: member,

  prices: member,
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
  },

  attachWorker: {
    allows: (requester, request, whereabouts) =>
      knowsCallers(request) && newcomer.allows(requester, request, whereabouts),
    names: (request) =>
      knowsCallers(request)
        ? newcomer.names(request)
        : `attach worker ${request.address.id}: its release would give files to everybody, update it`,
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

/** Of an alias: the model that it is of. */
function administers(requester: Requester, alias: string): boolean {
  return requester.may("admin", splitAlias(parsePath(alias)).series);
}

/** All places where a policy could match something. */
function administersAll(requester: Requester, { match }: { readonly match: readonly string[] }): boolean {
  return match.every((text) => requester.may("admin", PathPattern.parse(text, rootPath).base));
}

/** A part of the cluster, for the worker that is its own. */
function speaksFor<Request>(workerOf: (request: Request) => WorkerId): Check<Request> {
  return {
    allows: ({ caller }, request, { owners }) => caller.isPart && owners.owns(caller.name, workerOf(request)),
    names: (request) => `speak for worker ${workerOf(request)}`,
  };
}

function onJob(right: Right): Check<{ readonly id: JobId }> {
  return {
    allows: (requester, { id }, { job }) => requester.may(right, job(id)),
    names: ({ id }) => `${right} what job ${id} is about`,
  };
}

/** Of a move between what he may see and what he may not, he sees that something came or went. */
function seenChange(event: ChangeEvent, requester: Requester): ChangeEvent[] {
  const { to: target, ...rest } = event;
  const seesFrom = requester.sees(event.path);
  const seesTarget = target !== undefined && requester.sees(target);
  if (target === undefined || seesFrom === seesTarget) return seesFrom ? [event] : [];
  return [seesFrom ? { ...rest, kind: "removed" } : { ...rest, kind: "created", path: target }];
}
