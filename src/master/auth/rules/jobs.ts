/** Rules of the methods for loads, models, drains and leases. */

import type { Right } from "../../../base/auth/access.ts";
import { redactProblems } from "../../../base/auth/redaction.ts";
import type { JobId } from "../../../base/ids.ts";
import type { JobStatus } from "../../../base/jobs.ts";
import { mayHaveAlias } from "../../../base/models/aliases.ts";
import { waitLimits } from "../../../base/status/waits.ts";
import type { jobMethods } from "../../../rpc/master/jobs.ts";
import { rightFor } from "../../../rpc/tickets.ts";
import { shownArchive, shownJob, shownLease, shownModel, shownWait } from "../partial-views.ts";
import { administrator, member, requireNoHiddenLink, to } from "./callers.ts";
import type { Check, Rule, RulesOf } from "./rule.ts";

/** Maximum entries before filtering. */
const listedMax = 10_000;

/** The size of a delta tells how much a model has in common with its base. */
const loadFromBase: Check<{ readonly path: string; readonly base?: string }> = {
  allows: (requester, { path, base }) =>
    requester.may("load", path) && (base === undefined || requester.may("read", base)),
  names: ({ path, base }) => `load ${path}${base === undefined ? "" : ` and read ${base}`}`,
};

export const jobRules: RulesOf<typeof jobMethods> = {
  planLoad: { ...loadFromBase, audit: "quiet", workerCertificate: "allow", aliases: "pin" },
  estimate: { ...loadFromBase, audit: "quiet", workerCertificate: "allow", aliases: "pin" },
  load: {
    ...loadFromBase,
    allows: (requester, request, where) =>
      loadFromBase.allows(requester, request, where) ||
      (requester.may("read", request.path) && where.isRestoring?.(request) === true),
    audit: "change",
    workerCertificate: "allow",
    aliases: "pin",
    view: (requester) => ({ show: (reply) => ({ ...reply, job: shownJob(reply.job, requester) }) }),
  },
  free: { ...to("load"), audit: "change", workerCertificate: "deny", aliases: "pin" },
  jobs: {
    ...member,
    audit: "quiet",
    workerCertificate: "allow",
    aliases: "ignore",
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
  job: { ...onJob("read"), audit: "quiet", workerCertificate: "allow", aliases: "ignore" },
  watchJob: { ...onJob("read"), audit: "quiet", workerCertificate: "allow", aliases: "ignore" },
  cancelJob: { ...onJob("load"), audit: "change", workerCertificate: "deny", aliases: "ignore" },
  retryJob: { ...onJob("load"), audit: "change", workerCertificate: "deny", aliases: "ignore" },
  drain: { ...administrator, audit: "change", workerCertificate: "deny", aliases: "ignore" },
  forgetWorker: { ...administrator, audit: "change", workerCertificate: "deny", aliases: "ignore" },
  drains: {
    ...member,
    audit: "quiet",
    workerCertificate: "allow",
    aliases: "ignore",
    view: () => ({
      show: ({ drains }) => ({
        drains: drains.map(({ lastCopies, leftToStore, ...drain }) => ({
          ...drain,
          problems: redactProblems(drain.problems),
          ...(lastCopies && { lastCopies: { ...lastCopies, names: [] } }),
          ...(leftToStore && { leftToStore: { ...leftToStore, names: [] } }),
        })),
      }),
    }),
  },
  models: {
    allows: (requester, { path }, where) =>
      path === undefined ? member.allows(requester, {}, where) : requester.sees(path),
    names: ({ path }) => (path === undefined ? member.names({}) : `read ${path}`),
    audit: "quiet",
    workerCertificate: "allow",
    aliases: "pin",
    view: (requester, { path: asked = "" }) => ({
      show: ({ models, ...page }) => {
        const shown = models.filter(({ path }) => requester.may("read", path));
        // A start asks for its model by name.
        for (const { path } of shown) if (path === asked || mayHaveAlias(asked)) requireNoHiddenLink(requester, path);
        return { ...page, models: shown.map((model) => shownModel(model, requester)) };
      },
    }),
  },
  modelPaths: {
    ...member,
    audit: "quiet",
    workerCertificate: "deny",
    aliases: "ignore",
    view: (requester) => ({ show: ({ paths }) => ({ paths: paths.filter((path) => requester.may("read", path)) }) }),
  },
  modelSummaries: {
    ...member,
    audit: "quiet",
    workerCertificate: "deny",
    aliases: "ignore",
    view: (requester) => ({
      show: ({ models }) => ({ models: models.filter(({ path }) => requester.may("read", path)) }),
    }),
  },
  mountHealth: {
    ...member,
    audit: "quiet",
    workerCertificate: "deny",
    aliases: "ignore",
    // An error may name any file of the mount.
    view: (requester) => ({
      show: ({ mounts }) => ({ mounts: mounts.filter(({ path }) => requester.may("read", path)) }),
    }),
  },
  persist: {
    ...to("read"),
    audit: "quiet",
    workerCertificate: "allow",
    aliases: "ignore",
    view: (requester) => ({
      show: (reply) => ({ ...reply, archives: reply.archives.map((each) => shownArchive(each, requester)) }),
    }),
  },
  // The CSI driver, which has the worker's certificate, asks why a pod's load waits.
  why: {
    allows: (requester, { path, job }, where) =>
      member.allows(requester, {}, where) &&
      (path === undefined || requester.sees(path)) &&
      (job === undefined || requester.may("read", where.job(job))),
    names: ({ path, job }) =>
      job !== undefined ? `read what job ${job} is about` : path === undefined ? member.names({}) : `read ${path}`,
    audit: "quiet",
    workerCertificate: {
      onlyIf: ({ job, worker }, { owns }) => job !== undefined && worker !== undefined && owns(worker),
    },
    aliases: "follow",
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
    audit: "quiet",
    workerCertificate: "deny",
    aliases: "ignore",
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
    audit: "quiet",
    workerCertificate: "allow",
    aliases: "follow",
    view: (requester) => ({
      show: ({ leases }) => ({
        leases: leases.filter(({ path }) => requester.may("read", path)).map((lease) => shownLease(lease, requester)),
      }),
    }),
  },
  prepareLease: {
    allows: (requester, { path, isPermanent }) => {
      if (!requester.may(rightFor({ lease: path, isPermanent }), path)) return false;
      requireNoHiddenLink(requester, path);
      return true;
    },
    names: ({ path, isPermanent }) => `${rightFor({ lease: path, isPermanent })} ${path}`,
    audit: "change",
    workerCertificate: "allow",
    aliases: "follow",
    ticketed: (reply, ticket) => ({
      ...reply,
      ticket: ticket({ lease: reply.path, isPermanent: reply.isPermanent }, undefined, { team: reply.team }),
    }),
  },
  // workloads/engine-table.ts also requires a lease of the caller.
  reportEngine: { ...to("read"), audit: "quiet", workerCertificate: "allow", aliases: "ignore" },
  reportStart: { ...to("read"), audit: "quiet", workerCertificate: "allow", aliases: "ignore" },
  awaitAlias: { ...to("read"), audit: "quiet", workerCertificate: "allow", aliases: "ignore" },
  // services/leases.ts checks the lease's owner and path.
  revokeLease: { ...member, audit: "change", workerCertificate: "deny", aliases: "ignore" },
};

function onJob(right: Right): Pick<Rule<{ readonly id: JobId }, JobStatus>, "allows" | "names" | "view"> {
  return {
    allows: (requester, { id }, { job }) => requester.may(right, job(id)),
    names: ({ id }) => `${right} what job ${id} is about`,
    view: (requester) => ({ show: (job) => shownJob(job, requester) }),
  };
}
