/** The `http` port of a worker: health, readiness, metrics, status. */

import { HeadpondError } from "../base/errors.ts";
import type { HttpRequest } from "../io/http/request.ts";
import type { HttpResponse } from "../io/http/response.ts";
import type { Metrics } from "../io/metrics.ts";
import type { WorkerReport, WorkerStatus } from "./status.ts";

export type WorkerAdminOptions = {
  readonly metrics: Metrics;
  readonly status: Pick<WorkerStatus, "report" | "expiredCertificate">;
  /** Throws if the client may not see the status, which names files. Absent: open to all. */
  readonly admits?: ((request: HttpRequest) => Promise<void>) | undefined;
};

export class WorkerAdmin {
  readonly #metrics: Metrics;
  readonly #status: WorkerAdminOptions["status"];
  readonly #admits: WorkerAdminOptions["admits"];

  constructor(options: WorkerAdminOptions) {
    this.#metrics = options.metrics;
    this.#admits = options.admits;
    this.#status = options.status;
  }

  async serve(request: HttpRequest, response: HttpResponse): Promise<void> {
    if (request.method !== "GET" && request.method !== "HEAD") {
      throw new HeadpondError("unsupported", `${request.method} ${request.path}: this port is read-only`);
    }
    switch (request.path) {
      case "/healthz":
        return response.text(200, "ok\n");
      case "/readyz": {
        const reason = this.#status.expiredCertificate() ?? unreadiness(this.#status.report());
        return reason === undefined ? response.text(200, "ready\n") : response.text(503, `${reason}\n`);
      }
      case "/metrics":
        return response.text(200, await this.#metrics.text(), { "content-type": this.#metrics.contentType });
      case "/v1/status":
        await this.#admits?.(request);
        return response.json(200, this.#status.report());
      default:
        throw new HeadpondError("not-found", `${request.path.slice(0, 200)}: there is nothing here`);
    }
  }
}

/** The reason why the worker cannot serve anything, if any. */
function unreadiness({ capacityBytes, problems, masters, files }: WorkerReport): string | undefined {
  if (capacityBytes === 0) return `no cache directory is in service: ${problems.join("; ")}`;
  if (files === 0 && !masters.some((master) => master.attached)) {
    const reasons = masters.map(({ name, problem = "no answer yet" }) => `${name}: ${problem}`);
    return `the cache is empty and the worker is not attached to any master (${reasons.join("; ")})`;
  }
  return undefined;
}
