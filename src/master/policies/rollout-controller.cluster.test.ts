import assert from "node:assert/strict";
import { afterEach, describe, it } from "node:test";
import { HeadpondError } from "../../base/errors.ts";
import type { FileVersionId } from "../../base/ids.ts";
import type { JobStatus } from "../../base/jobs.ts";
import type { Alias } from "../../base/models/aliases.ts";
import type { Policy, VersionStatus } from "../../base/models/policies.ts";
import { checkRollouts } from "../../base/status/rollouts.ts";
import { encodeCommand } from "../../namespace/command-codec.ts";
import { masterService } from "../../rpc/master-service.ts";
import { FakeWorker, type FakeWorkerOptions, nodeToken, TestMaster } from "../../testing/fixtures/master.ts";

const { methods } = masterService;
const prod = "/m/chat@prod";

describe("policies", () => {
  let test: TestMaster;
  let workers: FakeWorker[] = [];
  afterEach(async () => {
    await Promise.all(workers.map((worker) => worker.close()));
    workers = [];
    await test.close();
  });

  const begin = async ({ quietMs = 20, sync = "20ms", count = 2, clusterId = "test-cluster" } = {}): Promise<void> => {
    const replication = { intervalMs: 10, healAfterMs: 100, retryAfterMs: 200 };
    const jobs = { tickMs: 10 };
    const publishing = { quietMs, retryMs: 50 };
    test = await TestMaster.start({
      virtual: true,
      clusterId,
      limits: { jobs, jobRuns: { workerReturnMs: 100 }, replication, publishing, settleMaxMs: 50 },
    });
    await test.mount({ sync });
    for (let number = 1; number <= count; number++) await attach({ id: `w${number}` });
  };
  const attach = async (options: FakeWorkerOptions): Promise<FakeWorker> => {
    const worker = await FakeWorker.attach(test, options);
    workers.push(worker);
    return worker;
  };
  /** A trainer uploads two files. */
  const publish = (version: string, sizeBytes = 100): void => {
    test.memory.put(`chat/${version}/config.json`, Buffer.from(version));
    test.memory.put(`chat/${version}/model.safetensors`, new Uint8Array(sizeBytes).fill(version.length));
  };
  const set = (name: string, policy: Policy) => test.client.call(methods.setPolicy, { name, ...policy });
  const alias = async (path = prod): Promise<Alias | undefined> =>
    (await test.client.call(methods.aliases, {})).aliases.find((candidate) => candidate.path === path);
  const leadsTo = (version: string): Promise<Alias> =>
    test.until(`prod leads to ${version}`, async () => {
      const now = await alias();
      return now?.target.path.endsWith(version) === true ? now : undefined;
    });
  const versions = async (): Promise<readonly VersionStatus[]> =>
    (await test.client.call(methods.versions, {})).versions;
  const jobOf = async (version: string): Promise<JobStatus | undefined> =>
    (await test.client.call(methods.jobs, {})).jobs.find(({ path }) => path.includes(`/${version}`));
  const heldOn = (worker: FakeWorker): string[] =>
    [...new Set([...worker.held.values()].map(({ file }) => file.path.split("/")[3] ?? ""))].sort();
  const rejects = (refused: Promise<unknown>, code: string, message: RegExp): Promise<void> =>
    assert.rejects(refused, (error: HeadpondError) => error.code === code && message.test(error.message));

  it("load a published version onto its targets, move the alias, and free what no rollback needs", async () => {
    await begin();
    publish("v1");
    await set("chat", { match: ["/m/chat"], to: "all", freeAfterMs: 0, alias: "prod" });
    await leadsTo("v1");
    publish("v2");
    const { history } = await leadsTo("v2");
    assert.equal(history.at(-1)?.by, "policy chat");
    const reported = test.master.notices.newest.flatMap((notice) =>
      "path" in notice && notice.kind !== "rollout" ? `${notice.kind} ${notice.path}` : [],
    );
    assert.deepEqual(reported, [
      "published /m/chat/v1",
      "ready /m/chat/v1",
      "published /m/chat/v2",
      "ready /m/chat/v2",
    ]);
    publish("v3");
    await test.until("v1 is freed", () => workers.every((worker) => heldOn(worker).join() === "v2,v3") || undefined);
  });

  it("free weights that two versions share once both have left", async () => {
    await begin({ count: 1 });
    await set("chat", { match: ["/m/chat"], to: "all", keep: 2, freeAfterMs: 0, alias: "prod" });
    const digest = { algorithm: "sha256", value: "a".repeat(64) } as const;
    const isCached = () =>
      [...(workers[0]?.held.values() ?? [])].some(({ file }) => file.digest?.value === digest.value);
    for (const version of ["v1", "v2", "v3", "v4"]) {
      assert.equal(isCached(), version !== "v1");
      publish(version);
      if (version < "v3") test.memory.put(`chat/${version}/model.safetensors`, new Uint8Array(100).fill(2), { digest });
      await leadsTo(version);
    }
    await test.until("they are freed", () => !isCached() || undefined);
  });

  it("keep the configured number of versions, and roll back at once", async () => {
    await begin();
    await set("chat", { match: ["/m/chat"], to: "all", keep: 2, freeAfterMs: 0, alias: "prod" });
    for (const version of ["v1", "v2", "v3"]) {
      publish(version);
      await leadsTo(version);
    }
    await test.until("two are left", () => workers.every((worker) => heldOn(worker).join() === "v2,v3") || undefined);
    await test.client.call(methods.setAlias, { path: prod, target: "/m/chat/v2" });
    await test.clock.sleep(100);
    assert.match((await alias())?.target.path ?? "", /v2$/, "who goes back is not taken forth again");
    publish("v4");
    await leadsTo("v4");
  });

  it("finish a rollout on the workers that it began with, also under a new leader, and then skip to the newest", async () => {
    await begin({ count: 0 });
    const gate = Promise.withResolvers<{ ok: true }>();
    const first = await attach({
      id: "w1",
      onLoad: (file) => (file.path.includes("/v2/") ? gate.promise : { ok: true }),
    });
    publish("v1");
    await set("chat", { match: ["/m/chat"], to: "all", alias: "prod" });
    await leadsTo("v1");
    publish("v2");
    await test.until(
      "it has started",
      () => test.namespace.documents.setting(`alias/${prod}`)?.includes("targets") || undefined,
    );
    await test.restart();
    await first.reattach();
    await attach({ id: "w2", onLoad: (file) => (file.path.includes("/v2/") ? new Promise(() => {}) : { ok: true }) });
    for (const version of ["v3", "v4"]) publish(version);
    await test.until(
      "v4 waits",
      async () => (await versions())[3]?.reason === "it waits for the rollout of v2" || undefined,
    );
    gate.resolve({ ok: true });
    const { history } = await leadsTo("v4");
    assert.deepEqual([history.map(({ to }) => to.path.slice(-2)), await jobOf("v3")], [["v1", "v2", "v4"], undefined]);
  });

  it("count a partly received block as progress", async () => {
    await begin({ count: 0 });
    const arriving: { id: FileVersionId; bytes: number }[] = [];
    const { id: workerId, incarnation } = await attach({
      id: "w1",
      onLoad: ({ id }) => new Promise(() => arriving.push({ id, bytes: 1 })),
    });
    publish("v1");
    await set("chat", { match: ["/m/chat"], to: "all", alias: "prod" });
    await test.until("a file is being loaded", () => arriving[0]);
    const counts = { usedBytes: 0, capacityBytes: 2 ** 40, originBytes: 0, originRate: 0, peerRate: 0 };
    const client = test.connect(nodeToken);
    await client.call(methods.heartbeat, { workerId, incarnation, ...counts, problems: [], arriving });
    await client.close();
    await test.until("the row has its byte", async () => {
      const { rollouts } = await test.client.call(methods.rollouts, { path: prod });
      return rollouts[0]?.rows[0]?.bytesDone === 1 || undefined;
    });
  });

  it("replace a version that cannot load with its successor", async () => {
    await begin({ count: 0 });
    await attach({
      id: "w1",
      onLoad: (file) => (file.path.includes("/v1/") ? { ok: false, code: "invalid", message: "no" } : { ok: true }),
    });
    publish("v1");
    await set("chat", { match: ["/m/chat"], to: "all", alias: "prod" });
    await test.until(
      "it has failed",
      async () => (await test.client.call(methods.rollouts, {})).rollouts[0]?.state === "failed" || undefined,
    );
    publish("v2");
    await leadsTo("v2");
  });

  it("take over a rollback of 0.8.2 without moving the alias or main", async () => {
    await begin();
    for (const version of ["v1", "v2"]) publish(version);
    const [v1, v2] = [{ path: "/m/chat/v1" }, { path: "/m/chat/v2" }];
    const history = [
      { timeMs: 1, by: "policy chat", from: v1, to: v2 },
      { timeMs: 2, by: "ann", from: v2, to: v1 },
    ];
    const stored = { path: prod, target: v1, version: 3, heldAt: v2, history };
    await test.journal.propose(
      encodeCommand({ kind: "set-setting", key: `alias/${prod}`, value: JSON.stringify(stored), timeMs: 2 }),
    );
    await set("chat", { match: ["/m/chat"], to: "all", alias: "prod" });
    await test.until("v2 is held", async () => (await versions())[1]?.cause === "held" || undefined);
    await test.client.call(methods.setAttributes, { path: "/m/chat", set: { "revision.main": "v2" } });
    const main = await test.client.call(methods.revision, { path: "/m/chat", revision: "main" });
    assert.deepEqual([await alias(), main.path], [stored, v2.path]);
    publish("v3");
    await leadsTo("v3");
  });

  it("hold their aliases after a restore, until a version is published or an operator resumes", async () => {
    await begin({ count: 1, clusterId: "restored.0123456789abcdef" });
    await set("chat", { match: ["/m/chat", "/m/other"], to: "all", alias: "prod" });
    publish("v1");
    await leadsTo("v1");
    // The journal as it comes from the backup of another cluster, and a store that has moved on.
    await test.master.close();
    await test.journal.propose(encodeCommand({ kind: "set-setting", key: "restore/hold", value: null, timeMs: 0 }));
    publish("v2");
    test.memory.put("other/v1/model.safetensors", new Uint8Array(10).fill(1));
    await test.restart();
    await workers[0]?.reattach();
    await test.until(
      "both are held",
      async () => (await versions()).filter(({ reason }) => reason?.includes("was restored")).length === 2 || undefined,
    );
    assert.equal(checkRollouts(await test.client.call(methods.rollouts, {}))[0]?.code, "rollout-held");
    publish("v3");
    assert.deepEqual([(await leadsTo("v3")).history.length, await alias("/m/other@prod")], [2, undefined]);
    await test.client.call(methods.changeRollout, { path: "/", action: "resume" });
    await test.until("the other model is rolled out", () => alias("/m/other@prod"));
  });

  it("keep main off rejected versions, and drive it on request", async () => {
    await begin();
    const main = async () =>
      (await test.client.call(methods.revision, { path: "/m/chat", revision: "main" })).path.slice(-2);
    const point = (name: string, version: string, rollback = false) =>
      test.client.call(methods.setAlias, { path: `/m/chat@${name}`, target: `/m/chat/${version}`, rollback });
    await set("chat", { match: ["/m/chat"], to: "all", alias: "prod" });
    for (const version of ["v1", "v2", "v3"]) {
      publish(version);
      await leadsTo(version);
    }
    await test.client.call(methods.setAttributes, { path: "/m/chat", set: { "revision.main": "v3" } });
    await point("prod", "v2", true);
    await point("debug", "v3");
    assert.equal(await main(), "v2");
    await test.client.call(methods.removeAlias, { path: prod });
    await leadsTo("v2");
    await point("main", "v1", true);
    assert.equal(await main(), "v1");
    await point("prod", "v3");
    assert.equal(await main(), "v3");
    await set("chat", { match: ["/m/chat"], to: "all", alias: "main" });
    publish("v4");
    await test.until("main is v4", async () => (await main()) === "v4" || undefined);
    assert.equal(await alias("/m/chat@main"), undefined, "main is not listed as an alias");
    await test.client.call(methods.removePolicy, { name: "chat" });
    await test.until("main is the latest upload again", async () => (await main()) === "v3" || undefined);
  });

  it("announce nothing that is half uploaded, and say what is missing", async () => {
    await begin();
    await set("chat", { match: ["/m/chat"], to: "all", alias: "prod" });
    const shard = (number: number): string => `chat/v1/model-0000${number}-of-00002.safetensors`;
    test.memory.put(shard(1), new Uint8Array(10).fill(1));
    const waiting = async (reason: RegExp): Promise<unknown> =>
      test.until(`it waits: ${reason}`, async () => {
        const [version] = await versions();
        return (version?.state === "waiting" && reason.test(version.reason ?? "")) || undefined;
      });
    await waiting(/1 of the 2 files/);
    const index = JSON.stringify({ weight_map: { a: "model-00001-of-00002.safetensors", b: "extra.safetensors" } });
    test.memory.put("chat/v1/model.safetensors.index.json", Buffer.from(index));
    test.memory.put(shard(2), new Uint8Array(10).fill(1));
    await waiting(/extra.safetensors, which .*index.json names, is missing/);
    assert.equal(await alias(), undefined);
    assert.deepEqual(test.master.notices.newest, []);
    test.memory.put("chat/v1/extra.safetensors", new Uint8Array(10).fill(1));
    await leadsTo("v1");
  });

  it("wait for the last file where they name one", async () => {
    await begin();
    await set("chat", { match: ["/m/chat"], to: "all", alias: "prod", marker: "_SUCCESS" });
    publish("v1");
    await test.until(
      "it waits",
      async () => (await versions())[0]?.reason?.includes("_SUCCESS is not there") || undefined,
    );
    test.memory.put("chat/v1/_SUCCESS", new Uint8Array(0));
    await leadsTo("v1");
  });

  it("keep a version that was overwritten in its store until the new one is ready, and can roll back to it", async () => {
    await begin({ count: 1 });
    const write = (fill: number): void => {
      for (const number of [1, 2])
        test.memory.put(`one/model-0000${number}-of-00002.safetensors`, new Uint8Array(50).fill(fill));
    };
    write(1);
    await set("one", { match: ["/m/one"], to: "all", keep: 2, alias: "prod" });
    const first = await test.until("prod leads to the first", () => alias("/m/one@prod"));
    test.memory.put("one/model-00001-of-00002.safetensors", new Uint8Array(50).fill(2));
    await test.until(
      "half of it is new",
      async () =>
        (await versions()).some(({ reason }) => reason?.includes("shards do not belong together")) || undefined,
    );
    assert.deepEqual((await alias("/m/one@prod"))?.target, first.target);
    write(3);
    const second = await test.until("prod leads to the second", async () => {
      const now = await alias("/m/one@prod");
      return now?.target.commit === first.target.commit ? undefined : now;
    });
    assert.equal(second?.history.length, 2);
    const [old, now] = await versions();
    assert.deepEqual([old?.state, old?.isInStore, old?.readyOn], ["kept", false, ["w1"]]);
    assert.deepEqual([now?.state, now?.isInStore, now?.aliases], ["ready", true, ["prod"]]);
    const commit = first.target.commit ?? "";
    await test.client.call(methods.setAlias, { path: "/m/one@prod", target: "/m/one", commit });
    const { file } = await test.client.call(methods.open, { path: "/m/one@prod/model-00001-of-00002.safetensors" });
    assert.ok(workers[0]?.held.has(file.id), "the bytes of the first version are still there");
    assert.equal((await test.client.call(methods.revision, { path: "/m/one", revision: "main" })).commit, commit);
  });

  it("do not undo a rollback when only the change times of the rejected files change", async () => {
    await begin({ count: 1 });
    const publish = async (etag: string): Promise<string> => {
      const before = (await versions()).at(-1)?.commit;
      test.memory.put("one/model.safetensors", new Uint8Array(50).fill(1), { etag });
      return test.until(`${etag} is ready`, async () => {
        const now = (await versions()).at(-1);
        return now?.publishedMs !== undefined && (now.state === "ready" || now.isRejected) && now.commit !== before
          ? now.commit
          : undefined;
      });
    };
    const reaches = (commit: string) =>
      test.until(
        `prod leads to ${commit}`,
        async () => (await alias("/m/one@prod"))?.target.commit === commit || undefined,
      );
    test.memory.put("one/config.json", Buffer.from("{}"));
    test.memory.put("one/model.safetensors", new Uint8Array(50).fill(1), { etag: "1-1e-a.a" });
    await set("one", { match: ["/m/one"], to: "all", keep: 2, alias: "prod" });
    const good = (await test.until("prod exists", () => alias("/m/one@prod"))).target.commit ?? "";
    const bad = await publish("2-1e-b.b");
    await reaches(bad);
    await test.client.call(methods.setAlias, { path: "/m/one@prod", target: "/m/one", commit: good });
    // More commits than a directory retains.
    for (let night = 0; night < 10; night++) await publish(`2-1e-b.c${night}`);
    const fixed = await publish("3-1e-d.d");
    await reaches(fixed);
    const commits = (await alias("/m/one@prod"))?.history.map(({ to }) => to.commit);
    assert.deepEqual(commits, [good, bad, good, fixed]);
  });

  it("report a lack of space, and evict the previous version only if configured to", async () => {
    await begin({ count: 0 });
    const worker = await attach({ id: "w1", capacityBytes: 250 });
    const beat = (keptBytes: number) =>
      test.client.call(methods.heartbeat, {
        ...{
          workerId: worker.id,
          incarnation: worker.incarnation,
          usedBytes: keptBytes,
          capacityBytes: 250,
          keptBytes,
        },
        ...{ originBytes: 0, originRate: 0, peerRate: 0, problems: [] },
      });
    publish("v1", 150);
    const policy = { match: ["/m/chat"], to: "all", freeAfterMs: 0, alias: "prod" };
    await set("chat", policy);
    await leadsTo("v1");
    await beat(152);
    publish("v2", 200);
    const failed = await test.until("it is said", () =>
      test.master.notices.newest.find(({ kind }) => kind === "failed"),
    );
    assert.match(JSON.stringify(failed), /no worker has room for a copy of .*v2/);
    assert.deepEqual(heldOn(worker), ["v1"]);
    assert.match(
      (await test.client.call(methods.policies, {})).policies[0]?.problems.join() ?? "",
      /no worker has room/,
    );
    await set("chat", { ...policy, makeRoom: true });
    await test.until("the first has gone", () => !heldOn(worker).includes("v1") || undefined);
    await beat(0);
    await leadsTo("v2");
  });

  it("resume wherever a leader stopped, and send no notice twice", async () => {
    await begin({ count: 0 });
    const gate = Promise.withResolvers<void>();
    const worker = await attach({ id: "w1", onLoad: () => gate.promise.then(() => ({ ok: true })) });
    publish("v1");
    await set("chat", { match: ["/m/chat"], to: "all", alias: "prod" });
    await test.until("it is being loaded", async () => (await jobOf("v1")) !== undefined || undefined);
    await test.restart();
    await worker.reattach();
    gate.resolve();
    await leadsTo("v1");
    await test.restart();
    await worker.reattach();
    publish("v2");
    await leadsTo("v2");
    assert.deepEqual(
      test.master.notices.newest.flatMap((notice) =>
        "path" in notice && notice.kind !== "rollout" ? `${notice.kind} ${notice.path.slice(-2)}` : [],
      ),
      ["published v2", "ready v2"],
    );
  });

  it("outlive a worker that is lost, and a store that fails", async () => {
    await begin({ count: 0 });
    await attach({ id: "w1" });
    const lost = await attach({ id: "w2", onLoad: () => new Promise(() => {}) });
    await set("chat", { match: ["/m/chat"], to: "all", alias: "prod" });
    const error = new HeadpondError("under-store", "the store is away", { retryable: true });
    const repair = test.store.inject({ operation: "list", fault: { kind: "error", error } });
    publish("v1");
    await test.clock.sleep(100);
    assert.equal(await alias(), undefined);
    repair();
    await test.until("it is being loaded", async () => (await jobOf("v1")) !== undefined || undefined);
    workers = workers.filter((worker) => worker !== lost);
    await lost.close();
    await leadsTo("v1");
  });

  it("report once that a version cannot be loaded, with the latest reason, however often it is retried", async () => {
    await begin({ count: 0 });
    let attempts = 0;
    const onLoad = () => ({ ok: false, code: "invalid", message: `attempt ${++attempts}` });
    await attach({ id: "w1", onLoad });
    publish("v1");
    await set("chat", { match: ["/m/chat"], to: "all" });
    await test.until("it was tried again and again", async () => {
      const [version] = await versions();
      return Number(/attempt (\d+)/.exec(version?.reason ?? "")?.[1]) > 4;
    });
    const failed = test.master.notices.newest.filter(({ kind }) => kind === "failed");
    assert.equal(failed.length, 1);
  });

  it("cancel their loads when they are removed, and leave cached files", async () => {
    await begin({ count: 0 });
    const worker = await attach({
      id: "w1",
      onLoad: (file) => (file.path.endsWith("json") ? { ok: true } : new Promise(() => {})),
    });
    publish("v1");
    await set("chat", { match: ["/m/chat"], to: "all" });
    await test.until("a part is there", () => worker.held.size === 1 || undefined);
    await test.client.call(methods.removePolicy, { name: "chat" });
    await test.until("the load is cancelled", async () => (await jobOf("v1"))?.state === "cancelled" || undefined);
    assert.equal(worker.held.size, 1);
  });

  it("load a version onto its alias's workers before the switch, on request", async () => {
    await begin();
    for (const version of ["v1", "v2"]) publish(version);
    await test.client.call(methods.load, { path: "/m/chat/v1", to: "worker=w1" });
    await test.until("v1 is there", () => workers[0]?.held.size === 2 || undefined);
    await test.client.call(methods.setAlias, { path: prod, target: "/m/chat/v1" });
    const waiting = await test.client.call(methods.setAlias, { path: prod, target: "/m/chat/v2", whenReady: true });
    assert.deepEqual([waiting.target.path, waiting.next?.path], ["/m/chat/v1", "/m/chat/v2"]);
    const { next } = await leadsTo("v2");
    assert.equal(next, undefined);
    assert.deepEqual(workers.map(heldOn), [["v1", "v2"], []]);
  });

  it("show what they would do before they do it", async () => {
    await begin();
    for (const version of ["v1", "v2"]) publish(version);
    await test.client.call(methods.load, { path: "/m/chat/v1", to: "all" });
    await test.until("v1 is there", () => workers.every(({ held }) => held.size === 2) || undefined);
    const policy = { name: "chat", match: ["/m/chat"], to: "1", freeAfterMs: 0 };
    const plan = await test.client.call(methods.planPolicies, { policy });
    assert.deepEqual(
      plan.steps.map(({ kind, path, workers: { length }, bytes, originBytes }) => [
        kind,
        path,
        length,
        bytes,
        originBytes,
      ]),
      [
        ["free", "/m/chat/v1", 2, 204, undefined],
        ["load", "/m/chat/v2", 1, 102, 102],
      ],
    );
    assert.match(plan.steps[0]?.reason ?? "", /0 ms after .*v2 is READY/);
    assert.deepEqual([plan.models, plan.loadBytes, plan.freeBytes, plan.problems], [{ chat: 1 }, 102, 204, []]);
    assert.deepEqual((await test.client.call(methods.policies, {})).policies, []);
    assert.ok(workers.every((worker) => heldOn(worker).join() === "v1"));
  });

  it("that contradict each other are refused, or named with the one that decides", async () => {
    await begin();
    publish("v1");
    await set("b", { match: ["/m/ch*"], to: "1" });
    await rejects(
      set("c", { match: ["/x", "/m/ch*/"] }),
      "already-exists",
      /policy b has the pattern \/m\/ch\* already/,
    );
    await set("a", { match: ["/m/*at"], to: "1" });
    await set("everything", { match: ["/**"], to: "all" });
    const policies = await test.until("the model is known", async () => {
      const { policies: now } = await test.client.call(methods.policies, {});
      return now.some(({ models }) => models > 0) ? now : undefined;
    });
    assert.deepEqual(
      policies.map(({ name, models }) => [name, models]),
      [
        ["a", 1],
        ["b", 0],
        ["everything", 0],
      ],
    );
    assert.match(policies[0]?.problems.join() ?? "", /b is equally specific for \/m\/chat: a applies/);
    await rejects(set("d", { match: ["/m/{a,b}"] }), "invalid", /several/);
    await rejects(set("d", { match: ["/m/a"], to: "mars" }), "invalid", /is not a valid placement/);
    await rejects(test.client.call(methods.removePolicy, { name: "d" }), "not-found", /there are a, b, everything/);
  });

  it("poll a remounted store at once, regardless of the previous mount's interval", async () => {
    await begin({ sync: "1h" });
    await set("chat", { match: ["/m/chat"], to: "all", alias: "prod" });
    await test.until("its store was looked at", () => test.store.requests("head") > 0 || undefined);
    publish("v1");
    await test.client.call(methods.unmount, { path: "/m" });
    await test.mount({ sync: "1h" });
    await leadsTo("v1");
  });

  it("reload a freed version when its alias is rolled back to it", async () => {
    await begin();
    await set("chat", { match: ["/m/chat"], to: "all", freeAfterMs: 0, alias: "prod" });
    for (const version of ["v1", "v2", "v3"]) {
      publish(version);
      await leadsTo(version);
    }
    await test.until("v1 is freed", () => workers.every((worker) => heldOn(worker).join() === "v2,v3") || undefined);
    await test.client.call(methods.setAlias, { path: prod, target: "/m/chat/v1", whenReady: true });
    await leadsTo("v1");
    assert.ok(workers.every((worker) => heldOn(worker).includes("v1")));
  });
});
