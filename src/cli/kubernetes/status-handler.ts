/** Serves the metrics and the probe of a pod that runs on every node. */

import { HeadpondError } from "../../base/errors.ts";
import type { HttpHandler } from "../../io/http/server.ts";
import type { Metrics } from "../../io/metrics.ts";

/** The probe fails with the text that `problem` returns, if any. */
export function statusHandler(metrics: Metrics, probePath: string, problem: () => string | undefined): HttpHandler {
  return async ({ path }, response) => {
    if (path === "/metrics") return response.text(200, await metrics.text(), { "content-type": metrics.contentType });
    if (path !== probePath) throw new HeadpondError("not-found", `${path.slice(0, 200)}: there is nothing here`);
    const found = problem();
    return found === undefined ? response.text(200, "ok\n") : response.text(503, `${found}\n`);
  };
}
