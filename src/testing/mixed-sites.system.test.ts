/** Rollouts between a home and a site of which one runs an earlier release, and a rollout across an upgrade. */

import assert from "node:assert/strict";
import { mkdtemp, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { noEngines } from "../base/models/engine-counts.ts";
import { commitsOfVersion } from "../base/models/version-identity.ts";
import { type WorkloadReportRow } from "../base/models/workload-report.ts";
import { type Path } from "../base/path.ts";
import { until } from "./fuse/mount-stage.ts";
import { writeModel } from "./processes/cluster.ts";
import { buildRelease, whyNoRelease } from "./processes/earlier-release.ts";
import { chat, filesOfVersion, serves, startHomeAndSites } from "./processes/home-and-sites.ts";
import { releaseOnly } from "./release-check.ts";

const releases = { "0.8.2": "677c1850", "0.9.0": "e5cf1761", "0.10.0": "6e220d0c" };
/** Release 0.11.0, whose `contents` leave out tables and notes. */
const firstWithContents = "59abf1f3";
/** Release 0.12.0, whose rejections all stand. */
const lastWithoutRetries = "845fcca3";
const prod = `${chat}@prod`;

for (const [name, release, older] of Object.entries(releases).flatMap((each) =>
  ["site", "home"].map((side) => [...each, side] as const),
)) {
  test(`a publish and a rollback reach the site, with a ${older} of ${name}`, {
    skip: (name !== "0.10.0" && releaseOnly) || whyNoRelease(release),
    timeout: 300_000,
  }, async () => {
    await using started = new AsyncDisposableStack();
    const directory = await mkdtemp(join(tmpdir(), "headpond-mixed-"));
    started.defer(() => rm(directory, { recursive: true, force: true }));
    const old = await buildRelease(release);
    const { home, sites, publish } = await startHomeAndSites(
      directory,
      started,
      older === "home" ? { home: old, sites: [{}] } : { home: {}, sites: [old] },
    );
    const site = sites[0] ?? assert.fail("no site");
    const policy = { match: [chat], to: "all", keep: 2, alias: "prod" };
    await home.policies.set("chat", policy);
    const staging = home.policies.set("chat", { ...policy, waves: [{ sites: ["s0"] }] });
    const hasWaves = older === "site" || name !== "0.8.2";
    await (!hasWaves ? assert.rejects(staging, { code: "unsupported" }) : staging);
    for (const version of [1, 2]) {
      await publish(version);
      await serves(site, version, { isOld: older === "site" });
    }
    if (hasWaves) {
      await serves(home, 1);
      await home.rollouts.promote(prod);
    }
    await serves(home, 2);
    await home.aliases.set(prod, `${chat}/v1`, { rollback: true });
    await serves(site, 1);
  });
}

for (const name of ["0.9.0", "0.10.0"] as const) {
  test(`a rollout that waits at a gate in ${name} still waits there after the upgrade, whatever its policy becomes`, {
    skip: releaseOnly || whyNoRelease(releases[name]),
    timeout: 300_000,
  }, async () => {
    await using started = new AsyncDisposableStack();
    const directory = await mkdtemp(join(tmpdir(), "headpond-mixed-"));
    started.defer(() => rm(directory, { recursive: true, force: true }));
    const old = await buildRelease(releases[name]);
    const { home, sites, publish, upgradeHome } = await startHomeAndSites(directory, started, {
      home: old,
      sites: [old],
    });
    const site = sites[0] ?? assert.fail("no site");
    const policy = { match: [chat], to: "all", keep: 2, alias: "prod" };
    await home.policies.set("chat", { ...policy, waves: [{ sites: ["s0"] }] });
    for (const version of [1, 2]) {
      await publish(version);
      await serves(site, version, { isOld: true });
    }
    const awaitsPromotion = async (): Promise<void> => {
      while ((await home.rollouts.list({ path: prod }))[0]?.state !== "awaiting-promotion") await sleep(50);
    };
    await awaitsPromotion();
    await upgradeHome();
    // The first command after the upgrade, which may precede the new leader's first pass.
    await home.policies.set("chat", policy);
    await awaitsPromotion();
    await serves(home, 1);
    await home.rollouts.promote(prod, { version: "v2", wave: 1 });
    await serves(home, 2);
  });
}

for (const older of ["site", "home"]) {
  test(`crashes on the return lift no rejection with a ${older} of 0.12.0, and a retry reaches the site`, {
    skip: releaseOnly || whyNoRelease(lastWithoutRetries),
    timeout: 300_000,
  }, async (t) => {
    await using started = new AsyncDisposableStack();
    const directory = await mkdtemp(join(tmpdir(), "headpond-mixed-"));
    started.defer(() => rm(directory, { recursive: true, force: true }));
    const old = await buildRelease(lastWithoutRetries);
    const programs = older === "home" ? { home: old, sites: [{}] } : { home: {}, sites: [old] };
    const { home, sites, publish } = await startHomeAndSites(directory, started, programs);
    const site = sites[0] ?? assert.fail("no site");
    const waves = [{ sites: ["s0"] }];
    await home.policies.set("chat", { match: [chat], to: "all", keep: 2, alias: "prod", waves, autoAbort: true });
    for (const version of [1, 2]) {
      await publish(version);
      await serves(site, version);
    }
    const report = async (message: string, count: "starting" | "failed") => {
      const commit = (await site.rollouts.list({ path: prod }))[0]?.serving?.commit ?? assert.fail("no commit");
      const row: WorkloadReportRow = {
        ...{ workload: "Deployment/ml/chat", model: chat as Path, alias: "prod", commit, problem: { message } },
        ...{ wantedPods: 1, readyPods: 0, otherPods: 0, hasCrashed: true },
        state: count === "failed" ? "failed" : "progressing",
        engines: { ...noEngines, [count]: 1, crashed: 1 },
      };
      await site.reportWorkloads({ rows: [row] });
    };
    const status = async () => (await home.rollouts.list({ path: prod }))[0] ?? assert.fail("no rollout");
    await report("v2 crashes", "failed");
    await serves(site, 1);
    await report("v1 crashes too", "starting");
    while (!JSON.stringify(await status()).includes("crashes too")) await sleep(50, undefined, { signal: t.signal });
    await site.reportWorkloads({ rows: [] });
    while ((await status()).state !== "complete") await sleep(50, undefined, { signal: t.signal });
    assert.equal((await status()).rejected.length, 1);
    await home.rollouts.retry(prod);
    await serves(site, 2);
  });

  test(`a pending canary rejects nothing and a crashing one does, with a ${older} of 0.10.0`, {
    skip: releaseOnly || whyNoRelease(releases["0.10.0"]),
    timeout: 300_000,
  }, async (t) => {
    await using started = new AsyncDisposableStack();
    const directory = await mkdtemp(join(tmpdir(), "headpond-mixed-"));
    started.defer(() => rm(directory, { recursive: true, force: true }));
    const old = await buildRelease(releases["0.10.0"]);
    const programs = older === "home" ? { home: old, sites: [{}] } : { home: {}, sites: [old] };
    const { home, sites, publish } = await startHomeAndSites(directory, started, programs);
    const site = sites[0] ?? assert.fail("no site");
    const waves = [{ sites: ["s0"] }];
    await home.policies.set("chat", { match: [chat], to: "all", keep: 2, alias: "prod", waves, autoAbort: true });
    for (const version of [1, 2]) {
      await publish(version);
      await serves(site, version, { isOld: older === "site" });
    }
    const commit = (await site.rollouts.list({ path: prod }))[0]?.serving?.commit ?? assert.fail("no commit");
    /** As the controller of the site's release does. */
    const report = (message: string, count: "pending" | "failed") => {
      const row: WorkloadReportRow = {
        ...{ workload: "Deployment/ml/chat", model: chat as Path, alias: "prod", commit },
        ...{ wantedPods: 1, readyPods: 0, otherPods: 1, state: "failed", problem: { message } },
        ...(older === "site" ? { failure: "deadline" } : { engines: { ...noEngines, [count]: 1 } }),
      };
      return site.reportWorkloads({ rows: [row] });
    };
    const status = async () => (await home.rollouts.list({ path: prod }))[0] ?? assert.fail("no rollout");
    await report("Unschedulable: no GPU", "pending");
    while (!JSON.stringify(await status()).includes("no GPU")) await sleep(50, undefined, { signal: t.signal });
    assert.equal((await status()).cause, "workload-failed");
    await report("container vllm exited with code 1 (Error), restart count 3", "failed");
    await serves(site, 1);
    assert.match((await status()).aborted?.reason ?? "", /exited with code 1/);
    if (older === "home") return;
    await site.reportWorkloads({ rows: [] });
    while ((await status()).state !== "complete") await sleep(50, undefined, { signal: t.signal });
    await home.rollouts.retry(prod);
    await serves(site, 2);
    await serves(home, 1);
  });
}

for (const first of ["home", "site"]) {
  test(`an upgrade from 0.11.0 keeps the commit of running pods and every rejection, the ${first} first`, {
    skip: (first === "site" && releaseOnly) || whyNoRelease(firstWithContents),
    timeout: 300_000,
  }, async () => {
    await using started = new AsyncDisposableStack();
    const directory = await mkdtemp(join(tmpdir(), "headpond-mixed-"));
    started.defer(() => rm(directory, { recursive: true, force: true }));
    const old = await buildRelease(firstWithContents);
    const { home, sites, publish, upgradeHome, upgradeSites } = await startHomeAndSites(directory, started, {
      home: old,
      sites: [old],
    });
    const clusters = [home, ...sites];
    const filesOf = (number: number) => ({ ...filesOfVersion(number), "labels.csv": "a", "README.md": "a" });
    const reach = async (number: number): Promise<string> => {
      const { commit } = await home.revision(`${chat}/v${number}`);
      for (const each of clusters) {
        await serves(each, number);
        await until(`prod is ${commit}`, async () => (await each.revision(chat, "prod")).commit === commit);
        await until(
          "the rollout ends",
          async () => (await each.rollouts.list({ path: prod }))[0]?.state === "complete",
        );
      }
      return commit;
    };
    /** The controller restarts pods unless their commit belongs to the alias's version. */
    const standing = () =>
      Promise.all(
        clusters.map(async (each) => ({
          pods: commitsOfVersion(await each.revision(chat, "prod"))[0],
          history: (await each.aliases.list())[0]?.history,
        })),
      );
    await home.policies.set("chat", { match: [chat], to: "all", keep: 2, alias: "prod" });
    for (const number of [1, 2]) {
      await publish(number, filesOf(number));
      await reach(number);
    }
    await home.aliases.set(prod, `${chat}/v1`, { rollback: true });
    // Housekeeping to that release, and a change to this one.
    await publish(1, { "labels.csv": "b" });
    await reach(1);
    const before = await standing();
    const upgrades = first === "home" ? [upgradeHome, upgradeSites] : [upgradeSites, upgradeHome];
    for (const [step, upgrade] of upgrades.entries()) {
      await upgrade();
      assert.deepEqual(await standing(), before);
      await publish(3 + step, filesOf(2));
      await until("v2 and its copies are rejected", async () => {
        const versions = await home.policies.versions({ path: chat });
        return versions.filter(({ stage }) => stage === "rejected").length === 2 + step;
      });
      await publish(1, { "README.md": `edit ${step}` });
      await reach(1);
      assert.deepEqual(await standing(), before);
    }
  });
}

for (const first of ["home", "site"]) {
  test(`an upgrade from 0.12.0 restarts no pod and lifts no rejection, the ${first} first`, {
    skip: releaseOnly || whyNoRelease(lastWithoutRetries),
    timeout: 300_000,
  }, async () => {
    await using started = new AsyncDisposableStack();
    const directory = await mkdtemp(join(tmpdir(), "headpond-mixed-"));
    started.defer(() => rm(directory, { recursive: true, force: true }));
    const old = await buildRelease(lastWithoutRetries);
    const { home, sites, upgradeHome, upgradeSites } = await startHomeAndSites(directory, started, {
      home: old,
      sites: [old],
    });
    const clusters = [home, ...sites];
    const [live, undone] = ["/models/acme/live", "/models/acme/undone"];
    const directories = { [chat]: `${chat}/v1`, [live]: live, [undone]: undone };
    const write = async (path: string, files: Record<string, string | Buffer>): Promise<string> => {
      await writeModel(join(directory, path.replace("/models", "store")), files);
      for await (const _ of home.sync("/models", { recursive: true }));
      return (await home.revision(path)).commit;
    };
    const reach = async (model: string, commit: string): Promise<string> => {
      for (const each of clusters) {
        const served = () => each.revision(model, "prod").catch(() => undefined);
        await until(`${model}@prod is ${commit}`, async () => (await served())?.commit === commit);
      }
      return commit;
    };
    const standing = () =>
      Promise.all(
        clusters.flatMap((each) =>
          Object.keys(directories).map(async (model) => ({
            pods: commitsOfVersion(await each.revision(model, "prod"))[0],
            rejected: (await home.rollouts.list({ path: `${model}@prod` }))[0]?.rejected,
          })),
        ),
      );
    await home.policies.set("all", { match: Object.keys(directories), to: "all", keep: 2, alias: "prod" });
    // To that release, the predictions are a change.
    for (const files of [filesOfVersion(1), { "predictions.jsonl": "1" }])
      for (const [model, path] of Object.entries(directories)) await reach(model, await write(path, files));
    for (const [model, path] of [
      [chat, `${chat}/v2`],
      [undone, undone],
    ] as const) {
      const { path: before, commit } = await home.revision(model, "prod");
      await reach(model, await write(path, filesOfVersion(2)));
      await home.aliases.set(`${model}@prod`, before, { rollback: true, ...(model === undone && { commit }) });
      await reach(model, commit);
    }
    const before = await standing();
    for (const upgrade of first === "home" ? [upgradeHome, upgradeSites] : [upgradeSites, upgradeHome]) {
      await upgrade();
      for (const model of [chat, live])
        await reach(model, await write(directories[model] ?? "", { "README.md": `${performance.now()}` }));
      assert.deepEqual(await standing(), before);
    }
    await write(undone, { "predictions.jsonl": "2" });
    for (const model of [chat, live]) await reach(model, await write(directories[model] ?? "", { "out.jsonl": "1" }));
    await until("the evaluated weights are rejected", async () => {
      const versions = await home.policies.versions({ path: undone });
      return versions.filter(({ stage }) => stage === "rejected").length === 2;
    });
    assert.deepEqual(await standing(), before);
  });
}

test("a site of 0.11.0 follows versions that differ only in a table", {
  skip: releaseOnly || whyNoRelease(firstWithContents),
  timeout: 300_000,
}, async () => {
  await using started = new AsyncDisposableStack();
  const directory = await mkdtemp(join(tmpdir(), "headpond-mixed-"));
  started.defer(() => rm(directory, { recursive: true, force: true }));
  const { home, sites, publish } = await startHomeAndSites(directory, started, {
    home: {},
    sites: [await buildRelease(firstWithContents)],
  });
  await home.policies.set("chat", { match: [chat], to: "all", keep: 2, alias: "prod" });
  const reach = async (number: number): Promise<void> => {
    const { commit } = await home.revision(`${chat}/v${number}`);
    for (const each of [home, ...sites]) {
      await serves(each, number);
      await until(`prod is v${number}`, async () => (await each.revision(chat, "prod")).commit === commit);
    }
    await until("the rollout ends", async () => (await home.rollouts.list({ path: prod }))[0]?.state === "complete");
  };
  for (const number of [1, 2, 3]) {
    await publish(number, { ...filesOfVersion(1), "labels.csv": `${number}`, "README.md": "a" });
    await reach(number);
    if (number !== 2) continue;
    await home.aliases.set(prod, `${chat}/v1`, { rollback: true });
    await reach(1);
  }
  for (const file of ["labels.csv", "README.md"]) {
    await publish(3, { [file]: "edited" });
    await reach(3);
  }
});
