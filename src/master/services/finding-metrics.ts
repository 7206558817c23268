/** Exports the leader's checks, so that alerts see what `doctor` and the console see. */

import { checkCluster, type Finding } from "../../base/status/checks.ts";
import type { Clock } from "../../io/clock.ts";
import type { Metrics } from "../../io/metrics.ts";
import { timeoutSignal } from "../../io/timeout-signal.ts";
import { collectFacts } from "../../rpc/cluster-facts.ts";
import type { MasterMethods } from "../../rpc/master-service.ts";
import type { Handlers, RequestContext } from "../../rpc/server.ts";

/** A scrape gets the last result and never waits. It starts new checks if that is older than this. */
const checksAgeMs = 10_000;
const checksTimeoutMs = 10_000;
const unchecked: Finding = { code: "unchecked", check: "leader", state: "warning", message: "the checks failed" };

/** `handlers` are those below access control. */
export function addFindingMetrics(
  { metrics, clock }: { readonly metrics: Metrics; readonly clock: Clock },
  handlers: Handlers<MasterMethods>,
  leads: () => boolean,
): void {
  let findings: readonly Finding[] = [];
  let nextMs = 0;
  const check = async (): Promise<void> => {
    const deadlineMs = clock.monotonicMs() + checksTimeoutMs;
    using timeout = timeoutSignal(clock, checksTimeoutMs);
    const context: RequestContext = {
      signal: timeout.signal,
      deadlineMs,
      remainingMs: () => deadlineMs - clock.monotonicMs(),
      remote: "",
      peer: { software: "headpond", role: "master", name: "metrics" },
      // Some handlers filter by caller, and show everything only to a node.
      certificate: { name: "metrics", isNode: true },
    };
    const cluster = await handlers.clusterStatus({}, context);
    const facts = await collectFacts(
      cluster,
      clock.wallMs(),
      (name, request) => handlers[name](request, context) as never,
    );
    findings = checkCluster(facts).filter(({ state }) => state !== "ok");
  };
  metrics.gaugeVector(
    "headpond_master_findings",
    "Problems and warnings that `headpond doctor` and the console report about the cluster, by code (leader only)",
    ["code", "state"],
    () => {
      if (!leads()) findings = [];
      else if (clock.monotonicMs() >= nextMs) {
        nextMs = Number.POSITIVE_INFINITY;
        void check()
          .catch(() => (findings = [unchecked]))
          .then(() => (nextMs = clock.monotonicMs() + checksAgeMs));
      }
      return Array.from(Map.groupBy(findings, ({ code, state }) => `${code} ${state}`).values(), (all) => ({
        labels: { code: all[0]?.code ?? "", state: all[0]?.state ?? "" },
        value: all.length,
      }));
    },
  );
}
