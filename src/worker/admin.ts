/** The `http` port of a worker: health, readiness, metrics, status. */

import { redactMetrics } from "../base/auth/metric-redaction.ts";
import { redactProblems } from "../base/auth/redaction.ts";
import { HeadpondError } from "../base/errors.ts";
import { type Path, rootPath } from "../base/path.ts";
import type { HttpRequest } from "../io/http/request.ts";
import type { HttpResponse } from "../io/http/response.ts";
import { anyToken } from "../io/http/shown-tokens.ts";
import type { LocalRule } from "../io/local-rule.ts";
import type { Metrics } from "../io/metrics.ts";
import { type BlockCache } from "./cache/block-cache.ts";
import type { ClusterBinding } from "./masters/cluster-binding.ts";
import type { AccessState } from "./serve/access-state.ts";
import type { WorkerReport, WorkerStatus } from "./status.ts";

/** An authenticated client. */
type StatusReader = {
  mayDo(right: "read", path: Path): boolean;
  /** Throws unless it has a grant. */
  requireMember(): void;
};

export type WorkerAdminOptions = {
  readonly metrics: Metrics;
  readonly status: Pick<WorkerStatus, "report" | "expiredCertificate">;
  readonly cache: Pick<BlockCache, "hasUsableDrive">;
  readonly binding: Pick<ClusterBinding, "isBound">;
  readonly access: Pick<AccessState, "isOn" | "firstContact">;
  readonly local: LocalRule;
  /** Called only while access control is on. Rejects for an invalid token. Absent: no client can be authenticated. */
  readonly callerOf?: ((request: HttpRequest) => Promise<StatusReader | undefined>) | undefined;
};

export class WorkerAdmin {
  readonly #options: WorkerAdminOptions;

  constructor(options: WorkerAdminOptions) {
    this.#options = options;
  }

  async serve(request: HttpRequest, response: HttpResponse): Promise<void> {
    if (request.method !== "GET" && request.method !== "HEAD") {
      throw new HeadpondError("unsupported", `${request.method} ${request.path}: this port is read-only`);
    }
    const { status, metrics } = this.#options;
    switch (request.path) {
      case "/healthz":
        return response.text(200, "ok\n");
      case "/readyz": {
        const reason = status.expiredCertificate() ?? unreadiness(status.report(), this.#options);
        return reason === undefined ? response.text(200, "ready\n") : response.text(503, `${reason}\n`);
      }
      case "/metrics":
        return response.text(200, await this.#metrics(request), { "content-type": metrics.contentType });
      case "/v1/status":
        return response.json(200, await this.#report(request));
      default:
        throw new HeadpondError("not-found", `${request.path.slice(0, 200)}: there is nothing here`);
    }
  }

  /** A scrape never fails for lack of a credential: it gets the metrics without names. */
  async #metrics(request: HttpRequest): Promise<string> {
    const { access, local, callerOf, metrics } = this.#options;
    await access.firstContact;
    const caller = access.isOn ? await callerOf?.(request).catch(() => undefined) : undefined;
    const text = await metrics.text();
    const readsAll = access.isOn ? caller?.mayDo("read", rootPath) : local.admits(request, anyToken(request.headers));
    return readsAll === true ? text : redactMetrics(text);
  }

  async #report(request: HttpRequest): Promise<WorkerReport> {
    const { access, local, callerOf, status } = this.#options;
    await access.firstContact;
    if (!access.isOn) {
      local.require(request, anyToken(request.headers));
      return status.report();
    }
    const caller = await callerOf?.(request);
    if (caller === undefined) throw new HeadpondError("unavailable", "this worker cannot authenticate clients yet");
    caller.requireMember();
    const { shown, ...report } = status.report();
    return {
      ...report,
      problems: caller.mayDo("read", rootPath) ? report.problems : redactProblems(report.problems),
      ...(shown === undefined ? {} : { shown: shown.filter(({ path }) => caller.mayDo("read", path)) }),
    };
  }
}

/**
 * The reason why the worker is not ready, if any. It must have attached once, so that a rollout with wrong masters
 * stops. Afterwards its cache keeps it ready through an outage of the masters.
 */
function unreadiness(
  { capacityBytes, problems, masters, files }: WorkerReport,
  { access: { isOn: isLimited }, binding: { isBound: hasAttached }, cache }: WorkerAdminOptions,
): string | undefined {
  if (capacityBytes === 0 || !cache.hasUsableDrive)
    return `no cache directory is in service: ${isLimited ? "see /v1/status" : problems.join("; ")}`;
  if (hasAttached && (files > 0 || masters.some((master) => master.attached))) return undefined;
  const reasons = masters.map(({ name, problem = "no answer yet" }) => `${name}: ${problem}`).join("; ");
  return files === 0
    ? `the cache is empty and the worker is not attached to any master (${reasons})`
    : `the worker has not attached to any master since it started (${reasons})`;
}
