/**
 * Decides for each model of a start whether the masters provide it, or this machine's worker alone. The worker is asked
 * only after no leader has answered for some seconds, and it refuses while it has one, so a slow cluster is waited for.
 */

import { randomUUID } from "node:crypto";
import { existsSync } from "node:fs";
import { mkdir, readFile, rename, rm, writeFile } from "node:fs/promises";
import { dirname, join } from "node:path";
import { formatAddress, isWildcardHost } from "../../base/address.ts";
import { HeadpondError, isOutage, toHeadpondError } from "../../base/errors.ts";
import type { WorkerId } from "../../base/ids.ts";
import { exportProblemOf } from "../../base/models/export-problems.ts";
import { untilAborted } from "../../base/until-aborted.ts";
import { digestHex } from "../../io/hash/hash.ts";
import { timeoutSignal } from "../../io/timeout-signal.ts";
import type { AskedStart } from "../../rpc/worker-service.ts";
import { enginesDirectory } from "../artifacts/compile-caches.ts";
import type { Context } from "../core/context.ts";
import { holderHere } from "../core/model-directory.ts";
import { type EngineModel, modelOfNode, type Source, type Start } from "./engine-models.ts";
import { findWorker, noMaster } from "./find-worker.ts";
import { handedOver } from "./leased-model.ts";

/** Longer than a failover. */
const leaderWaitMs = 3000;
const retryMs = 500;

export class ModelProvider {
  readonly #base: Omit<Start, "worker">;
  /** Rejects when the masters have been silent for the command's timeout. */
  readonly #leader: Promise<void>;
  #worker: Promise<WorkerId>;
  #hasLeasedAlone = false;

