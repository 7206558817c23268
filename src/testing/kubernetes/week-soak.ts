/**
 * `npm run soak -- week`: publishes good versions on the test cluster during the harmless events of an ordinary week.
 * None may stay rejected, and no engine may restart without need. Then a bad version must stop itself.
 */

import assert from "node:assert/strict";
import { copyFile, rename, rm, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { parseArgs } from "node:util";
import type { V1PodList } from "@kubernetes/client-node";
import type { ClusterStatus } from "../../base/cluster.ts";
import { gpuNodes, openCluster } from "./cluster.ts";
import { describePods, releaseName } from "./release.ts";
import { whyNoCluster } from "./scripts.ts";
import { deadlineSeconds, gpu, spotGpu, WeekStage } from "./week-stage.ts";

export const weekUsage = "npm run soak -- week [--minutes M] [--days REGEX]";

/** Each disturbance outlasts the workloads' progress deadline. */
const disturbanceMs = (deadlineSeconds + 15) * 1000;
const faultMs = 300_000;

/** Each ends with a cluster in which all pods can reach the newest version. */
const days: Readonly<Record<string, (stage: WeekStage) => Promise<void>>> = {
  "a pod is preempted": (stage) =>
    stage.disturbing(
      ({ app }) => app === "spot",
      () =>
        stage.training([{ [spotGpu]: 2 }], async () => {
          await stage.publish();
          await staysUnscheduled(stage);
          await stage.publish();
          await stage.untilServed(stage.ledger.newest, ["chat", "shards"]);
        }),
    ),

  async "all workloads are scaled to zero, and then find no GPU"(stage) {
    await stage.disturbing(
      () => true,
      () => stage.scale(0).then(() => stage.until("no pod is left", (engines) => engines.length === 0)),
    );
    await stage.publish();
    await stage.training([...gpuNodes.map(() => ({ [gpu]: 2 })), { [spotGpu]: 2 }], async () => {
      await stage.scale(1);
      await staysUnscheduled(stage);
    });
  },

  "a Deployment lacks its spare GPU": (stage) =>
    stage.training([{ [spotGpu]: 1 }], async () => {
      await stage.publish();
      await staysUnscheduled(stage);
      await stage.untilServed(stage.ledger.newest, ["chat", "shards"]);
    }),

  async "a node is drained"(stage) {
    const drained = `node-${gpuNodes.at(-1)}`;
    await beginRollout(stage);
    try {
      await stage.disturbing(
        ({ node }) => node === drained,
        () => stage.cluster.kubectl("drain", drained, "--ignore-daemonsets", "--delete-emptydir-data", "--timeout=3m"),
      );
      await staysUnscheduled(stage);
    } finally {
      await stage.cluster.kubectl("uncordon", drained);
    }
  },

  async "the API server restarts"(stage) {
    await beginRollout(stage);
    await stage.cluster.restartApiServer(disturbanceMs);
  },

  async "the leading master restarts"(stage) {
    const { cluster, release } = stage;
    const restartLeader = async (): Promise<void> => {
      const { masters } = await release.json<ClusterStatus>("cluster", "status");
      const { address } = masters.find(({ role }) => role === "leader") ?? assert.fail("no master leads");
      const pod = `pod/${address.split(".")[0]}`;
      await cluster.deleteRecreated(pod, "-n", releaseName);
      await stage.until(`${pod} is back`, () =>
        cluster.kubectl("wait", pod, "-n", releaseName, "--for=condition=Ready").then(() => true),
      );
    };
    await beginRollout(stage);
    await restartLeader();
    await stage.untilServed();
    await restartLeader();
  },

  "engines of any version crash for five minutes": (stage) =>
    stage.withFault(async () => {
      await stage.publish();
      await sleep(faultMs);
    }),

  async "the bucket is tidied"(stage) {
    const { newest } = stage.ledger;
    const file = (name: string): string => join(stage.stored(newest), name);
    for (let old = 1; old < newest - 1; old++) await rm(stage.stored(old), { recursive: true });
    await rm(file("train.log"));
    await writeFile(file("README.md"), "A model for chat");
    await writeFile(file("eval_results.json"), "{}");
    // Like a change of the storage class: the same bytes, with a new ETag.
    const copy = join(stage.cluster.directory, "week/copy");
    await copyFile(file("model.safetensors"), copy);
    await rename(copy, file("model.safetensors"));
    await sleep(disturbanceMs);
    await stage.disturbing(
      ({ name }) => name === "shards-0",
      () => stage.cluster.deleteRecreated("pod/shards-0", "-n", "team"),
    );
    await stage.untilServed();
    await stage.publish();
  },
};

/** Returns the exit code. */
export async function soakWeek(args: readonly string[]): Promise<number> {
  const { values } = parseArgs({
    args,
    options: { minutes: { type: "string", default: "20" }, days: { type: "string", default: "" } },
  });
  const obstacle = Number(values.minutes) >= 0 ? whyNoCluster() : `usage: ${weekUsage}`;
  if (obstacle !== undefined) {
    console.error(obstacle);
    return 2;
  }
  const chosen = Object.entries(days).filter(([name]) => new RegExp(values.days).test(name));
  // The bad version gets as much time as a day.
  const dayMs = (Number(values.minutes) * 60_000) / (chosen.length + 1);
  console.log("week: installing the chart");
  await using stage = await WeekStage.install(await openCluster());
  const { cluster, release, ledger } = stage;
  const startMs = performance.now();
  const say = (text: string): void =>
    console.log(`week, ${Math.round((performance.now() - startMs) / 1000)} s: ${text}`);
  try {
    await stage.deploy();
    const earlier = await ownRestarts(stage);
    for (const [index, [name, run]] of chosen.entries()) {
      say(name);
      await run(stage);
      await stage.untilServed();
      await stage.untilComplete();
      say(`all pods serve v${ledger.newest}`);
      await sleep(Math.max(0, startMs + (index + 1) * dayMs - performance.now()));
    }
    await stage.untilComplete();
    assert.deepEqual(
      (await ownRestarts(stage)).filter((each) => !earlier.includes(each)),
      [],
    );
    await release.headpond("doctor");
    say("doctor passes; a bad version is published");
    await stopsItself(stage);
    say(`${ledger.newest - 1} good versions, 1 bad one, ${ledger.started.size} engines, no violation`);
    return 0;
  } catch (error) {
    console.log(
      await release.headpond("rollout", "status").catch(String),
      ledger.engines,
      await describePods(cluster, "team"),
    );
    say(`violation: ${String(error)}`);
    return 1;
  }
}

/** Returns in the middle of it. */
async function beginRollout(stage: WeekStage): Promise<void> {
  const old = new Set(stage.ledger.engines.map(({ uid }) => uid));
  await stage.publish();
  await stage.until("a new pod exists", (engines) => engines.some(({ uid }) => !old.has(uid)));
}

async function staysUnscheduled(stage: WeekStage): Promise<void> {
  const isWaiting = (): boolean => stage.ledger.engines.some(({ app, node }) => app === "spot" && node === undefined);
  await stage.until("a pod finds no node", isWaiting);
  await sleep(disturbanceMs);
  await stage.rollout();
  await stage.until("that pod still waits", isWaiting);
}

async function stopsItself(stage: WeekStage): Promise<void> {
  const { ledger } = stage;
  const good = ledger.newest;
  await stage.publish("bad");
  await stage.until("an engine has crashed", () =>
    [...ledger.started.values()].some(({ version, restarts }) => version === ledger.bad && restarts > 0),
  );
  await stage.untilServed(good);
  const { rejected } = await stage.rollout();
  assert.deepEqual(
    rejected.map(({ path }) => path).filter((path) => !stage.superseded.has(path)),
    [`/models/acme/chat/v${ledger.bad}`],
  );
}

/** The containers of Headpond itself that have restarted. */
async function ownRestarts({ cluster }: WeekStage): Promise<string[]> {
  const { items } = await cluster.get<V1PodList>("pods", "-n", releaseName);
  return items.flatMap(({ metadata, status }) =>
    (status?.containerStatuses ?? []).flatMap(({ name, restartCount }) =>
      restartCount === 0 ? [] : `${name} of ${metadata?.name} has restarted ${restartCount} times`,
    ),
  );
}
