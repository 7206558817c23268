/**
 * The helper's side of an early start (early-start.ts). It holds the engine's Hub clients at their locks, gives them
 * copies of the small files, and then the leased directory. If the load fails, it ends the engine with that cause.
 *
 * vLLM reads the headers of the weights by range, without a lock, and if that fails it guesses what they say, such as the
 * data type. So the engine gets its configuration only when the mirror has those headers in memory.
 *
 * Python does not exit while its threads wait for a lock. So the helper stays in the engine's process group until the
 * load has ended, and gives up when it is interrupted.
 */

import { randomUUID } from "node:crypto";
import { rm } from "node:fs/promises";
import { dirname, join } from "node:path";
import { HeadpondError, toHeadpondError } from "../../base/errors.ts";
import { forEachConcurrently } from "../../base/for-each-concurrently.ts";
import type { JobStatus } from "../../base/jobs.ts";
import { formatBytes, formatDuration } from "../../base/units.ts";
import { requireLoaded } from "../../client/models/acquire.ts";
import { refuseRolledBack } from "../../client/models/rolled-back.ts";
import { within } from "../../client/within.ts";
import { requireLinux } from "../../io/fuse/linux.ts";
import { Context } from "../core/context.ts";
import { holderHere, waitOptions } from "../core/model-directory.ts";
import { follow } from "../models/load.ts";
import { copyRepository } from "./copied-repository.ts";
import type { HandedLoad } from "./early-start.ts";
import { handedOver } from "./leased-model.ts";
import { LoadingLocks, stageOf } from "./loading-links.ts";
import type { MirrorPlan, RunMirror } from "./run-mirror.ts";

type Parts = {
  readonly load: HandedLoad;
  readonly plan: MirrorPlan;
  /** Undefined if it could not start. */
  readonly startMirror: () => Promise<RunMirror | undefined>;
  readonly killEngine: () => void;
  /** Fires when the engine has exited. */
  readonly exited: AbortSignal;
  /** Fires on the helper's SIGINT or SIGTERM. */
  readonly interrupted: AbortSignal;
};

/** What a Hub client requests first. It asks again if the header is longer, up to its limit. */
const headBytes = 100_001;
const headerBytesMax = 8 + 25_000_000;
const headsAtOnce = 32;
const progressMs = 10_000;
/** An engine that meets the failure exits by itself, and cleans up. One that is still importing, or stays up, is killed. */
const failureGraceMs = 20_000;
const releaseTimeoutMs = 10_000;

/** Resolves when the engine has exited, and the lease is released. Never rejects. */
export async function provideArriving(base: Context, parts: Parts) {
  const { load, plan, startMirror, killEngine, exited, interrupted } = parts;
  const context = new Context(base.flags, exited);
  const copies = join(dirname(plan.cache.path), "copies");
  const key = randomUUID();
  let mirror: RunMirror | undefined;
  let copying: Promise<void> | undefined;
  let isOver = false;
  try {
    using locks = new LoadingLocks(plan.cache.path);
    const linux = await requireLinux();
    for (const model of plan.named) locks.take(linux, model);
    mirror = await startMirror();
    const files = load.listing.files.filter((each) => stageOf(each) === "small");
    // If this fails, the small files come with the weights.
    const early = [
      copyRepository(context, { ...load.listing, files }, copies),
      readHeads(context, load, mirror),
    ] as const;
    copying = Promise.allSettled(early)
      .then(async () => {
        const [directory] = await Promise.all(early);
        if (!isOver) locks.provide("small", directory);
      })
      .catch(() => {});
    const leasing = leaseLoaded(context, parts, key);
    const directory = await within(leasing, context.clock, { signal: interrupted }, "the load")
      .catch((error: unknown) => {
        // Before the locks are released, or the clients would download the files themselves.
        mirror?.refuse(`headpond: ${toHeadpondError(error).message}`);
        throw error;
      })
      .finally(() => {
        isOver = true;
        linux.startSession();
      });
    mirror?.provide(directory);
    locks.provide("small", directory);
    locks.provide("weights", directory);
    context.output.note(`headpond: ${load.model.name} is loaded`);
  } catch (error) {
    if (!exited.aborted) {
      const { code, message } = toHeadpondError(error);
      context.output.error(new HeadpondError(code, `the engine gets no weights: ${message}`));
      await context.clock.sleep(failureGraceMs, exited).then(killEngine, () => {});
    }
  }
  if (!exited.aborted) await new Promise((resolve) => exited.addEventListener("abort", resolve));
  await copying;
  await Promise.allSettled([
    rm(copies, { recursive: true, force: true }),
    context.client().leases.release({ worker: plan.worker, key }, { timeoutMs: releaseTimeoutMs }),
    mirror?.close(),
  ]);
  await context.close().catch(() => {});
}

async function readHeads(context: Context, { listing }: HandedLoad, mirror: RunMirror | undefined): Promise<void> {
  const weights = listing.files.filter(({ path }) => path.endsWith(".safetensors"));
  await forEachConcurrently(weights, headsAtOnce, async ({ path, file }) => {
    await using opened = context.client().openVersion(file);
    const read = async (bytes: number): Promise<Buffer> =>
      Buffer.from(await opened.read({ position: 0, length: Math.min(bytes, file.sizeBytes), signal: context.signal }));
    const head = await read(headBytes);
    const headerEnd = head.length < headBytes ? 0 : 8 + Number(head.readBigUInt64LE());
    mirror?.heads.set(path, headerEnd > headBytes && headerEnd <= headerBytesMax ? await read(headerEnd) : head);
  });
}

/** Returns the directory. The context's client renews the lease. */
async function leaseLoaded(context: Context, { load, plan: { worker, holder }, interrupted }: Parts, key: string) {
  const { job, model, alias, listing, selection, start } = load;
  const { clock, output } = context;
  let shownMs = clock.monotonicMs();
  // A progress bar would garble the engine's log.
  const show = ({ bytesDone, bytesTotal, etaSeconds }: JobStatus): void => {
    if (interrupted.aborted || clock.monotonicMs() - shownMs < progressMs) return;
    shownMs = clock.monotonicMs();
    const eta = etaSeconds === undefined ? "" : `, ETA ${formatDuration(etaSeconds * 1000)}`;
    output.note(`headpond: loading ${model.name}: ${formatBytes(bytesDone)} of ${formatBytes(bytesTotal)}${eta}`);
  };
  using _retrying = context.retryingOutages();
  requireLoaded(listing.path, await follow(context, job, show));
  const version = { path: listing.path, version: listing.commit };
  await refuseRolledBack(context.client(), alias, version, { signal: context.signal });
  const acquired = await context.client().acquireModel(model, {
    ...waitOptions(context),
    ...{ worker, key, selection, start, holder: holderHere(holder) },
    follow: ({ started }) => follow(context, started, show),
    onNote: (message) => output.note(`headpond: ${message}`),
    onLost: ({ message }) => output.note(`headpond: ${listing.path} may now be evicted: ${message}`),
  });
  if (acquired.commit !== model.commit)
    throw new HeadpondError("version-mismatch", `${listing.path} has changed during the load: start the engine again`);
  return (await handedOver(acquired.lease, key)).directory;
}
