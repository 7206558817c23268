/** The gates of a rollout between real masters: edits of the policy, pauses, the last wave, and the sites' workloads. */

import assert from "node:assert/strict";
import { after, before, describe, it } from "node:test";
import { noEngines } from "../../base/models/engine-counts.ts";
import type { Policy } from "../../base/models/policies.ts";
import type { RolloutAction, RolloutStatus } from "../../base/models/rollouts.ts";
import type { Path } from "../../base/path.ts";
import { checkRollouts } from "../../base/status/rollouts.ts";
import { connect } from "../../client/connect.ts";
import { rolloutOf } from "../../client/models/rollout.ts";
import { masterService } from "../../rpc/master-service.ts";
import { safetensors } from "../fixtures/weight-files.ts";
import type { MemoryCluster } from "../memory/cluster.ts";
import { read } from "../under-stores/registry-cluster.ts";
import { FollowingFleet } from "./following-fleet.ts";

const { methods } = masterService;

describe("a rollout with waves", () => {
  let fleet: FollowingFleet;
  let home: MemoryCluster;
  let eu: MemoryCluster;
  let us: MemoryCluster;
  const cut = new Set<string>();
  before(async () => {
    fleet = await FollowingFleet.start(
      ["eu", "us"].map((name) => ({ name, paths: ["/models" as Path] })),
      cut,
    );
    home = fleet.home;
    [eu, us] = await Promise.all([fleet.startSite("eu", "/models"), fleet.startSite("us", "/models")]);
  });
  after(() => fleet.close());

  /** A model whose `prod` serves v1 everywhere, and whose v2 has just been uploaded. */
  const begin = async (id: string, options: Partial<Policy>) => {
    const model = `/models/acme/${id}`;
    const path = `${model}@${options.alias ?? "prod"}`;
    const { client } = home.master;
    const govern = (fields: Partial<Policy>) =>
      client.call(methods.setPolicy, {
        name: id,
        match: [model],
        to: "all",
        keep: 2,
        alias: options.alias ?? "prod",
        ...fields,
      });
    const put = (version: string, sizeBytes = 1000): void => {
      home.put(`${model}/${version}/config.json`, JSON.stringify({ model, version }));
      home.put(`${model}/${version}/model.safetensors`, safetensors([sizeBytes]));
    };
    const status = async (at = home) => (await at.master.client.call(methods.rollouts, { path })).rollouts[0];
    const revisionAt = ({ master }: MemoryCluster) =>
      master.client.call(methods.revision, { path: model, revision: options.alias ?? "prod" }).catch(() => undefined);
    /** `versions`: what a reader gets at home, in eu and in us. */
    const shows = async (state: string, versions: string) => {
      let now: RolloutStatus | undefined;
      await home.until(`${id} is ${state} at ${versions}`, async () => {
        const served = await Promise.all([home, eu, us].map(revisionAt));
        now = await status();
        return now?.state === state && served.map((each) => each?.path.slice(-2)).join() === versions;
      });
      return now ?? assert.fail("no rollout");
    };
    /** The controller of eu reports a workload on the version that is served there. */
    const report = async (fields: object) => {
      const { commit = "" } = (await revisionAt(eu)) ?? {};
      const pods = { wantedPods: 1, readyPods: 1, otherPods: 0, engines: { ...noEngines, ready: 1 } };
      const row = { workload: "Deployment/ml/chat", model: model as Path, alias: "prod", commit, ...pods };
      await eu.master.client.call(methods.reportWorkloads, { rows: [{ ...row, state: "available", ...fields }] });
    };
    const follow = async () => {
      await report({});
      await home.until("home knows the workload, and the first rollout has ended", async () => {
        const now = await status();
        return now?.rows[1]?.workloads?.[0]?.state === "available" && now.rollingOut === undefined;
      });
    };
    await govern(options);
    put("v1");
    await shows("complete", "v1,v1,v1");
    return {
      model,
      path,
      govern,
      put,
      status,
      shows,
      report,
      follow,
      steer: (action: RolloutAction, guard = {}) => client.call(methods.changeRollout, { path, action, ...guard }),
    };
  };
  const waves = [{ sites: ["eu"] }, { sites: ["us"] }];

  it("keeps its waves and approvals when the policy is edited, and the next rollout has the new ones", async () => {
    const { govern, put, shows, steer, status } = await begin("edited", { waves });
    put("v2");
    await shows("awaiting-promotion", "v1,v2,v1");
    await govern({ keep: 3 });
    await steer("promote");
    await shows("awaiting-promotion", "v1,v2,v2");
    await govern({ waves: waves.slice(1) });
    const { rows } = await shows("awaiting-promotion", "v1,v2,v2");
    assert.deepEqual(
      rows.map(({ wave, approvedBy }) => [wave, approvedBy]),
      [
        [3, undefined],
        [1, "test"],
        [2, undefined],
      ],
    );
    assert.match(await (await fetch(`${home.master.http}/rollouts`)).text(), /Abort.*Released.*UTC by test/s);
    assert.equal((await status())?.wave, 2);
    await steer("promote");
    await shows("complete", "v2,v2,v2");
    put("v3");
    await shows("awaiting-promotion", "v2,v2,v3");
  });

  for (const alias of ["prod", "main"]) {
    it(`stays at its gate when the policy of ${alias} is removed and set again, and can be aborted`, async () => {
      const { govern, put, shows, steer } = await begin(`removed-${alias}`, { waves, alias });
      put("v2");
      await shows("awaiting-promotion", "v1,v2,v1");
      await home.master.client.call(methods.removePolicy, { name: `removed-${alias}` });
      assert.equal((await shows("paused", "v1,v2,v1")).cause, "no-policy");
      await govern({});
      await shows("awaiting-promotion", "v1,v2,v1");
      await steer("abort");
      assert.equal((await shows("complete", "v1,v1,v1")).aborted?.by, "test");
    });
  }

  it("can be paused and aborted at home until its last site has switched", async (t) => {
    const { put, shows, steer, status } = await begin("last", { waves: waves.slice(0, 1) });
    t.after(() => cut.clear());
    cut.add("us");
    put("v2");
    await shows("awaiting-promotion", "v1,v2,v1");
    await steer("promote");
    await shows("progressing", "v2,v2,v1");
    await steer("pause");
    assert.equal((await status())?.rows[2]?.maySwitch, true);
    cut.clear();
    await us.until("us has the pause", async () => (await status(us))?.cause === "home-paused");
    await home.until("us has confirmed it", async () => (await status())?.rows[2]?.maySwitch === undefined);
    await shows("paused", "v2,v2,v1");
    await steer("abort");
    await steer("resume");
    await shows("complete", "v1,v1,v1");
  });

  it("stops at a site whose pods crash, names them at home, and takes the canary back", async () => {
    const { put, shows, status, follow, report } = await begin("crashing", {
      waves: [{ sites: ["eu"], pauseMs: 0 }],
      autoAbort: true,
    });
    await follow();
    put("v2");
    await home.until("the wave waits for it", async () => (await status())?.cause === "workloads");
    await shows("progressing", "v1,v2,v1");
    await report({
      state: "failed",
      engines: { ...noEngines, failed: 1 },
      readyPods: 0,
      problem: { pod: "ml/chat-1", message: "exit code 1" },
    });
    await shows("progressing", "v1,v1,v1");
    await report({});
    const ended = await shows("complete", "v1,v1,v1");
    assert.match(
      checkRollouts({ rollouts: [ended] })[0]?.message ?? "",
      /policy crashing aborted the rollout of v2: .*site eu.*ml\/chat-1: exit code 1/,
    );
    assert.equal((await status(us))?.rejected[0]?.reason, undefined, "another site does not learn the pod");
  });

  it("takes a change to the served version through its waves, and housekeeping through none", async () => {
    const { model, path, status, steer } = await begin("changed", { waves });
    const edit = (top: number) => home.put(`${model}/v1/config.json`, JSON.stringify({ top }));
    const topAt = async ({ masters }: MemoryCluster): Promise<number> => {
      await using client = connect({ masters });
      return Number(JSON.parse(String(await read(client, `${path}/config.json`))).top ?? 0);
    };
    const reads = (state: string, tops: string) =>
      home.until(`it is ${state} at ${tops}`, async () => {
        const served = await Promise.all([home, eu, us].map((at) => topAt(at).catch(String)));
        return served.join() === tops && (await status())?.state === state;
      });
    home.put(`${model}/v1/README.md`, "notes");
    const { commit } = await home.master.client.call(methods.revision, { path: `${model}/v1`, revision: "main" });
    assert.deepEqual([(await status())?.serving?.commit, (await status())?.warning], [commit, undefined]);
    edit(1);
    await reads("awaiting-promotion", "0,1,0");
    assert.match((await status())?.warning ?? "", /config.json changed/);
    await steer("abort");
    await reads("complete", "0,0,0");
    await using user = connect({ masters: home.masters });
    await user.setAttributes(model, { set: { "revision.main": "v1" } });
    assert.doesNotMatch(
      String(await read(user, `${(await user.resolveModel("acme/changed")).path}/config.json`)),
      /top/,
    );
    edit(2);
    await reads("awaiting-promotion", "0,2,0");
    await home.master.client.call(methods.setAlias, { path, target: `${model}/v1`, rollback: true });
    await reads("complete", "0,0,0");
    edit(3);
    await reads("awaiting-promotion", "0,3,0");
    await steer("promote");
    home.put(`${model}/v1/README.md`, "more notes");
    await reads("awaiting-promotion", "0,3,3");
    await steer("promote");
    await reads("complete", "3,3,3");
    assert.match((await status())?.warning ?? "", /config.json changed/);
    await home.master.client.call(methods.setAlias, { path, target: `${model}/v1` });
    assert.equal((await status())?.warning, undefined);
  });

  it("counts pods on the commit from before some housekeeping as up to date", async () => {
    const { model, status, follow } = await begin("tidied", {});
    await follow();
    const before = (await status(eu))?.serving?.commit;
    home.put(`${model}/v1/README.md`, "notes");
    await home.until("eu has the new commit", async () => (await status(eu))?.serving?.commit !== before);
    assert.equal((await status(eu))?.rows[0]?.workloads?.[0]?.state, "available");
  });

  it("takes re-encrypted files through no wave, and leaves the pods of a site on their commit", async () => {
    const { model, status, follow, shows } = await begin("encrypted", { waves });
    await follow();
    const before = (await status(eu))?.serving?.commit;
    const cachedIds = async () =>
      (await eu.master.client.call(methods.revision, { path: model, revision: "prod" })).files.map(
        ({ file }) => file.id,
      );
    const ids = await cachedIds();
    home.put(`${model}/v1/model.safetensors`, safetensors([1000]), { etag: '"another key"' });
    for (const site of [eu, us]) {
      await home.until("the site has the new commit", async () => {
        const { equivalents } = await site.master.client.call(methods.revision, { path: model, revision: "prod" });
        return equivalents?.[0] === before;
      });
    }
    assert.deepEqual(await cachedIds(), ids);
    assert.equal((await shows("complete", "v1,v1,v1")).warning, undefined);
    assert.equal((await status(eu))?.rows[0]?.workloads?.[0]?.state, "available");
  });

  it("waits for the pods of a site that reads the model on demand, and aborts if they crash", async (t) => {
    const options = { waves: waves.slice(1), siteTo: "label:pool=none", autoAbort: true };
    const { model, put, shows, steer, follow, report } = await begin("on-demand", options);
    t.after(() => cut.clear());
    await follow();
    put("v2");
    await shows("awaiting-promotion", "v1,v1,v2");
    await home.until("eu has said that it loads nothing", async () => {
      const { versions } = await home.master.client.call(methods.versions, { path: `${model}/v2` });
      return versions[0]?.sites?.[0]?.cause === "no-workers";
    });
    cut.add("eu");
    await steer("promote");
    await shows("progressing", "v2,v1,v2");
    cut.clear();
    await shows("progressing", "v2,v2,v2");
    await report({ state: "failed", engines: { ...noEngines, failed: 1 }, readyPods: 0 });
    await shows("progressing", "v1,v1,v1");
  });

  it("has not ended before a site's pods have tried the version, also for publish and a new leader", async (t) => {
    const { model, put, shows, status, follow, report } = await begin("unheard", {});
    t.after(() => cut.clear());
    await follow();
    cut.add("eu");
    put("v2");
    await shows("progressing", "v2,v1,v2");
    const { versions } = await home.master.client.call(methods.versions, { path: model });
    assert.equal(rolloutOf({ model: model as Path, path: `${model}/v2` as Path }, versions).state, "running");
    await home.master.restart({ samePort: true });
    await home.until("us has reported", async () => (await status())?.rows[2]?.state === "current");
    assert.equal((await status())?.state, "progressing");
    cut.clear();
    await shows("progressing", "v2,v2,v2");
    await report({});
    await shows("complete", "v2,v2,v2");
  });
});
