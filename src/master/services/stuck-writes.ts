/**
 * Makes `why`, and so `doctor`, show the saves that cannot proceed. A FUSE mount or `publish` retries a write for
 * minutes, and the leader sees each attempt fail: it refuses the write itself, or the client aborts it with a cause.
 */

import { BoundedMap } from "../../base/bounded-map.ts";
import { isErrorCode, toHeadpondError } from "../../base/errors.ts";
import { isWithin, type Path, parentPath, parsePath, rootPath } from "../../base/path.ts";
import { errorCauses, type Wait, waitLimits } from "../../base/status/waits.ts";
import { formatCount, formatDuration } from "../../base/units.ts";
import type { Clock } from "../../io/clock.ts";
import type { MasterMethods } from "../../rpc/master-service.ts";
import type { Handlers } from "../../rpc/server.ts";

type Failure = { readonly code: string; readonly message: string };
type FailingWrite = Failure & { readonly path: Path; readonly sinceMs: number; readonly lastMs: number };

/** Failures over a shorter time are an ordinary failover. */
const stuckAfterMs = 3000;
/** A client that has not failed again for this long has given up, or its upload is running. */
const forgetAfterMs = 45_000;
const writesMax = 1000;

export class StuckWrites {
  readonly #clock: Clock;
  readonly #failing: BoundedMap<Path, FailingWrite>;

  constructor(clock: Clock) {
    this.#clock = clock;
    this.#failing = new BoundedMap({
      entriesMax: writesMax,
      expiry: { afterMs: forgetAfterMs, nowMs: () => clock.monotonicMs() },
    });
  }

  failed(path: Path, { code, message }: Failure): void {
    const lastMs = Math.round(this.#clock.wallMs());
    this.#failing.set(path, { path, code, message, sinceMs: this.#failing.get(path)?.sinceMs ?? lastMs, lastMs });
  }

  succeeded(path: Path): void {
    this.#failing.delete(path);
  }

  /** One for each directory. They have the kind of waiting clients, because released commands reject unknown kinds. */
  waits(within: Path): Wait[] {
    const stuck = Array.from(this.#failing, ([, write]) => write)
      .filter(({ path, sinceMs, lastMs }) => lastMs - sinceMs >= stuckAfterMs && isWithin(path, within))
      .sort((a, b) => a.sinceMs - b.sinceMs);
    return Array.from(Map.groupBy(stuck, ({ path }) => parentPath(path)).values(), (writes): Wait => {
      const { path, code, message, sinceMs, lastMs } = writes[0] as FailingWrite;
      const others = writes.length > 1 ? ` and ${formatCount(writes.length - 1, "other file")}` : "";
      const known = isErrorCode(code) ? errorCauses[code] : undefined;
      return {
        kind: "reader",
        path,
        cause: code === "unavailable" ? "no-workers" : (known ?? "error"),
        message: `saving ${path}${others} has been failing for ${formatDuration(lastMs - sinceMs)}: ${message}`,
        detail: message,
        remedy: "The writer retries until its timeout, and continues when the cause is removed.",
        sinceMs,
        isBlocked: true,
      };
    });
  }
}

export function withStuckWrites(handlers: Handlers<MasterMethods>, writes: StuckWrites): Handlers<MasterMethods> {
  const observed = async <Reply>(path: string, step: () => Reply | Promise<Reply>): Promise<Reply> => {
    try {
      return await step();
    } catch (thrown) {
      const error = toHeadpondError(thrown);
      if (error.code === "no-space" || error.code === "under-store") writes.failed(parsePath(path), error);
      throw thrown;
    }
  };
  return {
    ...handlers,
    beginWrite: (request, context) => observed(request.path, () => handlers.beginWrite(request, context)),
    commitWrite: async (request, context) => {
      const reply = await observed(request.path, () => handlers.commitWrite(request, context));
      writes.succeeded(parsePath(request.path));
      return reply;
    },
    abortWrite: async (request, context) => {
      const reply = await handlers.abortWrite(request, context);
      if (request.failure !== undefined) writes.failed(parsePath(request.path), request.failure);
      return reply;
    },
    why: async (request, context) => {
      const reply = await handlers.why(request, context);
      const { path = rootPath, job, worker, client, limit = waitLimits.listedDefault } = request;
      // Without a leader, that is the cause of everything.
      if ((job ?? worker ?? client) !== undefined || reply.waits[0]?.kind === "cluster") return reply;
      return { ...reply, waits: [...writes.waits(parsePath(path)), ...reply.waits].slice(0, limit) };
    },
  };
}
