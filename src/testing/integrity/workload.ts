/** The operations of the integrity checker's clients: reads, writes, replacements in the origin, loads and frees. */

import assert from "node:assert/strict";
import { basename, dirname, relative } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { isHeadpondError } from "../../base/errors.ts";
import type { Random } from "../../base/random.ts";
import { KiB, MiB } from "../../base/units.ts";
import { signHead } from "../signed-s3-requests.ts";
import { type CheckedFile, catalog, hubRepository, pickFile, pickSize } from "./catalog.ts";
import { type ByteRange, contentOf, observe, rangeBytesMin } from "./contents.ts";
import type { Change, Damage } from "./oracle.ts";
import type { Surface } from "./read-surfaces.ts";
import type { RunLog } from "./run-log.ts";
import type { Stage, StageWorker } from "./stage.ts";

const blockBytes = 4 * MiB;
const readsAfterDamage = 3;
const pauseAfterFailureMs = 250;

export class Workload {
  readonly #stage: Stage;
  readonly #log: RunLog;
  /** The files in use, a part of the catalog. */
  readonly files: readonly CheckedFile[];

  constructor(stage: Stage, log: RunLog, files: readonly CheckedFile[]) {
    this.#stage = stage;
    this.#log = log;
    this.files = files;
  }

  /** Gives each file its first version. A file that Headpond writes starts as deleted. */
  async populate(random: Random): Promise<void> {
    for (const file of this.files) {
      const isStored = file.writtenBy === "origin";
      this.#log.endChange(
        isStored ? this.#put(random, file) : this.#log.beginChange(file.id, undefined, "nobody"),
        "done",
      );
    }
    for await (const _ of this.#stage.workers[0]?.client.sync(`/models/${hubRepository}`) ?? []);
  }

