import assert from "node:assert/strict";
import { test } from "node:test";
import type { ClusterStatus } from "../base/cluster.ts";
import { checkCluster, checkUpgrade } from "../base/status/checks.ts";
import type { ServerInfo } from "../rpc/master/administration.ts";
import { checkStamps } from "./doctor.ts";

const dayMs = 86_400_000;
const wallMs = Date.UTC(2026, 0, 1);
const stampedAhead = (offMs: number): ReturnType<typeof checkStamps> =>
  checkStamps({ wallMs, clusterMs: wallMs + offMs } as ServerInfo);

test("mixed versions and an unconfirmed feature level are warnings", () => {
  const masters = [
    { id: "m1", version: "0.14.0" },
    { id: "m2", version: "0.13.0" },
  ];
  const workers = [
    { id: "w1", state: "live", version: "0.14.0" },
    { id: "w2", state: "lost", version: "0.13.0" },
  ];
  const findings = (status: object): string[] =>
    checkUpgrade(status as ClusterStatus).map(({ state, message }) => `${state}: ${message}`);
  assert.deepEqual(findings({ masters, workers, featureLevel: 19 }), [
    "warning: mixed: 0.14.0 on m1, w1; 0.13.0 on m2: finish the upgrade",
    "ok: 19 (the newest)",
  ]);
  const upgraded = { masters: masters.slice(0, 1), workers };
  assert.deepEqual(findings({ ...upgraded, featureLevel: 19, featureLevelAvailable: 20 }), [
    "warning: 19; 20 is available: run `headpond cluster confirm-upgrade`",
  ]);
  assert.deepEqual(findings({ ...upgraded, featureLevel: 20 }), ["ok: 20 (the newest)"]);
});

test("a cluster time that a wrong clock has left ahead is reported, with its offset and its end", () => {
  const [found] = stampedAhead(30 * dayMs);
  assert.equal(found?.state, "warning");
  assert.match(found?.message ?? "", /^30d 0h ahead .* until 2026-10-28\. .*time service/);
  assert.match(stampedAhead(-dayMs)[0]?.message ?? "", /^1d 0h behind/);
  assert.equal(stampedAhead(5000)[0]?.state, "ok");
});

test("a master that is down is to be upgraded if its release is too old, and otherwise started", () => {
  const remedyFor = (version: string) => {
    const masters = [{ id: "m1", address: "h:1", version, reachable: false, digest: "" }];
    const cluster = { masters, workers: [], featureLevel: 19 } as unknown as ClusterStatus;
    return checkCluster({ cluster, nowMs: 0 }).find(({ code }) => code === "master-down")?.remedy ?? "";
  };
  assert.match(remedyFor("0.0.9"), /too old .*: upgrade it/);
  assert.match(remedyFor("0.13.0"), /^Start it/);
});
