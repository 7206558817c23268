/**
 * The spans of the loads that this leader runs, with a child for each wait that `headpond why` reports. A load's trace
 * is not journaled: a new leader begins another one, with the same `headpond.job.id`.
 */

import { HeadpondError, isErrorCode } from "../../base/errors.ts";
import type { JobId } from "../../base/ids.ts";
import type { JobStatus } from "../../base/jobs.ts";
import type { Wait } from "../../base/status/waits.ts";
import { formatTraceparent } from "../../io/tracing/context.ts";
import { currentSpan, type Span, type SpanWait } from "../../io/tracing/span.ts";
import type { Tracer } from "../../io/tracing/tracer.ts";

type OpenWait = Omit<SpanWait, "endMs">;
type Load = { readonly span: Span; readonly waits: Map<string, OpenWait> };

export class LoadSpans {
  readonly #tracer: Tracer | undefined;
  /** Bounded by the limit on running jobs. */
  readonly #loads = new Map<JobId, Load>();

  constructor(tracer: Tracer | undefined) {
    this.#tracer = tracer;
  }

  /** Begins the load's span below the current request, unless it has one. */
  begin(id: JobId, { path, to }: Pick<JobStatus, "path" | "to">): void {
    if (this.#tracer === undefined || this.#loads.has(id)) return;
    const attributes = { "headpond.job.id": id, "headpond.path": path, "headpond.load.to": to };
    this.#loads.set(id, { span: this.#tracer.start("load", { parent: currentSpan(), attributes }), waits: new Map() });
  }

  of(id: JobId): Span | undefined {
    return this.#loads.get(id)?.span;
  }

  /** The field of the load's orders that puts the workers' spans into its trace. */
  orderField(id: JobId): { readonly traceparent?: string } {
    const span = this.of(id);
    return span === undefined ? {} : { traceparent: formatTraceparent(span.context) };
  }

  /** Takes a sample of the causes of all active loads. */
  observe(sample: readonly Wait[], nowMs: number): void {
    for (const [id, load] of this.#loads) {
      const waits = sample.filter(({ job, cause }) => job === id && cause !== "transferring");
      endWaits(load, nowMs, waits);
      for (const { cause, detail, workerCount, workers, budget } of waits) {
        if (load.waits.has(cause)) continue;
        const attributes = {
          "headpond.wait.detail": detail,
          "headpond.wait.budget": budget,
          "headpond.wait.worker_count": workerCount,
          "headpond.wait.workers": workers?.join(","),
        };
        load.waits.set(cause, { cause, startMs: nowMs, attributes });
      }
    }
  }

  end(job: JobStatus, nowMs: number): void {
    const load = this.#loads.get(job.id);
    if (load === undefined) return;
    this.#loads.delete(job.id);
    endWaits(load, nowMs);
    load.span.set({
      "headpond.load.state": job.state,
      "headpond.load.workers": job.workers.length,
      "headpond.load.bytes": job.bytesDone,
      "headpond.load.origin_bytes": job.originBytes,
    });
    if (job.state === "failed" || job.state === "partial") {
      const code = job.errorCode ?? job.failed[0]?.code;
      load.span.fail(new HeadpondError(isErrorCode(code) ? code : "internal", job.reason ?? job.state));
    }
    load.span.end();
  }

  /** Ends the span of a load that this master no longer runs, or of all its loads. */
  abandon(nowMs: number, only?: JobId): void {
    for (const [id, load] of this.#loads) {
      if (only !== undefined && id !== only) continue;
      this.#loads.delete(id);
      endWaits(load, nowMs);
      load.span.set({ "headpond.load.state": "interrupted" });
      load.span.end();
    }
  }
}

function endWaits({ span, waits }: Load, endMs: number, lasting: readonly Wait[] = []): void {
  for (const [cause, wait] of waits) {
    if (lasting.some((each) => each.cause === cause)) continue;
    waits.delete(cause);
    span.waited({ ...wait, endMs });
  }
}