  constructor(base: Omit<Start, "worker">, worker?: WorkerId) {
    this.#base = base;
    this.#worker = worker === undefined ? findWorker(base.context) : Promise.resolve(worker);
    this.#leader = leaderAnswers(base.context);
    // Neither is awaited in an outage.
    void Promise.allSettled([this.#worker, this.#leader]);
  }

  get worker(): Promise<WorkerId> {
    return this.#worker;
  }

  async hasLeader(): Promise<boolean> {
    return (await waitFor(this.#base.context, this.#leader, this.#firstWaitMs)) === "answered";
  }

  /** Waits for the masters if the worker refuses, unless the engine can do without the model. */
  async provide(source: Source, { isOptional = false } = {}): Promise<EngineModel> {
    const { context } = this.#base;
    const key = randomUUID();
    let refusal: HeadpondError | undefined;
    for (let waitMs = this.#firstWaitMs; ; waitMs = retryMs) {
      const outcome = await waitFor(context, this.#leader, waitMs);
      if (outcome === "answered") return this.#fromMasters(source);
      context.signal.throwIfAborted();
      const result = await this.#fromWorker(source, key).catch(toHeadpondError);
      if (!(result instanceof HeadpondError)) return result;
      const isProgress = exportProblemOf(result)?.code === "verifying" && result.message !== refusal?.message;
      const isFinal: boolean = !isOutage(result);
      if (isOptional && isFinal) throw result;
      if (outcome !== "silent" && !isProgress) throw noMaster(outcome, result);
      if (isFinal && result.message !== refusal?.message)
        context.output.note(`headpond: waiting for the masters, because ${result.message}`);
      refusal = result;
    }
  }

  get #firstWaitMs(): number {
    return this.#hasLeasedAlone ? 0 : leaderWaitMs;
  }

  async #fromMasters({ asked, provide }: Source): Promise<EngineModel> {
    const { context, leases } = this.#base;
    const worker = await this.#worker;
    const model = await provide({ ...this.#base, worker });
    const isCopy = model.load === undefined && !leases.some(({ directory }) => directory === model.directory);
    await this.#remember(asked, isCopy ? model : undefined);
    const listed = async () =>
      (await context.client().cluster({ signal: context.signal })).workers.find(({ id }) => id === worker);
    const address = leases[0]?.address ?? (await listed())?.data;
    await this.#remember("worker", address === configuredAddress(context) ? undefined : address);
    return model;
  }

  async #fromWorker(source: Source, key: string): Promise<EngineModel> {
    const { context, holder, leases } = this.#base;
    // The user has these files already, and the worker has admitted the engine's model.
    const copy = this.#hasLeasedAlone ? await this.#recall<EngineModel>(source.asked) : undefined;
    if (copy?.directory !== undefined && existsSync(copy.directory)) return copy;
    const address = (await this.#recall<string>("worker")) ?? configuredAddress(context);
    if (address === undefined) throw new HeadpondError("unavailable", "no worker of these masters is configured here");
    const terms = { address, key, holder: holderHere(holder), start: source.asked, signal: context.signal };
    const lease = await context.client().leases.acquireWithoutMasters(terms);
    leases.push({ ...(await handedOver(lease, key)), isWithoutMasters: true });
    this.#hasLeasedAlone = true;
    this.#worker = Promise.resolve(lease.worker);
    const what = `${source.asked.model} starts as this machine last knew it, at commit ${lease.commit}`;
    context.output.note(`headpond: no master leads, so ${what}`);
    return modelOfNode(source, lease);
  }

  /** Only hints are kept in the user's directory: the worker decides what may be leased. */
  #fileOf(subject: AskedStart | "worker"): string {
    const { context, flags } = this.#base;
    const name = digestHex("sha256", JSON.stringify([context.masters().toSorted(), subject])).slice(0, 32);
    return join(enginesDirectory(flags), "last-starts", `${name}.json`);
  }

  async #recall<T>(subject: AskedStart | "worker"): Promise<T | undefined> {
    const parse = async () => JSON.parse(await readFile(this.#fileOf(subject), "utf8")) as T;
    return parse().catch(() => undefined);
  }

  /** A full or read-only disk must not fail a start. */
  async #remember(subject: AskedStart | "worker", value: EngineModel | string | undefined): Promise<void> {
    const text = JSON.stringify(value);
    if (text === JSON.stringify(await this.#recall(subject))) return;
    const file = this.#fileOf(subject);
    const staged = `${file}.${randomUUID()}`;
    try {
      if (value === undefined) return await rm(file);
      await mkdir(dirname(file), { recursive: true });
      await writeFile(staged, text);
      await rename(staged, file);
    } catch {
      await Promise.allSettled([rm(staged), rm(file)]);
    }
  }
}

/** For a start that needs the masters: says so if they are silent. Never rejects. */
export async function noteIfLeaderless(context: Context, note: string): Promise<void> {
  const outcome = await waitFor(context, leaderAnswers(context), leaderWaitMs);
  if (outcome !== "answered" && !context.signal.aborted) context.output.note(note);
}

/** A refusal is an answer too. The start's own requests report it. */
async function leaderAnswers(context: Context): Promise<void> {
  try {
    await context.client().stat("/", { signal: context.signal });
  } catch (error) {
    if (isOutage(error)) throw error;
  }
}

async function waitFor({ clock }: Context, leader: Promise<void>, waitMs: number) {
  using timeout = timeoutSignal(clock, waitMs);
  return await untilAborted(leader, timeout.signal).then(
    () => "answered" as const,
    (error: unknown) => (error === timeout.signal.reason ? ("silent" as const) : toHeadpondError(error)),
  );
}

/** The data port in this machine's configuration, unless that is the configuration of another cluster. */
function configuredAddress(context: Context): string | undefined {
  const { config } = context.loadConfig();
  if (!config["worker.masters"].some((master) => context.masters().includes(master))) return undefined;
  const { host, port } = config["worker.data"];
  return formatAddress({ host: config["worker.advertise"] ?? (isWildcardHost(host) ? "127.0.0.1" : host), port });
}
