/** The rule of every RPC method of the master. Each subject of rpc/master/ has a file of the same name here. */

import type { MasterMethods } from "../../../rpc/master-service.ts";
import { masterService } from "../../../rpc/master-service.ts";
import type { Handlers } from "../../../rpc/server.ts";
import { accessRules } from "./access.ts";
import { administrationRules } from "./administration.ts";
import { diagnosticsRules } from "./diagnostics.ts";
import { egressRules } from "./egress.ts";
import { followRules } from "./follow.ts";
import { hookRules } from "./hooks.ts";
import { jobRules } from "./jobs.ts";
import { locationRules } from "./locations.ts";
import { namespaceChangeRules } from "./namespace-changes.ts";
import { namespaceReadRules } from "./namespace-reads.ts";
import { quotaRules } from "./quotas.ts";
import type { AnyHandler, AnyRule, RulesOf } from "./rule.ts";
import { siteRules } from "./sites.ts";
import { versionRules } from "./versions.ts";
import { workerRules } from "./workers.ts";

export const rules: RulesOf<MasterMethods> = {
  ...accessRules,
  ...administrationRules,
  ...diagnosticsRules,
  ...egressRules,
  ...followRules,
  ...hookRules,
  ...jobRules,
  ...locationRules,
  ...namespaceChangeRules,
  ...namespaceReadRules,
  ...siteRules,
  ...quotaRules,
  ...versionRules,
  ...workerRules,
};

export type RuledMethod = {
  readonly name: keyof MasterMethods;
  readonly isStream: boolean;
  readonly rule: AnyRule;
  readonly handler: AnyHandler;
};

/** Builds a middleware: `wrap` applies its part of a method's rule to the method's handler. */
export function wrapHandlers(
  handlers: Handlers<MasterMethods>,
  wrap: (method: RuledMethod) => AnyHandler,
): Handlers<MasterMethods> {
  const names = Object.keys(masterService.methods) as (keyof MasterMethods)[];
  const entries = names.map((name) => {
    const isStream = masterService.methods[name].kind !== "unary";
    return [name, wrap({ name, isStream, rule: rules[name] as AnyRule, handler: handlers[name] as AnyHandler })];
  });
  return Object.fromEntries(entries) as Handlers<MasterMethods>;
}
