/** `load --path`: finds this machine's worker, and the directory in which it exposes a model as ordinary files. */

import { randomUUID } from "node:crypto";
import { lookup } from "node:dns/promises";
import { hostname, networkInterfaces } from "node:os";
import { parseAddress } from "../../base/address.ts";
import type { ModelStatus, WorkerStatus } from "../../base/cluster.ts";
import { HeadpondError, isHeadpondError } from "../../base/errors.ts";
import type { WorkerId } from "../../base/ids.ts";
import { mayHaveAlias } from "../../base/models/aliases.ts";
import type { FileSelection } from "../../base/models/selection-schema.ts";
import { isVerifyingProblem } from "../../base/models/verifying.ts";
import type { Path } from "../../base/path.ts";
import type { AcquireLeaseOptions, Lease } from "../../client/leases.ts";
import type { Context } from "./context.ts";

/** A fully cached model normally appears in under a second, but a busy machine needs longer. */
const waitMsMax = 30_000;
const pollMs = 100;
/** Intervals at which the progress of a verification is requested and printed. */
const progressPollMs = 2000;
const progressNoteMs = 10_000;

export type ModelDirectory = {
  readonly worker: WorkerId;
  readonly path: Path;
  readonly commit: string;
  readonly directory: string;
};

/** Returns this machine's worker. Throws `unavailable` if there is none. */
export async function workerHere(context: Context, among?: readonly WorkerId[]): Promise<WorkerId> {
  const { workers, awaitsWorkers } = await context.client().cluster({ signal: context.signal });
  const found = await workerOfMachine(
    context,
    workers.filter(({ id }) => among?.includes(id) !== false),
  );
  if (found !== undefined) {
    requireShown(found);
    return found.id;
  }
  if (awaitsWorkers === true) {
    await context.clock.sleep(pollMs, context.signal);
    return workerHere(context, among);
  }
  throw new HeadpondError(
    "unavailable",
    "no worker of the cluster runs on this machine: name the one whose path is wanted, e.g. --to worker=w1",
  );
}

/** Returns the worker that runs on this machine, preferring the one in the configuration. */
export async function workerOfMachine(
  context: Context,
  workers: readonly WorkerStatus[],
): Promise<WorkerStatus | undefined> {
  const { config } = context.loadConfig();
  const here: WorkerStatus[] = [];
  for (const worker of workers) {
    if (worker.state !== "lost" && (await isHere(worker))) here.push(worker);
  }
  const configured = here.find(({ id, place }) => id === config["worker.id"] || place === config["worker.place"]);
  return configured ?? here[0];
}

/** Picks the model that `path` names from those at or below it. Throws `invalid` if the path is ambiguous. */
export function theModel(models: readonly ModelStatus[], path: Path): ModelStatus | undefined {
  const [first, ...others] = models;
  // An alias resolves to exactly one model, at another path.
  const named = models.find((candidate) => candidate.path === path) ?? (mayHaveAlias(path) ? first : undefined);
  if (named !== undefined || others.length === 0) return named;
  throw new HeadpondError(
    "invalid",
    `${path} holds ${models.length} models: name one of them, e.g. ${first?.path}, or an alias (headpond alias set)`,
  );
}

/** The directory in which the worker already exports the selected files, if any. Throws `invalid` for an ambiguous path. */
export async function exportedDirectory(
  context: Context,
  path: Path,
  worker: WorkerId | undefined,
  selection?: FileSelection,
): Promise<ModelDirectory | undefined> {
  const model = await findModel(context, path, selection).catch((error: unknown) => {
    // The selected weights may not have been listed yet.
    if (!isHeadpondError(error, "not-found")) throw error;
  });
  const place = model?.places.find((each) => each.worker === worker && each.state === "READY");
  if (model === undefined || place?.directory === undefined) return undefined;
  return { worker: place.worker, path: model.path, commit: model.version, directory: place.directory };
}

