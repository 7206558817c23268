/** The endpoints of every process: `/healthz` (liveness), `/readyz` (readiness, with the reason) and `/metrics`. */

import type { Metrics } from "../metrics.ts";
import type { HttpRequest } from "./request.ts";
import type { HttpResponse } from "./response.ts";

export type ProcessPagesOptions = {
  readonly metrics: Metrics;
  /** Why the process cannot serve now, in a sentence; `undefined` if it can. */
  readonly unready: () => string | undefined | Promise<string | undefined>;
};

/** Serves the request if it is for one of these endpoints; otherwise returns false. */
export type ProcessPages = (request: HttpRequest, response: HttpResponse) => Promise<boolean>;

export function processPages({ metrics, unready }: ProcessPagesOptions): ProcessPages {
  return async ({ method, path }, response) => {
    if (method !== "GET" && method !== "HEAD") return false;
    switch (path) {
      case "/healthz":
        response.text(200, "ok\n");
        return true;
      case "/readyz": {
        const reason = await unready();
        response.text(reason === undefined ? 200 : 503, `${reason ?? "ready"}\n`);
        return true;
      }
      case "/metrics":
        response.text(200, await metrics.text(), { "content-type": metrics.contentType });
        return true;
      default:
        return false;
    }
  };
}