  /** Reads a random file on a surface. */
  async readAny(random: Random, surface: Surface, worker: StageWorker, signal: AbortSignal): Promise<void> {
    const file = pickFile(random, this.files.filter(surface.serves ?? (() => true)));
    await this.read(surface, worker, file, surface.isRanged ? this.#pickRange(random, file) : undefined, signal);
  }

  /** Reads a file that was just damaged on some surfaces, before it is evicted or replaced. */
  async readDamaged(random: Random, damage: Damage, among: readonly Surface[], signal: AbortSignal): Promise<void> {
    const { workers } = this.#stage;
    const file = catalog[damage.file] ?? assert.fail();
    for (let i = 0; i < readsAfterDamage; i++) {
      const worker = workers[damage.worker ?? -1] ?? random.pick(workers);
      const usable = among.filter((surface) => this.canRead(surface, worker, file));
      if (usable.length === 0) continue;
      const surface = random.pick(usable);
      await this.read(surface, worker, file, surface.isRanged ? this.#pickRange(random, file) : undefined, signal);
    }
  }

  canRead({ serves, access }: Surface, worker: StageWorker, file: CheckedFile): boolean {
    return serves?.(file) !== false && (access !== "mounted" || worker === this.#stage.workers.at(-1));
  }

  /** Returns whether the read succeeded. The log judges its result. */
  async read(
    surface: Surface,
    worker: StageWorker,
    file: CheckedFile,
    range: ByteRange | undefined,
    signal: AbortSignal,
  ): Promise<boolean> {
    const log = this.#log;
    const beganMs = log.now();
    let leasedMs: number | undefined;
    const onLease = (): void => void (leasedMs = log.now());
    const bytes = await surface
      .read({ stage: this.#stage, worker, file, range, signal, onLease })
      .catch((error: unknown) => {
        log.count("failed: reads");
        log.note(`read by ${surface.name} on ${worker.id} of ${file.path} failed: ${brief(error)}`, file.id);
      });
    if (bytes === undefined) return sleep(pauseAfterFailureMs, false);
    const endedMs = log.now();
    const result = bytes === "absent" ? bytes : observe(bytes, range?.start ?? 0);
    const { name, access = "served" } = surface;
    log.addRead({
      beganMs,
      endedMs,
      file: file.id,
      surface: name,
      worker: worker.index,
      range,
      access,
      leasedMs,
      result,
    });
    return true;
  }

  /** Writes or deletes a random file of one write path, through the SDK or a gateway. */
  async write(random: Random, path: "staged" | "direct", signal: AbortSignal): Promise<void> {
    const file = random.pick(this.files.filter(({ writtenBy }) => writtenBy === path));
    const worker = random.pick(this.#stage.workers);
    const isDelete = random.chance(0.1);
    const through = random.pick(isDelete ? (["SDK", "s3"] as const) : (["SDK", "s3", "files"] as const));
    const sizeBytes = isDelete ? undefined : pickSize(random, file);
    const change = this.#log.beginChange(file.id, sizeBytes, `${through} on ${worker.id}`);
    const body = sizeBytes === undefined ? undefined : contentOf(change, { start: 0, end: sizeBytes });
    const sent =
      through === "SDK"
        ? changeWithSdk(worker, file, body, signal)
        : changeWithHttp(worker, through, file, body, signal);
    const { outcome, error } = await sent;
    if (error !== undefined) this.#log.note(`version ${change.version} of ${file.path}: ${brief(error)}`, file.id);
    this.#log.endChange(change, outcome);
    this.#log.count(outcome === "done" ? `write: ${path}` : `failed: ${path} writes`);
  }

  /**
   * Replaces an object in its bucket, or by a commit on the Hub. The old version may be served until a sync has succeeded, and readers get some
   * time to meet the new one before that.
   */
  async replace(random: Random, signal: AbortSignal): Promise<void> {
    const file = pickFile(
      random,
      this.files.filter(({ writtenBy }) => writtenBy === "origin"),
    );
    const { client } = random.pick(this.#stage.workers);
    const change = this.#put(random, file);
    await sleep(random.between(0, 400));
    try {
      for await (const _ of client.sync(file.path, { signal }));
      this.#log.endChange(change, "done");
      this.#log.count("fault: replaced object");
    } catch (error) {
      this.#log.note(`the sync of ${file.path} failed: ${brief(error)}`, file.id);
    }
  }

  /** Loads a random model onto some workers, or frees it. */
  async loadOrFree(random: Random, signal: AbortSignal): Promise<void> {
    const { client, id } = random.pick(this.#stage.workers);
    const path = random.pick(this.files.flatMap(({ model }) => model ?? []));
    const to = random.pick(["all", `worker=${id}`]);
    try {
      if (random.chance(0.25)) return void (await client.free(path, { signal }));
      const { state } = await (await client.load(path, { to, signal })).done({ signal });
      this.#log.count(state === "succeeded" ? "loads" : "failed: loads");
    } catch {
      this.#log.count("failed: loads");
    }
  }

  #put(random: Random, file: CheckedFile): Change {
    const end = pickSize(random, file);
    const change = this.#log.beginChange(file.id, end, "the origin");
    const content = contentOf(change, { start: 0, end });
    const name = relative("/models", file.path);
    if (dirname(name) === hubRepository) this.#stage.hub.addCommit(hubRepository, { [basename(name)]: content });
    else this.#stage.origin.put(name, content);
    return change;
  }

  /** Begins within every version of the file, and may end beyond it. Prefers damaged bytes and block boundaries. */
  #pickRange(random: Random, file: CheckedFile): ByteRange {
    const damaged = this.#log.damages.findLast((damage) => catalog[damage.file] === file)?.range.start;
    const anywhere = random.between(0, file.bytesMin);
    const around = random.pick([anywhere, damaged ?? anywhere, blockBytes]);
    const lengthBytes = random.between(rangeBytesMin, random.pick([200, 64 * KiB, 2 * MiB]));
    const start = Math.max(0, Math.min(around - random.between(0, lengthBytes - 1), file.bytesMin - rangeBytesMin));
    return { start, end: start + lengthBytes };
  }
}

type Sent = { readonly outcome: Change["outcome"]; readonly error?: unknown };

async function changeWithSdk(
  { client }: StageWorker,
  { path }: CheckedFile,
  body: Buffer | undefined,
  signal: AbortSignal,
): Promise<Sent> {
  try {
    await (body === undefined ? client.remove(path, { signal }) : client.write(path, body, { signal }));
    return { outcome: "done" };
  } catch (error) {
    return { outcome: isHeadpondError(error) && error.outcome === "none" ? "refused" : "unknown", error };
  }
}

async function changeWithHttp(
  worker: StageWorker,
  gateway: "s3" | "files",
  { path }: CheckedFile,
  body: Buffer | undefined,
  signal: AbortSignal,
): Promise<Sent> {
  const endpoint = worker.role().ready.endpoints[gateway] ?? "";
  const method = body === undefined ? "DELETE" : "PUT";
  const headers = gateway === "s3" ? signHead(method, endpoint, path, { payload: "UNSIGNED-PAYLOAD" }).headers : {};
  try {
    const response = await fetch(`${endpoint}${path}`, { method, headers, body: body ?? null, signal });
    const text = await response.text();
    if (response.ok) return { outcome: "done" };
    // The S3 gateway responds with 500 when an outcome is unknown. The files gateway sends the error's document.
    const isRefused = gateway === "s3" ? response.status !== 500 : /"outcome":\s*"none"/.test(text);
    return { outcome: isRefused ? "refused" : "unknown", error: `${response.status} ${text}` };
  } catch (error) {
    const isUnsent = (error as { cause?: { code?: unknown } }).cause?.code === "ECONNREFUSED";
    return { outcome: isUnsent ? "refused" : "unknown", error };
  }
}

function brief(error: unknown): string {
  const cause = error instanceof Error && error.cause instanceof Error ? ` (${error.cause.message})` : "";
  const text = (error as { stderr?: Buffer }).stderr?.toString() || `${String(error)}${cause}`;
  return text.replaceAll(/\s+/g, " ").slice(0, 320);
}
