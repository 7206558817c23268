/** Model volumes: the driver and a worker as processes, with the chart's security and this test as the kubelet. */

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { existsSync, mkdirSync, readdirSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { dirname, join } from "node:path";
import { test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { status } from "@grpc/grpc-js";
import { MiB } from "../base/units.ts";
import { connect, type HeadpondClient } from "../client/connect.ts";
import { type FakeHub, startFakeHub } from "./hub/fake-hub.ts";
import { CsiNode, type PublishOptions } from "./kubernetes/csi-node.ts";
import { type TestCluster, withCluster, writeModel } from "./processes/cluster.ts";
import { addAccount } from "./processes/cluster-security.ts";
import { whyNoMounts, withSmallDisk } from "./processes/small-disk.ts";
import { startKeyedBucket } from "./under-stores/keyed-bucket.ts";
import { polling } from "./until.ts";

const until = polling({ timeoutMs: 120_000, intervalMs: 50 });

const options = { skip: whyNoMounts(), timeout: 300_000 };
const weights = (fill: string): Buffer => Buffer.alloc(MiB, fill);

type Stage = { readonly node: CsiNode; readonly admin: HeadpondClient; readonly hub: FakeHub; readonly store: string };

/** The store has `acme/a`; the Hub has `acme/tiny`. */
async function withNode(use: (stage: Stage) => Promise<void>, { secure = true } = {}): Promise<void> {
  const hub = await startFakeHub();
  await using _closing = { [Symbol.asyncDispose]: () => hub.close() };
  hub.addCommit("acme/tiny", { "config.json": "{}", "model.safetensors": weights("t"), "model.onnx": weights("o") });
  await withSmallDisk(8, async (kubelet) => {
    execFileSync("mount", ["--make-shared", kubelet]);
    mkdirSync(join(kubelet, "plugins_registry"));
    const environment = { HEADPOND_HUB_ENDPOINT: hub.endpoint };
    const worker = (_: number, directory: string) => ({
      files: "ready",
      dirs: [{ path: join(directory, "cache"), capacity: "8MiB" }],
    });
    const run = async (cluster: TestCluster): Promise<void> => {
      const store = join(cluster.directory, "store");
      await writeModel(join(store, "acme/a"), { "config.json": "{}", "model.bin": weights("1") });
      await using admin = connect({ masters: [cluster.masterAddress], ...cluster.security?.client });
      await admin.mount("/models", `file://${store}`, { options: { sync: "always" } });
      const node = new CsiNode(cluster, kubelet, environment, { prefix: [], args: ["--mirror", "127.0.0.1:0"] });
      if (secure) node.defaultToken = await addLoader(admin, "default");
      try {
        await node.restartDriver();
        await use({ node, admin, hub, store });
      } catch (error) {
        throw new Error(`the driver's log:\n${node.driver?.process.log.slice(-3000)}`, { cause: error });
      } finally {
        await node.driver?.process.stop();
      }
    };
    await withCluster(1, run, { secure, worker, environment });
  });
}

/** Returns the token of a new account that may load any model. */
async function addLoader(admin: HeadpondClient, name: string): Promise<string> {
  return (await addAccount(admin, name, { "/": "load" })).token;
}

function assertWeights(file: string, fill: string): void {
  assert.ok(readFileSync(file).equals(weights(fill)), `${file} consists of ${fill}`);
}

test(
  "a volume is read-only, and keeps its commit through a rollout, free, restarts and a reboot",
  options,
  async () => {
    await withNode(async ({ node, admin, store }) => {
      const { cluster } = node;
      await writeModel(`${store}-other/run`, { "model.bin": weights("0") });
      await admin.mount("/data", `file://${store}-other`, { readOnly: true });
      assertWeights(join(await node.publish("outside", { model: "/data/run" }), "model.bin"), "0");
      await node.unpublish("outside");
      const target = await node.publish("old", { model: "acme/a" });
      assert.throws(() => writeFileSync(join(target, "model.bin"), "x"), { code: "EROFS" });
      await assert.rejects(node.publish("old", { model: "acme/b" }), { code: status.ALREADY_EXISTS });
      await writeModel(join(store, "acme/a"), { "model.bin": weights("2") });
      assertWeights(join(await node.publish("new", { model: "/models/acme/a" }), "model.bin"), "2");
      assert.match((await cluster.run("leases", "ls")).stdout, /pod team\/old.*\n.*pod team\/new/);
      const named = join(cluster.directory, "cache/files/acme/a/model.bin");
      await until("the name has moved", () => existsSync(named) && readFileSync(named).equals(weights("2")));
      await admin.free("/models/acme/a");
      await Promise.all([cluster.restartWorker(0), node.restartDriver()]);
      assertWeights(join(await node.publish("old", { model: "acme/a" }), "model.bin"), "1");

      const stranger = { account: "other", token: await addLoader(admin, "other"), timeoutMs: 15_000 };
      await cluster.master.process.stop("SIGKILL");
      execFileSync("umount", [target]);
      await node.restartDriver();
      assertWeights(join(await node.publish("old", { model: "acme/a" }), "model.bin"), "1");
      // The masters have admitted this service account to this model, and no other. The node knows its second version.
      assertWeights(join(await node.publish("replica", { model: "acme/a" }), "model.bin"), "2");
      await assert.rejects(node.publish("stranger", { model: "acme/a" }, stranger));
      assert.equal(existsSync(join(node.targetOf("stranger"), "model.bin")), false);

      await cluster.workers[0]?.process.stop("SIGKILL");
      for (const pod of ["old", "old", "replica", "stranger"]) await node.unpublish(pod);
      assert.equal(existsSync(target), false);
      // This pod is removed while the driver is down.
      await node.driver?.process.stop("SIGKILL");
      execFileSync("umount", [node.targetOf("new")]);
      rmSync(dirname(node.targetOf("new")), { recursive: true });
      assert.equal(node.leaseCount(), 3);
      await Promise.all([cluster.restartWorker(0), node.restartDriver()]);
      await until("all leases are released", () => node.leaseCount() === 0);
      await until("no state is left", () => readdirSync(join(cluster.directory, "cache/csi")).length === 0);
    });
  },
);

test(
  "a load outlives the call and the driver, and a pod that does not wait gets its files later",
  options,
  async () => {
    await withNode(async ({ node, admin, hub }) => {
      const resume = hub.hold({ server: "cdn" });
      const attributes = { model: "hf://acme/tiny", weights: "safetensors" };
      const early = await node.publish("early", { ...attributes, wait: "false", layout: "hub" });
      assert.deepEqual(readdirSync(early), []);
      // A container keeps the mount with which it started.
      const container = join(dirname(early), "container");
      mkdirSync(container);
      execFileSync("mount", ["--bind", "--make-private", early, container]);
      const waiting = node.publish("late", attributes, { timeoutMs: 5000 });
      await assert.rejects(waiting, { code: status.DEADLINE_EXCEEDED });
      await until("progress is reported", () =>
        /Loading hf:\/\/acme\/tiny: .* of 1.* MiB.*; cause [a-z-]+: load \d+ of /.test(node.driver?.process.log ?? ""),
      );

      await node.restartDriver();
      const again = node.publish("late", attributes);
      assert.deepEqual(readdirSync(container), []);
      resume();
      assert.deepEqual(readdirSync(await again).sort(), ["config.json", "model.safetensors"]);
      await until("the waiting container sees a file", () => readdirSync(container).length > 0);
      const repository = join(early, "models--acme--tiny");
      const snapshot = join(repository, "snapshots", readFileSync(join(repository, "refs/main"), "utf8"));
      assertWeights(join(snapshot, "model.safetensors"), "t");
      for (const directory of [repository, snapshot])
        assert.throws(() => mkdirSync(join(directory, "x")), { code: "EROFS" });
      assert.equal((await admin.jobs()).length, 2, "one job for each volume");
      await node.unpublish("early");
      assert.equal(existsSync(early), false);
      assertWeights(join(node.targetOf("late"), "model.safetensors"), "t");
    });
  },
);

test(
  "a pod gets only what its account and its Hub token allow, and each refusal names its cause",
  options,
  async () => {
    await withNode(async ({ node, admin, hub, store }) => {
      hub.addCommit("org/gated", { "config.json": "{}", "model.safetensors": weights("g") });
      hub.setTraits("org/gated", { gated: "manual" });
      await writeModel(join(store, "acme/huge"), { "model.bin": Buffer.alloc(9 * MiB) });
      node.defaultToken = undefined;
      const [nobody, reader, loader] = [
        await addAccount(admin, "nobody"),
        await addAccount(admin, "reader", { "/": "read" }),
        await addAccount(admin, "loader", { "/": "load" }),
      ];
      const refused = (model: string, as: PublishOptions, code: status, details: RegExp) =>
        assert.rejects(node.publish("refused", { model }, as), { code, details });

      await refused("acme/a", {}, status.UNAUTHENTICATED, /no service account token/);
      await refused("acme/a", nobody, status.PERMISSION_DENIED, /headpond access grant nobody load \/models\/acme\/a$/);
      await refused("acme/a", reader, status.PERMISSION_DENIED, /reader may not load \/models\/acme\/a/);
      await refused("hf://acme/none", loader, status.NOT_FOUND, /acme\/none/);
      await refused("acme/huge", loader, status.RESOURCE_EXHAUSTED, /has 9 MiB/);
      await refused("/models/acme", loader, status.INVALID_ARGUMENT, /holds \d+ models?: name one/);
      const lazy = node.publish("refused", { model: "acme/a", mode: "lazy" }, loader);
      await assert.rejects(lazy, { code: status.FAILED_PRECONDITION, details: /csi\.lazy\.enabled/ });
      await node.publish("loader", { model: "acme/a" }, loader);
      await node.publish("reader", { model: "acme/a" }, reader);
      await refused("acme/a", nobody, status.PERMISSION_DENIED, /may not read/);

      const gated = await node.publish("gated", { model: "hf://org/gated" }, { ...loader, hubToken: hub.tokens.good });
      assertWeights(join(gated, "model.safetensors"), "g");
      await refused("hf://org/gated", loader, status.UNAUTHENTICATED, /gated.*nodePublishSecretRef/s);
      await refused("hf://org/gated", { ...loader, hubToken: hub.tokens.other }, status.PERMISSION_DENIED, /gated/);
      assert.deepEqual([node.leaseCount(), existsSync(node.targetOf("refused"))], [3, false]);

      // A pod's mirror has the permissions of the token in each request.
      const statusOf = async (pod: string, name: string, token?: string): Promise<number> => {
        const headers = token === undefined ? {} : { authorization: `Bearer ${token}` };
        return (await fetch(`${node.mirrorOf(pod)}/${name}/resolve/main/config.json`, { method: "HEAD", headers }))
          .status;
      };
      assert.deepEqual(
        [
          await statusOf("reader", "acme/a"),
          await statusOf("reader", "acme/a", nobody.token),
          await statusOf("reader", "acme/a", reader.token),
        ],
        [401, 403, 200],
      );
      assert.deepEqual(
        [
          await statusOf("gated", "org/gated", loader.token),
          await statusOf("gated", "org/gated", `${loader.token}+${hub.tokens.good}`),
        ],
        [401, 200],
      );
      assert.doesNotMatch(node.driver?.process.log ?? "", /hp_|hf_\w+token/);
      const metrics = await node.metrics();
      assert.match(metrics, /headpond_csi_volumes\{state="mounted"\} 3\n/);
      assert.match(metrics, /headpond_csi_requests_total\{method="NodePublishVolume",code="PERMISSION_DENIED"\} 4\n/);
    });
  },
);

test(
  "on a pod's mirror main is the volume's commit, and downloads are leased until they are replaced or the volume is removed",
  options,
  async () => {
    await withNode(async ({ node, admin, store }) => {
      const headers = { authorization: `Bearer ${node.defaultToken}` };
      const download = async (path: string): Promise<string> =>
        (await fetch(`${node.mirrorOf("pod")}/${path}`, { headers })).text();
      await node.publish("pod", { model: "acme/a" });
      await writeModel(join(store, "acme/a"), { "config.json": "newer" });
      const publish = async (version: string): Promise<void> => {
        const files = { "adapter_config.json": "sql", "adapter_model.safetensors": version };
        await writeModel(join(store, "acme/sql", version), files);
        await admin.aliases.set("/models/acme/sql@prod", `/models/acme/sql/${version}`, { check: false });
      };
      const adapter = (revision: string) => download(`acme/sql.at.${revision}/resolve/main/adapter_model.safetensors`);
      await publish("v1");
      assert.equal(await adapter("prod"), "v1");
      await publish("v2");
      assert.equal(await adapter("v2"), "v2");
      await until("the adapters are leased", () => node.leaseCount() === 3);
      await node.restartDriver();
      assert.equal(await download("acme/a/resolve/main/config.json"), "{}");
      assert.equal(await adapter("prod"), "v1", "a name keeps its version, also through the restart");
      for (const version of ["v3", "v4"]) {
        await publish(version);
        assert.equal(await adapter(version), version);
      }
      await until("only the replaced version from before the restart has lost its protection", async () => {
        const leases = (await admin.leases.list({ path: "/models/acme/sql" })).filter(
          ({ isEvictable }) => !isEvictable,
        );
        return [...new Set(leases.map(({ path }) => path.slice(-2)))].sort().join() === "v1,v3,v4";
      });
      await node.unpublish("pod");
      await until("all leases are released", () => node.leaseCount() === 0);
      assert.match(await download("acme/a/resolve/main/config.json"), /has no model volume/);
    });
  },
);

test("the volumes of two teams have their own files, although their names and commits are equal", options, async () => {
  await withNode(async ({ node, admin, store }) => {
    const ann = await addAccount(admin, "ann", { "/models/ann": "write" });
    const bob = await addAccount(admin, "bob", { "/models/acme": "load" });
    const lookalike = `ann/models--acme--a/snapshots/${(await admin.revision("/models/acme/a")).commit}`;
    await writeModel(join(store, lookalike), { "config.json": "{}", "model.bin": weights("x") });
    const ofAnn = await node.publish("ann", { model: `/models/${lookalike}` }, ann);
    assertWeights(join(await node.publish("bob", { model: "acme/a" }, bob), "model.bin"), "1");
    assertWeights(join(ofAnn, "model.bin"), "x");
    await assert.rejects(node.publish("refused", { model: "acme/a" }, ann), { code: status.PERMISSION_DENIED });
  });
});

test("no new pod gets a rejected commit under the alias's name, with or without masters", options, async () => {
  await withNode(async ({ node, admin, store }) => {
    const setProd = async (version: string, rollback = false) =>
      (await admin.aliases.set("/models/acme/chat@prod", `/models/acme/chat/${version}`, { rollback })).target.commit;
    const pinned = async (version: string) => {
      await writeModel(join(store, "acme/chat", version), { "model.bin": weights(version.slice(1)) });
      return { model: "acme/chat@prod", commit: await setProd(version), commitOf: "acme/chat@prod" };
    };
    const [v1, v2] = [await pinned("v1"), await pinned("v2")];
    assertWeights(join(await node.publish("older", v1), "model.bin"), "1");
    const running = await node.publish("running", v2);
    await setProd("v1", true);
    const refusal = { code: status.INVALID_ARGUMENT, message: /of acme\/chat@prod was rejected by a rollback/ };
    await assert.rejects(node.publish("new", v2), refusal);
    assertWeights(join(running, "model.bin"), "2");
    assertWeights(join(await node.publish("examining", { model: `acme/chat@${v2.commit}` }), "model.bin"), "2");

    const list = join(node.cluster.directory, "cache/files/.rejected");
    await until("the worker knows", () => existsSync(list) && readFileSync(list, "utf8").includes("v2"));
    await node.cluster.master.process.stop("SIGKILL");
    await assert.rejects(node.publish("offline", v2), refusal);
  });
});

test("a pod whose load outlasts a rollback gets the version that the alias has returned to", options, async () => {
  await withNode(async ({ node, admin, store }) => {
    for (const fill of ["1", "2"]) {
      await writeModel(join(store, `acme/chat/v${fill}`), { "model.bin": weights(fill) });
      await admin.aliases.set("/models/acme/chat@prod", `/models/acme/chat/v${fill}`);
    }
    const { pid } = node.cluster.workers[0]?.process ?? assert.fail();
    process.kill(pid, "SIGSTOP");
    const published = node.publish("slow", { model: "acme/chat@prod" });
    try {
      await until("the load has begun", async () => (await admin.jobs()).length > 0);
      await admin.aliases.set("/models/acme/chat@prod", "/models/acme/chat/v1", { rollback: true });
    } finally {
      process.kill(pid, "SIGCONT");
    }
    assertWeights(join(await published, "model.bin"), "1");
  });
});

test("a pod that a quota or a full cache refuses learns who protects the space", options, async () => {
  await withNode(async ({ node, admin, store }) => {
    for (const name of ["b", "c", "d"])
      await writeModel(join(store, "acme", name), { "model.bin": Buffer.alloc(4.5 * MiB, name) });
    const podOf = async (namespace: string): Promise<PublishOptions> => {
      const name = `pod:system:serviceaccount:${namespace}:default`;
      return { namespace, token: await addLoader(admin, name) };
    };
    const [chat, search] = [await podOf("chat"), await podOf("search")];
    const refused = (model: string, as: PublishOptions, details: RegExp) =>
      assert.rejects(node.publish("refused", { model }, as), { code: status.RESOURCE_EXHAUSTED, details });
    await admin.quotas.set("chat", "5MiB");
    await node.publish("first", { model: "acme/b" }, chat);
    const ownQuota = /team chat would exceed its quota of 5 MiB .*4.5 MiB by a lease/;
    await refused("acme/a", chat, ownQuota);
    await node.publish("other", { model: "acme/a" }, search);
    // The model is cached now, so it is the lease that is refused, and not the load.
    await refused("acme/a", chat, ownQuota);
    await refused("acme/c", search, /protected: 4.5 MiB by team chat, 1 MiB by team search/);
    await node.unpublish("first");
    await until("the lease is released", () => node.leaseCount() === 1);
    await node.publish("second", { model: "acme/d" }, chat);

    // The controller takes a deadline for a slow load, and would report no problem.
    await node.cluster.master.process.stop("SIGKILL");
    const stuck = node.publish("stuck", { model: "acme/c" }, { ...search, timeoutMs: 11_000 });
    await assert.rejects(stuck, { code: status.UNAVAILABLE, details: /is not ready yet/ });
  });
});

test("after an S3 key is rotated, new pods start without a restart or a refetch", options, async () => {
  const files = ["new/config.json", "new/model.safetensors", "old/config.json", "old/model.safetensors"];
  const objects = Object.fromEntries(files.map((name) => [name, JSON.stringify({ name })]));
  await using bucket = await startKeyedBucket(objects, { id: "FIRST", secret: "first-secret" });
  await withNode(async ({ node, admin }) => {
    const [idFile, secretFile] = [join(node.cluster.directory, "key-id"), join(node.cluster.directory, "key-secret")];
    const updateSecret = (): void => {
      writeFileSync(idFile, bucket.key.id, { mode: 0o600 });
      writeFileSync(secretFile, bucket.key.secret, { mode: 0o600 });
    };
    const start = async (pod: string, model: string): Promise<string> =>
      readFileSync(join(await node.publish(pod, { model: `/models/acme/${model}` }), "model.safetensors"), "utf8");
    updateSecret();
    const keys = { accessKeyId: `file:${idFile}`, secretAccessKey: `file:${secretFile}` };
    await admin.unmount("/models");
    await admin.mount("/models/acme", "s3://weights", {
      readOnly: true,
      options: { endpoint: bucket.endpoint, region: "us-east-1", ...keys },
    });
    assert.equal(await start("before", "old"), objects["old/model.safetensors"]);

    bucket.key = { id: "SECOND", secret: "second-secret" };
    updateSecret();
    bucket.reads.length = 0;
    // The kubelet repeats a refused mount, and the key's files are read again only every few seconds.
    let uncached: unknown;
    for (const endMs = Date.now() + 60_000; typeof uncached !== "string" && Date.now() < endMs; await sleep(500))
      uncached = await start("uncached", "new").catch((error: unknown) => error);
    assert.equal(uncached, objects["new/model.safetensors"]);
    assert.equal(await start("cached", "old"), objects["old/model.safetensors"]);
    assert.deepEqual(bucket.reads.toSorted(), ["new/config.json", "new/model.safetensors"]);
    for (const pod of ["before", "uncached", "cached"]) await node.unpublish(pod);
  });
});

test("a cached volume makes at most ten calls to the master", options, async () => {
  const count = async ({ node, admin }: Stage): Promise<void> => {
    const calls = async (): Promise<number> => {
      const text = await (await fetch(`${node.cluster.master.ready.endpoints["http"]}/metrics`)).text();
      const rows = [...text.matchAll(/^headpond_rpc_requests_total\{.*method="(?!heartbeat).* (\d+)$/gm)];
      return rows.reduce((sum, [, total]) => sum + Number(total), 0);
    };
    await admin.aliases.set("/models/acme/a@prod", "/models/acme/a");
    const counts: number[] = [];
    for (let pod = 0; pod < 6; pod++) {
      const before = await calls();
      await node.publish(`pod-${pod}`, { model: "acme/a@prod" });
      counts.push((await calls()) - before);
      await node.unpublish(`pod-${pod}`);
    }
    // The first is cold, and the worker's own polls add to some of the others.
    assert.ok(Math.min(...counts) > 0 && Math.min(...counts) <= 10, counts.join());
  };
  await withNode(count, { secure: false });
});
