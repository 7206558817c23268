/** Acquires a model for `run`: it shows the progress of the load, and checks that this process can read the files. */

import { randomUUID } from "node:crypto";
import { access } from "node:fs/promises";
import { defined } from "../../base/defined.ts";
import { errnoOf, HeadpondError } from "../../base/errors.ts";
import type { WorkerId } from "../../base/ids.ts";
import { isModelWeights } from "../../base/models/model-files.ts";
import { versionLabel } from "../../base/models/model-label.ts";
import { selectFiles } from "../../base/models/selection.ts";
import type { FileSelection } from "../../base/models/selection-schema.ts";
import { formatBytes } from "../../base/units.ts";
import type { Lease, LoadJob, ModelDirectory, ResolvedModel } from "../../client/connect.ts";
import type { AskedStart } from "../../rpc/worker-service.ts";
import type { Context } from "../core/context.ts";
import { holderHere, waitOptions } from "../core/model-directory.ts";
import { sizeOf } from "./copied-repository.ts";
import { type HandedLoad, handOver } from "./early-start.ts";
import type { HandedLease } from "./handover.ts";

type LeasedModel = ModelDirectory & { readonly lease: HandedLease };

type Wanted = {
  readonly worker: WorkerId;
  readonly holder: string;
  readonly startedMs: number;
  readonly start: AskedStart;
  readonly selection: FileSelection | undefined;
  /** The engine can start during the load. */
  readonly isEarly: boolean;
};

const namedFilesMax = 4;
/** A slow store must not hold up a cached model for the sake of a note. */
const listingTimeoutMs = 3000;
const releaseTimeoutMs = 1000;

/** Returns the load in place of a lease if the engine starts early. */
export async function loadAndLease(
  context: Context,
  model: ResolvedModel,
  { isEarly, ...wanted }: Wanted,
): Promise<LeasedModel | HandedLoad> {
  // The load's own errors say more.
  if (wanted.selection !== undefined) await noteSkipped(context, model, wanted.selection).catch(() => {});
  const key = randomUUID();
  const holder = holderHere(wanted.holder);
  using scope = new DisposableStack();
  const handed = Promise.withResolvers<HandedLoad>();
  const acquiring = context.client().acquireModel(model, {
    ...waitOptions(context),
    ...wanted,
    holder,
    key,
    follow: async (job, hasFallback) => {
      noteLoad(context, job);
      // An engine that has started could not take the fallback.
      const load = isEarly && !hasFallback ? await handOver(context, job, model, wanted) : undefined;
      if (load !== undefined) {
        handed.resolve(load);
        // The helper takes over from here.
        return new Promise<never>(() => {});
      }
      // The wait for the directory, which follows the load, outlasts outages too.
      scope.use(context.retryingOutages());
      return (await import("../models/load.ts")).follow(context, job.started);
    },
    onNote: (message) => context.output.note(`headpond: ${message}`),
  });
  const acquired = await Promise.race([acquiring, handed.promise]).catch(async (error: unknown) => {
    // The worker may have granted the request that was cancelled.
    if (context.signal.aborted)
      await context
        .client()
        .leases.release({ worker: wanted.worker, key }, { timeoutMs: releaseTimeoutMs })
        .catch(() => {});
    throw error;
  });
  if ("job" in acquired) return acquired;
  const { worker, path, commit, directory, lease } = acquired;
  return { worker, path, commit, directory, lease: await handedOver(lease, key) };
}

/** Releases the lease and throws if this process cannot read its directory. */
export async function handedOver(lease: Lease, key: string): Promise<HandedLease> {
  await requireVisible(lease).catch(async (error: unknown) => {
    await lease.release().catch(() => {});
    throw error;
  });
  const { worker, path, directory, holder, address } = lease;
  return { worker, path, directory, holder, key, ...defined({ address }) };
}

function noteLoad(context: Context, { plan }: LoadJob): void {
  const missingBytes = plan.bytes - plan.cachedBytes;
  if (missingBytes > 0)
    context.output.note(`headpond: loading ${formatBytes(missingBytes)} of ${versionLabel(plan.path)}`);
}

/** Names the skipped weights on every start, because an engine that needs one only reports a missing file. */
async function noteSkipped(context: Context, { path, name }: ResolvedModel, selection: FileSelection): Promise<void> {
  const { files } = await context
    .client()
    .revision(path, "main", { signal: context.signal, timeoutMs: listingTimeoutMs });
  const selected = new Set(
    selectFiles(
      files.map((each) => each.path),
      selection,
    ),
  );
  const skipped = files.filter((each) => isModelWeights(each.path) && !selected.has(each.path));
  if (skipped.length === 0) return;
  const names = skipped
    .slice(0, namedFilesMax)
    .map((each) => each.path)
    .join(", ");
  const more = skipped.length > namedFilesMax ? ` and ${skipped.length - namedFilesMax} more` : "";
  const what = `${formatBytes(sizeOf(skipped))} of ${name ?? path} that are not selected (${names}${more})`;
  context.output.note(`headpond: skipping ${what}: --include or --weights all adds them`);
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
