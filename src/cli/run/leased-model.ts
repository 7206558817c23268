/** Brings the selected files of a model onto a worker, and leases the directory in which the worker exports them. */

import { randomUUID } from "node:crypto";
import { access } from "node:fs/promises";
import type { LoadPlan } from "../../base/cluster.ts";
import { errnoOf, HeadpondError, isErrorCode, isHeadpondError } from "../../base/errors.ts";
import type { WorkerId } from "../../base/ids.ts";
import { mayHaveAlias } from "../../base/models/aliases.ts";
import { isModelWeights } from "../../base/models/model-files.ts";
import { selectFiles } from "../../base/models/selection.ts";
import type { FileSelection } from "../../base/models/selection-schema.ts";
import type { Path } from "../../base/path.ts";
import { formatBytes } from "../../base/units.ts";
import type { ResolvedModel } from "../../client/connect.ts";
import type { Context } from "../core/context.ts";
import { exportedDirectory, leaseDirectory, type ModelDirectory, waitForDirectory } from "../core/model-directory.ts";
import { follow } from "../models/load.ts";
import type { HandedLease } from "./lease-holder.ts";

type LeasedModel = ModelDirectory & {
  /** Undefined if the cluster predates leases. */
  readonly lease: HandedLease | undefined;
};

type Wanted = { readonly worker: WorkerId; readonly holder: string; readonly selection?: FileSelection };

/** Loads by `run`: a full cache may evict the model between the load and the lease. */
const attemptsMax = 3;
const namedFilesMax = 4;

export async function loadAndLease(context: Context, model: ResolvedModel, wanted: Wanted): Promise<LeasedModel> {
  const key = randomUUID();
  for (let attempt = 1; ; attempt++) {
    const exported = await exportModel(context, model, wanted, attempt > 1);
    try {
      await requireVisible(exported);
      const lease = await leaseDirectory(context, exported, { kind: "renewed", holder: wanted.holder, key });
      if (lease === undefined) return { ...exported, lease };
      const { worker, path, directory, holder } = lease;
      return { ...exported, lease: { worker, path, directory, holder, key } };
    } catch (error) {
      if (!isHeadpondError(error, "not-found") || attempt === attemptsMax) throw error;
    }
  }
}

async function exportModel(
  context: Context,
  { path, source }: ResolvedModel,
  wanted: Wanted,
  wasEvicted: boolean,
): Promise<ModelDirectory> {
  const { worker, selection } = wanted;
  const present = await exportedDirectory(context, path, worker, selection);
  // A Hub commit never changes, and an alias means one version whatever its store has now.
  if (present !== undefined && !wasEvicted && (source === "hub" || mayHaveAlias(path))) return present;
  try {
    return await waitForDirectory(context, await load(context, path, wanted), worker, selection);
  } catch (error) {
    if (present === undefined || !isHeadpondError(error, "unavailable", "timeout", "overloaded")) throw error;
    context.output.note(`headpond: using the cached version of ${path}: ${error.message}`);
    return present;
  }
}

/** Returns the path that was loaded. It differs from an alias, which may move meanwhile. */
async function load(context: Context, path: Path, { worker, selection }: Wanted): Promise<Path> {
  const options = { to: `worker=${worker}`, signal: context.signal, ...(selection && { selection }) };
  const { plan, started } = await context.client().load(path, options);
  if (plan.cachedBytes < plan.bytes) {
    const skipped = await describeSkipped(context, plan, selection);
    context.output.note(`headpond: loading ${formatBytes(plan.bytes - plan.cachedBytes)} of ${plan.path}${skipped}`);
  }
  const { id, state, failed, reason = state } = await follow(context, started);
  if (state === "succeeded") return plan.path;
  const [first] = failed;
  throw new HeadpondError(
    first !== undefined && isErrorCode(first.code) ? first.code : "unavailable",
    `${path} was not fully loaded by job ${id}: ${first?.message ?? reason}`,
  );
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
