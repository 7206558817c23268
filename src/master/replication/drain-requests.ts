/**
 * Journals drain requests as job documents of kind `drain`, so that a new leader continues them. A drain lasts until it
 * is cancelled: a drained worker that restarts still gets no new data.
 */

import type { Static } from "typebox";
import { Compile } from "typebox/schema";
import type { JobId, WorkerId } from "../../base/ids.ts";
import { parseJson } from "../../base/lenient.ts";
import { TimeMs, Type, WorkerIdSchema } from "../../base/schema.ts";
import { type StoredJob } from "../state/job-document.ts";
import type { Proposer } from "../state/proposer.ts";

const DrainDocument = Type.Object({
  format: Type.Literal(1),
  kind: Type.Literal("drain"),
  worker: WorkerIdSchema,
  startedMs: TimeMs,
});
type DrainDocument = Static<typeof DrainDocument>;
const check = Compile(DrainDocument);

/** Undefined for other kinds of job. */
export function readDrain(text: string): DrainDocument | undefined {
  const value = parseJson(text);
  return check.Check(value) ? value : undefined;
}

export class DrainRequests {
  readonly #stored: () => Iterable<StoredJob>;
  readonly #proposer: Proposer;
  readonly #byWorker = new Map<WorkerId, { readonly jobId: JobId; readonly startedMs: number }>();

  constructor(dependencies: { readonly stored: () => Iterable<StoredJob>; readonly proposer: Proposer }) {
    this.#stored = dependencies.stored;
    this.#proposer = dependencies.proposer;
  }

  /** Reloads the drains from the state when this master becomes leader. */
  load(): void {
    this.#byWorker.clear();
    for (const { id, document } of this.#stored()) {
      const drain = readDrain(document);
      if (drain !== undefined) this.#byWorker.set(drain.worker, { jobId: id, startedMs: drain.startedMs });
    }
  }

  get workers(): ReadonlySet<WorkerId> {
    return new Set(this.#byWorker.keys());
  }

  startedMs(worker: WorkerId): number | undefined {
    return this.#byWorker.get(worker)?.startedMs;
  }

  /** Durable when it resolves. */
  async add(worker: WorkerId): Promise<void> {
    if (this.#byWorker.has(worker)) return;
    const timeMs = this.#proposer.nowMs();
    const document: DrainDocument = { format: 1, kind: "drain", worker, startedMs: timeMs };
    const { jobId } = await this.#proposer.propose({ kind: "put-job", document: JSON.stringify(document), timeMs });
    this.#byWorker.set(worker, { jobId, startedMs: timeMs });
  }

  async remove(worker: WorkerId): Promise<void> {
    const known = this.#byWorker.get(worker);
    if (known === undefined) return;
    await this.#proposer.propose({ kind: "remove-job", jobId: known.jobId, timeMs: this.#proposer.nowMs() });
    this.#byWorker.delete(worker);
  }
}
