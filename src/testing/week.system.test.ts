/**
 * The ordinary week of a home and a site, as real processes. After each day, every node starts the newest good version, and
 * each cluster has fetched each byte once. `npm run soak -- week` has the days that need Kubernetes.
 */

import assert from "node:assert/strict";
import { once } from "node:events";
import { readFile, rm } from "node:fs/promises";
import { join } from "node:path";
import { test } from "node:test";
import { present } from "../base/assert.ts";
import type { WorkerId } from "../base/ids.ts";
import type { EngineStanding } from "../base/models/engine-report.ts";
import { commitsOfVersion } from "../base/models/version-identity.ts";
import { connect, type HeadpondClient } from "../client/connect.ts";
import { eventually } from "./kubernetes/cluster.ts";
import { type TestCluster, withCluster } from "./processes/cluster.ts";
import { startSite } from "./processes/home-and-sites.ts";
import { releaseOnly } from "./release-check.ts";
import { startKeyedBucket } from "./under-stores/keyed-bucket.ts";

const exporting = { files: "ready" };
const key = { id: "week", secret: "first" };
/** The first has version directories, and the second is overwritten in place. */
const models = ["acme/chat", "acme/live"] as const;
const [chat, live] = models;
const prod = `/models/${chat}@prod`;

test(
  "an ordinary week ends on the newest good version, and fetches nothing twice",
  {
    skip: releaseOnly,
    timeout: 600_000,
  },
  (t) =>
    withCluster(2, (cluster) => week(cluster, (day) => t.diagnostic(day)), { secure: true, worker: () => exporting }),
);

