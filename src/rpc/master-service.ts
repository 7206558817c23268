/**
 * RPC contract of the master, for clients (namespace, data locations, jobs, models, status) and workers (registration,
 * cache reports). Mutations carry `origin` (session and sequence) and may carry `requestId`, so a retry is applied once
 * across any failover. Paths in requests are plain strings that the master parses.
 *
 * The methods are defined by subject in `master/`.
 */

import { accessMethods } from "./master/access.ts";
import { administrationMethods } from "./master/administration.ts";
import { diagnosticsMethods } from "./master/diagnostics.ts";
import { egressMethods } from "./master/egress.ts";
import { followMethods } from "./master/follow.ts";
import { hookMethods } from "./master/hooks.ts";
import { jobMethods } from "./master/jobs.ts";
import { locationMethods } from "./master/locations.ts";
import { namespaceChangeMethods } from "./master/namespace-changes.ts";
import { namespaceReadMethods } from "./master/namespace-reads.ts";
import { quotaMethods } from "./master/quotas.ts";
import { siteMethods } from "./master/sites.ts";
import { versionMethods } from "./master/versions.ts";
import { workerMethods } from "./master/workers.ts";
import { service } from "./method.ts";

export const masterService = service("headpond.master", 1, {
  ...namespaceChangeMethods,
  ...namespaceReadMethods,
  ...locationMethods,
  ...jobMethods,
  ...diagnosticsMethods,
  ...versionMethods,
  ...administrationMethods,
  ...hookMethods,
  ...accessMethods,
  ...egressMethods,
  ...quotaMethods,
  ...workerMethods,
  ...followMethods,
  ...siteMethods,
});
export type MasterMethods = typeof masterService.methods;
