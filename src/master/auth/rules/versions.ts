/** Rules of the methods for aliases, versions and policies. */

import { splitAlias } from "../../../base/models/aliases.ts";
import { baseName, parsePath, rootPath } from "../../../base/path.ts";
import { PathPattern } from "../../../base/path-pattern.ts";
import type { versionMethods } from "../../../rpc/master/versions.ts";
import type { Requester } from "../access.ts";
import { shownAlias, shownRollout } from "../partial-views.ts";
import { member, to } from "./callers.ts";
import type { RulesOf } from "./rule.ts";

export const versionRules: RulesOf<typeof versionMethods> = {
  aliases: {
    ...member,
    audit: "quiet",
    workerCertificate: "allow",
    aliases: "ignore",
    view: (requester) => ({
      show: ({ aliases, rejected }) => ({
        ...(rejected && { rejected: rejected.filter(({ path }) => requester.may("read", path)) }),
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
    audit: "change",
    workerCertificate: "deny",
    aliases: "ignore",
    view: (requester) => ({ show: (alias) => shownAlias(alias, requester) }),
  },
  rollouts: {
    ...member,
    audit: "quiet",
    workerCertificate: "allow",
    aliases: "ignore",
    view: (requester) => ({
      show: (reply) => ({ ...reply, rollouts: reply.rollouts.flatMap((each) => shownRollout(each, requester) ?? []) }),
    }),
  },
  changeRollout: {
    allows: (requester, { path }) =>
      baseName(parsePath(path)).includes("@") ? administers(requester, path) : requester.may("admin", path),
    names: ({ path }) => `admin ${path}`,
    audit: "change",
    workerCertificate: "deny",
    aliases: "ignore",
  },
  versions: {
    ...member,
    audit: "quiet",
    workerCertificate: "allow",
    aliases: "ignore",
    view: (requester) => ({
      show: ({ versions, ...page }) => ({
        ...page,
        versions: versions.filter(({ path }) => requester.may("read", path)),
      }),
    }),
  },
  planPrune: { ...to("write"), audit: "quiet", workerCertificate: "deny", aliases: "ignore" },
  pruneVersions: { ...to("write"), audit: "change", workerCertificate: "deny", aliases: "refuse" },
  policies: {
    ...member,
    audit: "quiet",
    workerCertificate: "deny",
    aliases: "ignore",
    view: (requester) => ({
      show: ({ policies }) => ({ policies: policies.filter((policy) => administersAll(requester, policy)) }),
    }),
  },
  setPolicy: {
    allows: administersAll,
    names: ({ match }) => `admin ${match.join(", ")}`,
    audit: "change",
    workerCertificate: "deny",
    aliases: "ignore",
  },
  // policies/policy-service.ts checks the paths of the policy.
  removePolicy: { ...member, audit: "change", workerCertificate: "deny", aliases: "ignore" },
  planPolicies: {
    allows: (requester, { policy }) =>
      policy === undefined ? requester.may("admin", rootPath) : administersAll(requester, policy),
    names: ({ policy }) => `admin ${policy?.match.join(", ") ?? "/"}`,
    audit: "quiet",
    workerCertificate: "deny",
    aliases: "ignore",
    view: (requester, { policy: { name } = { name: "" } }) => ({
      show: ({ steps: all, models, problems, problemCodes = [], changes }) => {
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
          problems: problems.filter((_, i) => problemCodes[i]?.policy === name),
          problemCodes: problemCodes.filter(({ policy }) => policy === name),
          ...(changes !== undefined && { changes }),
        };
      },
    }),
  },
  removeAlias: {
    allows: (requester, { path }) => administers(requester, path),
    names: ({ path }) => `admin ${path}`,
    audit: "change",
    workerCertificate: "deny",
    aliases: "ignore",
  },
};

/** Requires `admin` on the alias's model. */
function administers(requester: Requester, alias: string): boolean {
  return requester.may("admin", splitAlias(parsePath(alias)).series);
}

/** Requires `admin` on every path that the policy could match. */
function administersAll(requester: Requester, { match }: { readonly match: readonly string[] }): boolean {
  return match.every((text) => requester.may("admin", PathPattern.parse(text, rootPath).base));
}