/** Waits until the worker exports the selected files. Throws `not-found` if they are not a model, or `unavailable`. */
export async function waitForDirectory(
  context: Context,
  path: Path,
  worker: WorkerId,
  selection?: FileSelection,
): Promise<ModelDirectory> {
  const { clock, signal } = context;
  const client = context.client();
  const { workers: known } = await client.cluster({ signal });
  requireShown(known.find(({ id }) => id === worker));
  const wait = new VerificationWait(context);
  let why: string | undefined;
  let askedMs = clock.monotonicMs();
  for (;;) {
    const model = await findModel(context, path, selection);
    if (model === undefined) {
      throw new HeadpondError("not-found", `${path} is not a model: headpond models ls lists the models`);
    }
    const directory = model.places.find((place) => place.worker === worker)?.directory;
    if (directory !== undefined) return { worker, path, commit: model.version, directory };
    if (wait.isOver || clock.monotonicMs() - askedMs >= progressPollMs) {
      askedMs = clock.monotonicMs();
      const { workers } = await client.cluster({ signal });
      why = workers.find(({ id }) => id === worker)?.problems.find((problem) => problem.startsWith(`${model.path}:`));
      if (why !== undefined && isVerifyingProblem(why)) wait.noteProgress(why);
      if (wait.isOver) break;
    }
    await clock.sleep(pollMs, signal);
  }
  throw new HeadpondError(
    "unavailable",
    why ??
      `worker ${worker} does not show ${path} as files: only repositories below gateways.hubRoot and those of hf:// are`,
  );
}

/**
 * Leases the directory, with this machine's name added to `holder`. Throws `not-found` if the model was just evicted.
 * Returns undefined, after a warning, if the worker or the masters predate leases.
 */
export async function leaseDirectory(
  context: Context,
  { worker, path, directory }: ModelDirectory,
  options: Pick<AcquireLeaseOptions, "kind" | "durationMs" | "holder" | "key" | "onLost">,
): Promise<Lease | undefined> {
  const { signal, timeoutMs } = context;
  const holder = `${options.holder} on ${hostname()}`;
  const request = { key: randomUUID(), ...options, worker, path, directory, holder, signal, timeoutMs };
  for (const wait = new VerificationWait(context); ; ) {
    try {
      return await context.client().leases.acquire(request);
    } catch (error) {
      if (isHeadpondError(error, "unsupported")) break;
      if (!isHeadpondError(error, "unavailable") || !isVerifyingProblem(error.message)) throw error;
      wait.noteProgress(error.message);
      if (wait.isOver) throw error;
    }
    await context.clock.sleep(pollMs, signal);
  }
  context.output.note(
    `${path} is not protected from eviction: leases need release 0.3.0 on the masters and on ${worker}`,
  );
  return undefined;
}

/** The deadline of a wait for a worker: `--timeout` if it is given, else `waitMsMax` after the last progress. */
class VerificationWait {
  readonly #context: Context;
  #untilMs: number;
  #progress: string | undefined;
  #notedMs = Number.NEGATIVE_INFINITY;

  constructor(context: Context) {
    const { clock, flags, timeoutMs } = context;
    this.#context = context;
    this.#untilMs = clock.monotonicMs() + (flags.timeout === undefined ? waitMsMax : timeoutMs);
  }

  get isOver(): boolean {
    return this.#context.clock.monotonicMs() >= this.#untilMs;
  }

  noteProgress(progress: string): void {
    const { clock, flags, output } = this.#context;
    if (progress === this.#progress) return;
    const nowMs = clock.monotonicMs();
    this.#progress = progress;
    if (flags.timeout === undefined) this.#untilMs = nowMs + waitMsMax;
    if (nowMs - this.#notedMs < progressNoteMs) return;
    this.#notedMs = nowMs;
    output.note(progress);
  }
}

async function findModel(context: Context, path: Path, selection?: FileSelection): Promise<ModelStatus | undefined> {
  const { signal } = context;
  return theModel(await context.client().models({ path, signal, ...(selection && { selection }) }), path);
}

function requireShown(worker: WorkerStatus | undefined): void {
  if (worker === undefined || worker.showsModels === true) return;
  throw new HeadpondError(
    "unsupported",
    `worker ${worker.id} does not show models as files: set worker.files: ready there, and start it again`,
  );
}

async function isHere({ data, place }: WorkerStatus): Promise<boolean> {
  const own = Object.values(networkInterfaces()).flatMap((addresses) =>
    (addresses ?? []).map(({ address }) => address),
  );
  const { host } = parseAddress(data);
  if (own.includes(host) || host === hostname() || place.endsWith(`/${hostname()}`)) return true;
  const resolved = await lookup(host, { all: true }).catch(() => []);
  return resolved.some(({ address }) => own.includes(address));
}