async function week(cluster: TestCluster, say: (day: string) => void): Promise<void> {
  await using started = new AsyncDisposableStack();
  const objects: Record<string, string> = {};
  const bucket = started.use(await startKeyedBucket(objects, key));
  const connected = () => started.use(connect({ masters: cluster.masterAddress, ...cluster.security?.client }));
  let home = connected();
  const options = { endpoint: bucket.endpoint, region: "eu", accessKeyId: key.id, secretAccessKey: key.secret };
  await home.mount("/models", "s3://week", { readOnly: true, options: { ...options, sync: "1s" } });
  const address = present((await home.cluster()).workers[0], "a worker").data;
  const { invitation } = await home.sites.invite("eu", ["/models"], { address });
  const { client: site } = await startSite(join(cluster.directory, "site"), invitation, started, {}, exporting);

  let [newest, storedFiles, storedBytes, forgottenBytes] = [0, 0, 0, 0];
  const put = (name: string, text: string): void => {
    objects[name] = text;
    storedFiles++;
    storedBytes += text.length;
  };
  const weightsOf = (model: string): string => `${model} ${newest} `.repeat(100_000);
  const publish = (): void => {
    newest++;
    for (const [model, directory] of [
      [chat, `${chat}/v${newest}`],
      [live, live],
    ] as const) {
      put(`${directory}/config.json`, JSON.stringify({ model, newest }));
      put(`${directory}/model.onnx`, weightsOf(model));
    }
  };
  const bytesAtHome = async (): Promise<number> =>
    (await home.cluster()).workers.reduce((sum, { originBytes }) => sum + originBytes, forgottenBytes);
  /** Its link compresses the bytes. Each file is one block. */
  const blocksAtSite = async (): Promise<number> => {
    const { http } = present((await site.cluster()).workers[0], "a worker");
    const metrics = await (await fetch(`http://${http}/metrics`)).text();
    return Number(/^headpond_worker_fills_total\{source="origin"\} (\d+)$/m.exec(metrics)?.[1]);
  };
  const nodes = () =>
    [
      [home, "w0"],
      [home, "w1"],
      [site, "w1"],
    ] as const;
  const start = (client: HeadpondClient, worker: string, model: string) =>
    client.acquireModel(`${model}@prod`, { worker: worker as WorkerId, holder: "engine" });
  const allRead = async (name: string, textOf: (model: string) => string): Promise<void> => {
    for (const [client, worker] of nodes())
      for (const model of models)
        await eventually(`${worker} starts ${model} with ${name} of day ${newest}`, async () => {
          await using held = await start(client, worker, model);
          return (await readFile(join(held.directory, name), "utf8")) === textOf(model);
        });
  };
  const status = async () => present((await home.rollouts.list({ path: prod }))[0], "the rollout");
  const day = async (name: string, events: () => unknown): Promise<void> => {
    say(name);
    await events();
    await allRead("model.onnx", weightsOf);
    await eventually("the rollouts are complete", async () =>
      (await home.rollouts.list()).every(({ state, rejected }) => state === "complete" && rejected.length === 0),
    );
    await eventually("the heartbeats have all bytes", async () => (await bytesAtHome()) >= storedBytes);
    assert.deepEqual([await bytesAtHome(), await blocksAtSite()], [storedBytes, storedFiles], name);
  };

  await day("the first version", async () => {
    publish();
    const match = models.map((model) => `/models/${model}`);
    await home.policies.set("all", { match, to: "all", keep: 2, alias: "prod", autoAbort: true });
  });
  const backup = join(cluster.directory, "backup");
  await cluster.json("journal", "backup", backup);

  await day("engines of any version crash", async () => {
    await using held = await start(home, "w0", chat);
    const terms = { path: `/models/${chat}`, alias: "prod", engine: "e", worker: "w0" as WorkerId, timings: [] };
    const report = async (standing?: Pick<EngineStanding, "state" | "isEarly">): Promise<void> => {
      const { commit } = await home.revision(`/models/${chat}`, "prod");
      const problem = standing?.state === "failed" && { problem: "it exited with code 1" };
      const own = standing && { standing: { ...standing, ...problem, turn: "none", isExcused: false } as const };
      await home.leases.reportEngine(
        { ...terms, lease: present(held.lease, "a lease").id, version: "", commit, ...own },
        {},
      );
    };
    const crashing = { state: "failed", isEarly: true } as const;
    const until = (
      what: string,
      standing: Parameters<typeof report>[0],
      holds: (now: Awaited<ReturnType<typeof status>>) => boolean,
    ) => eventually(what, async () => report(standing).then(status).then(holds));
    await until("the first version is good", { state: "ready" }, ({ judgement }) => judgement?.verdict === "good");
    publish();
    await until("the next is served", { state: "ready" }, ({ serving }) => serving?.path.endsWith("/v2") === true);
    await until(
      "it waits for its retry",
      crashing,
      ({ cause, serving }) => cause === "queued" && serving?.path.endsWith("/v1") === true,
    );
    await until("it is retried", { state: "ready" }, ({ serving }) => serving?.path.endsWith("/v2") === true);
    await until("its crashes only delay it", crashing, ({ cause }) => cause === "workloads");
    await until("it works", { state: "ready" }, ({ state }) => state === "complete");
    await report();
  });

  await day("evaluations write beside the models", async () => {
    const standing = async () => ({
      switches: (await home.aliases.list()).map(({ history }) => history.length),
      pods: await Promise.all(
        nodes().flatMap(([client]) =>
          models.map(async (model) => commitsOfVersion(await client.resolveModel(`${model}@prod`))[0]),
        ),
      ),
    });
    const before = await standing();
    for (const run of ["first", "second"]) {
      for (const directory of [`${chat}/v${newest}`, live])
        put(`${directory}/predictions.jsonl`, `${run} ${directory}`);
      await allRead(
        "predictions.jsonl",
        (model) => `${run} ${objects[`${model}/model.onnx`] ? model : `${model}/v${newest}`}`,
      );
    }
    assert.deepEqual(await standing(), before);
  });

  await day("the bucket's key expires", async () => {
    bucket.key = { ...key, secret: "second" };
    await eventually("a start warns", async () =>
      /last known version/.test((await home.resolveModel(`${chat}@v${newest}`)).warning ?? ""),
    );
    await allRead("model.onnx", weightsOf);
    bucket.key = key;
  });

  await day("home is restored from the backup of the first day", async () => {
    forgottenBytes = await bytesAtHome();
    await cluster.master.process.stop("SIGKILL");
    await rm(join(cluster.directory, "master"), { recursive: true });
    await cluster.json("journal", "restore", backup, "--dir", join(cluster.directory, "master"));
    await cluster.restartMaster();
    await Promise.all(cluster.workers.map(async ({ process: { child } }) => child.exitCode ?? once(child, "exit")));
    for (const index of cluster.workers.keys()) await cluster.restartWorker(index);
    home = connected();
    await eventually("home sees what its site serves", async () =>
      (await status()).rows.some(({ serving }) => serving?.path.endsWith(`/v${newest}`)),
    );
    for (const model of models) {
      await using held = await start(site, "w1", model);
      assert.ok((await readFile(join(held.directory, "model.onnx"), "utf8")) === weightsOf(model));
    }
    await cluster.json("rollout", "resume", "--all");
  });

  await day("a further version", publish);
  assert.equal((await cluster.run("doctor")).code, 0);
}
