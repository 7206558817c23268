/** Acquires a model for `run`: it shows the progress of the load, and checks that this process can read the files. */

import { randomUUID } from "node:crypto";
import { access } from "node:fs/promises";
import type { JobStatus, LoadPlan } from "../../base/cluster.ts";
import { errnoOf, HeadpondError } from "../../base/errors.ts";
import type { WorkerId } from "../../base/ids.ts";
import { isModelWeights } from "../../base/models/model-files.ts";
import { selectFiles } from "../../base/models/selection.ts";
import type { FileSelection } from "../../base/models/selection-schema.ts";
import { formatBytes } from "../../base/units.ts";
import type { LoadJob, ModelDirectory, ResolvedModel } from "../../client/connect.ts";
import type { Context } from "../core/context.ts";
import { holderHere, waitOptions } from "../core/model-directory.ts";
import { follow } from "../models/load.ts";
import type { HandedLease } from "./lease-holder.ts";

type LeasedModel = ModelDirectory & {
  /** Undefined if the cluster predates leases. */
  readonly lease: HandedLease | undefined;
};

type Wanted = { readonly worker: WorkerId; readonly holder: string; readonly selection?: FileSelection };

const namedFilesMax = 4;

export async function loadAndLease(context: Context, model: ResolvedModel, wanted: Wanted): Promise<LeasedModel> {
  const key = randomUUID();
  const holder = holderHere(wanted.holder);
  const acquired = await context.client().acquireModel(model, {
    ...waitOptions(context),
    ...wanted,
    holder,
    key,
    follow: (job) => followLoad(context, job, wanted.selection),
    onNote: (message) => context.output.note(`headpond: ${message}`),
  });
  const { worker, path, commit, directory, lease } = acquired;
  await requireVisible(acquired).catch(async (error: unknown) => {
    await acquired.release().catch(() => {});
    throw error;
  });
  return {
    worker,
    path,
    commit,
    directory,
    lease: lease && { worker, path: lease.path, directory, holder: lease.holder, key },
  };
}

async function followLoad(context: Context, { plan, started }: LoadJob, selection?: FileSelection): Promise<JobStatus> {
  if (plan.cachedBytes < plan.bytes) {
    const skipped = await describeSkipped(context, plan, selection);
    context.output.note(`headpond: loading ${formatBytes(plan.bytes - plan.cachedBytes)} of ${plan.path}${skipped}`);
  }
  return follow(context, started);
}

/** Names the skipped weights, because an engine that needs one only reports a missing file. */
async function describeSkipped(context: Context, plan: LoadPlan, selection?: FileSelection): Promise<string> {
  const { bytes = 0 } = plan.skipped ?? {};
  if (bytes === 0 || selection === undefined) return "";
  const listed = context.client().revision(plan.path, "main", { signal: context.signal });
  // The load's own errors say more.
  const paths = await listed.then(({ files }) => files.map(({ path }) => path)).catch(() => []);
  const selected = new Set(paths.length === 0 ? [] : selectFiles(paths, selection));
  const weights = paths.filter((path) => isModelWeights(path) && !selected.has(path));
  const more = weights.length > namedFilesMax ? ` and ${weights.length - namedFilesMax} more` : "";
  const names = weights.length === 0 ? "" : ` (${weights.slice(0, namedFilesMax).join(", ")}${more})`;
  return `, skipping ${formatBytes(bytes)} that are not selected${names}: --include or --weights all adds them`;
}

async function requireVisible({ worker, directory }: ModelDirectory): Promise<void> {
  await access(directory).catch((error: unknown) => {
    const isMissing = errnoOf(error) === "ENOENT";
    const remedy = isMissing
      ? "in a container, mount the worker's cache directories at the same paths"
      : "give this user read access to the worker's cache directories";
    const message = `cannot read ${directory} of worker ${worker}: ${remedy}`;
    throw new HeadpondError(isMissing ? "not-found" : "denied", message, { cause: error });
  });
}
