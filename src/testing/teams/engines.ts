/** One team's engines under `run --reload`, as the leader sees them: a real lease, and reports. */

import { present } from "../../base/assert.ts";
import type { WorkerId } from "../../base/ids.ts";
import type { EngineStanding } from "../../base/models/engine-report.ts";
import { masterService } from "../../rpc/master-service.ts";
import { followedModel, lateWorker } from "./history.ts";
import type { Stage } from "./stage.ts";

const { methods } = masterService;
const worker = lateWorker as WorkerId;

export type Engines = Awaited<ReturnType<typeof startEngines>>;

/** They serve the first version. */
export async function startEngines(stage: Stage, user: "a" | "b", count: number) {
  const held = await stage
    .client(user)
    .acquireModel(`${followedModel}/v1`, { worker, holder: user, kind: "permanent" });
  const terms = { path: followedModel, alias: "prod", worker, lease: present(held.lease, "a lease").id, timings: [] };
  const names = Array.from({ length: count }, (_, number) => `${user}${number}`);
  const report = async (
    engine: string,
    version: string,
    state: EngineStanding["state"],
    turn: EngineStanding["turn"],
  ) => {
    const rpc = stage.rpc(user);
    const { commit } = await rpc.call(methods.revision, { path: `${followedModel}/${version}`, revision: "main" });
    return rpc.call(methods.reportEngine, {
      ...terms,
      engine,
      version,
      commit,
      standing: { state, turn, isExcused: false },
    });
  };
  for (const name of names) await stage.until(async () => (await report(name, "v1", "ready", "none")).isCounted);
  return { names, report };
}
