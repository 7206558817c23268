/** Compile cache volumes with real mounts, and a cluster with access control. The test is the kubelet and the API server. */

import assert from "node:assert/strict";
import fs from "node:fs";
import { dirname, join } from "node:path";
import { test } from "node:test";
import type { V1Container, V1Pod } from "@kubernetes/client-node";
import { parsePath } from "../../base/path.ts";
import { MiB } from "../../base/units.ts";
import { connect } from "../../client/connect.ts";
import { NodeDisk } from "../../io/disk/node-disk.ts";
import { silentLogger } from "../../io/logger.ts";
import { Metrics } from "../../io/metrics.ts";
import { NodeClock } from "../../io/node-clock.ts";
import { LinuxBindMounts } from "../../io/system/bind-mounts.ts";
import { type TestCluster, withCluster, writeModel } from "../../testing/processes/cluster.ts";
import { addAccount } from "../../testing/processes/cluster-security.ts";
import { whyNoMounts, withSmallDisk } from "../../testing/processes/small-disk.ts";
import { polling } from "../../testing/until.ts";
import { driverName } from "../csi/protocol.ts";
import { parseCompileCacheRequest } from "../csi/volume-request.ts";
import type { VolumeRecord } from "../csi/volume-store.ts";
import { CompileCaches, type CompileCachesDependencies } from "./compile-caches.ts";
import { compileCacheLimits } from "./limits.ts";
import { CompileCacheMetrics } from "./metrics.ts";
import { PodKeys } from "./pod-keys.ts";

const until = polling({ timeoutMs: 60_000, intervalMs: 20 });
const limits = { ...compileCacheLimits, volumeBytesMax: 4 * MiB, volumeFilesMax: 100, pollMinMs: 20, stableMs: 50 };

type PodOptions = {
  readonly account?: "writer" | "reader" | "stranger";
  readonly namespace?: string;
  readonly container?: Partial<V1Container>;
  readonly labels?: Record<string, string>;
  readonly version?: string;
  readonly layout?: "hub";
  /** Its model comes from a claim, and is not on the node yet. */
  readonly isLoadingClaim?: true;
  readonly hasProbe?: false;
};

async function startNode(cluster: TestCluster, kubelet: string) {
  const at = (path: string): string => join(cluster.directory, path);
  const options = { masters: [cluster.masterAddress], ...cluster.security?.client };
  const admin = connect(options);
  for (const [version, config] of Object.entries({ v1: "{}", v2: "{}", v3: '{"layers":2}' })) {
    await writeModel(at(`models/acme/chat/${version}`), { "config.json": config, "model.bin": version });
  }
  fs.mkdirSync(at("artifacts"));
  for (const name of ["models", "artifacts"]) await admin.mount(`/${name}`, `file://${at(name)}`);
  const accounts = {
    writer: await addAccount(admin, "writer", { "/artifacts/team": "write", "/artifacts/other": "write" }),
    reader: await addAccount(admin, "reader", { "/artifacts/team": "read" }),
    stranger: await addAccount(admin, "stranger", { "/artifacts/other": "write" }),
  };
  const pods = new Map<string, { object: V1Pod; model: VolumeRecord; events: string[]; reads: number }>();
  const podOf = (name: string) => pods.get(name) ?? assert.fail(name);
  const nodeLabels: Record<string, string> = {};
  const csi = { driver: driverName, volumeAttributes: { model: "acme/chat" } };
  const clock = new NodeClock();
  const keys = new PodKeys({
    api: {
      readNamespacedPod: async ({ name }) => {
        podOf(name).reads++;
        return podOf(name).object;
      },
      readNamespacedPersistentVolumeClaim: async () => ({ spec: { volumeName: "bound" } }),
      readPersistentVolume: async () => ({ spec: { csi: { ...csi, volumeHandle: "h" } } }),
      listNode: async () => ({ items: [{ metadata: { labels: nodeLabels } }] }),
    },
    findAccelerators: async () => ({ ids: [], name: undefined }),
    modelVolumesOf: (uid) => [podOf(uid).model],
    nodeName: "n",
    node: admin,
    clock,
  });
  const mounts = new LinuxBindMounts();
  let registry: Metrics;
  const open = (changes: Partial<CompileCachesDependencies>) => {
    registry = new Metrics();
    return CompileCaches.open({
      ...{ keys, limits, mounts, clock, node: admin, disk: new NodeDisk(), logger: silentLogger },
      root: parsePath("/artifacts"),
      keepUnusedMs: 3_600_000,
      directory: join(kubelet, "state"),
      connectAs: (token) => connect({ ...options, token }),
      metrics: new CompileCacheMetrics(registry),
      events: { record: ({ name }, { reason, message }) => void podOf(name).events.push(`${reason}: ${message}`) },
      ...changes,
    });
  };
  let caches = await open({});
  const targetOf = (name: string): string => join(kubelet, "pods", name, "kernels/mount");
  const remove = async (name: string): Promise<void> => {
    await caches.release(targetOf(name));
    await mounts.unmount(targetOf(name));
  };

  const start = async (compileCache: string, given: PodOptions = {}) => {
    const { account = "writer", namespace = "team", version = "v1", layout = "flat", labels = {} } = given;
    const name = `pod-${pods.size}`;
    const volumeMounts = ["kernels", "model", `token-of-${name}`].map((volume) => ({
      name: volume,
      mountPath: `/${volume}`,
    }));
    const probe = given.hasProbe ?? { readinessProbe: {} };
    const env = [{ name: "LWS_LEADER_ADDRESS", value: name }];
    const containers = [
      { name: "main", image: "vllm:1", args: ["--api-key=SECRET"], env, volumeMounts, ...probe, ...given.container },
    ];
    const volumes = [
      { name: "model", ...(given.isLoadingClaim ? { persistentVolumeClaim: { claimName: "c" } } : { csi }) },
    ];
    const object: V1Pod = {
      metadata: { uid: name, labels },
      spec: { containers, volumes, securityContext: { runAsUser: 1234 } },
    };
    const state = given.isLoadingClaim
      ? { target: "/bound/mount", model: { path: `/models/acme/chat/${version}` }, jobId: 1 }
      : { target: "/model/mount", exported: { directory: at(`models/acme/chat/${version}`) }, commit: version };
    const events: string[] = [];
    pods.set(name, { object, model: { spec: { layout }, ...state } as unknown as VolumeRecord, events, reads: 0 });
    const target = targetOf(name);
    fs.mkdirSync(dirname(target), { recursive: true });
    const call = { volumeId: "v", targetPath: target, volumeCapability: {}, volumeContext: { compileCache } };
    const pod = { name, namespace, uid: name, serviceAccount: account };
    const publish = () =>
      caches.publish({ ...(parseCompileCacheRequest(call) ?? assert.fail()), pod, token: accounts[account].token });
    await publish();
    const becomeReady = (imageID = "vllm@sha256:1"): void => {
      const containerStatuses = [{ name: "main", image: "", imageID, ready: true, restartCount: 0 }];
      object.status = { conditions: [{ type: "Ready", status: "True" }], containerStatuses };
    };
    const crash = (restartCount: number): void => {
      const status = { name: "main", image: "", imageID: "vllm@sha256:1", ready: false, restartCount };
      object.status = { containerStatuses: [{ ...status, state: { waiting: { reason: "CrashLoopBackOff" } } }] };
    };
    const write = (content: string | Buffer): void => {
      fs.mkdirSync(join(target, "vllm"), { recursive: true });
      fs.writeFileSync(join(target, "vllm/kernel"), content);
    };
    const hasEvent = (pattern: RegExp) =>
      until(`an event like ${pattern}`, () => pattern.test(events.join("\n"))).catch(() =>
        assert.fail(events.join("\n")),
      );
    const save = async (content: string, imageID?: string): Promise<void> => {
      write(content);
      becomeReady(imageID);
      await hasEvent(/CompileCacheSaved/);
    };
    const kernel =
      fs.readdirSync(target).length === 0 ? undefined : fs.readFileSync(join(target, "vllm/kernel"), "utf8");
    return {
      target,
      kernel,
      events,
      publish,
      write,
      becomeReady,
      crash,
      hasEvent,
      save,
      reads: () => podOf(name).reads,
      remove: () => remove(name),
    };
  };
  const removePods = async (): Promise<void> => {
    for (const name of pods.keys()) await remove(name);
  };
  return {
    admin,
    nodeLabels,
    start,
    removePods,
    metrics: () => registry.text(),
    /** The namespace paths of a cache's files in the store. */
    stored: (name: string, file = "{content,manifest.json}") =>
      fs.globSync(`artifacts/team/${name}/**/${file}`, { cwd: cluster.directory }).map((path) => `/${path}`),
    finishedCount: () =>
      fs
        .globSync(`${kubelet}/state/volumes/*.json`)
        .filter((path) => fs.readFileSync(path, "utf8").includes("isFinished")).length,
    restart: async (changes: Partial<CompileCachesDependencies> = {}): Promise<void> => {
      await caches.close();
      caches = await open(changes);
    },
    [Symbol.asyncDispose]: () => removePods().then(() => admin.close()),
  };
}

test("compile cache volumes", { skip: whyNoMounts(), timeout: 300_000 }, async (t) => {
  const run = async (cluster: TestCluster, kubelet: string): Promise<void> => {
    await using node = await startNode(cluster, kubelet);
    const { start, stored, admin } = node;
    t.afterEach(() => node.removePods().then(() => node.restart()));

    await t.test("a set is saved when the pod is ready, also after a restart of the driver", async () => {
      const first = await start("chat");
      await first.hasEvent(/CompileCacheMiss/);
      first.write("half");
      await node.restart();
      await first.publish();
      assert.deepEqual(fs.readdirSync(first.target), ["vllm"]);
      await until("the driver has polled the pod often", () => first.reads() > 10);
      assert.deepEqual(stored("chat"), []);
      await first.save("compiled");
      assert.doesNotMatch(fs.readFileSync(cluster.directory + stored("chat", "manifest.json")[0], "utf8"), /SECRET/);
      const second = await start(" Chat");
      assert.equal(second.kernel, "compiled");
      assert.partialDeepStrictEqual(
        { ...fs.statSync(join(second.target, "vllm/kernel")) },
        { uid: 1234, mode: 0o100666 },
      );
      assert.match(await node.metrics(), /mounts_total\{result="restored"\} 1$.*saves_total\{result="saved"\} 1$/ms);
    });

    await t.test(
      "the next checkpoint gets it, also during its load, and a pod with other inputs does not",
      async () => {
        assert.equal((await start("chat", { version: "v2" })).kernel, "compiled");
        assert.equal((await start("chat", { version: "v2", isLoadingClaim: true })).kernel, "compiled");
        const others: PodOptions[] = [
          { version: "v3" },
          { version: "v3", isLoadingClaim: true },
          { namespace: "other" },
          { container: { image: "vllm:2" } },
          { container: { args: ["-tp", "2"] } },
          { container: { command: ["sglang"] } },
          { container: { env: [{ name: "VLLM_USE_DEEP_GEMM", value: "1" }] } },
          { container: { resources: { limits: { "nvidia.com/mig-1g.10gb": "1" } } } },
          { labels: { "leaderworkerset.sigs.k8s.io/worker-index": "1" } },
        ];
        for (const other of others)
          assert.match((await start("chat", other)).events.join(), /^CompileCacheMiss/, JSON.stringify(other));
        node.nodeLabels["nvidia.com/gpu.product"] = "NVIDIA-H200";
        assert.match((await start("chat")).events.join(), /^CompileCacheMiss/);
        delete node.nodeLabels["nvidia.com/gpu.product"];
      },
    );

    await t.test(
      "restoring needs read, saving needs write, and no name or link leads to another namespace",
      async () => {
        const stranger = await start("chat", { account: "stranger" });
        assert.equal(stranger.kernel, undefined);
        await stranger.hasEvent(/stranger may not read \/artifacts\/team\/chat: .*access grant/);
        assert.equal((await start("chat", { account: "reader" })).kernel, "compiled");
        const reader = await start("grants", { account: "reader" });
        await reader.hasEvent(
          /is not saved, which needs: headpond access grant reader write \/artifacts\/team\/grants$/,
        );
        reader.write("unwanted");
        reader.becomeReady();
        await (await start("grants")).save("wanted");
        assert.equal(reader.reads(), 1, "the driver does not even follow it");
        await (await start("../team/chat", { namespace: "other" })).hasEvent(/starts empty: name it with/);
        await admin.mkdir("/artifacts/other");
        await admin.symlink("../team/chat", "/artifacts/other/chat");
        const linked = await start("chat", { namespace: "other", account: "stranger" });
        assert.equal(linked.kernel, undefined);
        linked.write("unwanted");
        linked.becomeReady("vllm@sha256:2");
        await linked.hasEvent(/CompileCacheNotSaved/);
        assert.equal((await start("chat")).kernel, "compiled");
      },
    );

    await t.test("ten pods leave one set, also when they replace that of an earlier image", async () => {
      for (const digest of ["vllm@sha256:1", "vllm@sha256:2"]) {
        const pods = await Promise.all(Array.from({ length: 10 }, () => start("many")));
        for (const pod of pods) pod.write(digest);
        for (const pod of pods) pod.becomeReady(digest);
        await until("all have finished", () => node.finishedCount() === pods.length);
        assert.equal(pods.filter(({ events }) => events.join().includes("CompileCacheSaved")).length, 1);
        assert.equal(stored("many").length, 2);
        assert.equal((await start("many")).kernel, digest);
        await node.removePods();
      }
    });

    await t.test("a pod without a probe saves again what it compiles later", async () => {
      const pod = await start("early", { hasProbe: false });
      await pod.save("little");
      pod.write("everything");
      await pod.hasEvent(/CompileCacheSaved.*CompileCacheSaved/s);
      assert.equal((await start("early")).kernel, "everything");
      assert.equal(stored("early").length, 2);
    });

    await t.test(
      "an engine that sees its commit starts with the shared set, and saves one for that commit",
      async () => {
        await (await start("hub", { layout: "hub" })).save("of v1");
        const next = await start("hub", { layout: "hub", version: "v2" });
        assert.equal(next.kernel, "of v1");
        await next.save("of v2");
        for (const version of ["v1", "v2"])
          assert.equal((await start("hub", { layout: "hub", version })).kernel, `of ${version}`);
      },
    );

    await t.test("a damaged set gives an empty directory and an event, and is replaced", async () => {
      const escaping = (path: string) =>
        fs.readFileSync(cluster.directory + path, "utf8").replace("vllm/kernel", "../kernel");
      const damages: [string, (path: string) => Promise<unknown>][] = [
        ["content", (path) => admin.write(path, Buffer.from("COMPILED"))],
        ["content", (path) => admin.remove(path)],
        ["content", (path) => fs.promises.truncate(cluster.directory + path, 3).then(() => admin.free(path))],
        ["manifest.json", (path) => admin.write(path, Buffer.from("{"))],
        ["manifest.json", (path) => admin.write(path, Buffer.from(escaping(path)))],
      ];
      for (const [file, damage] of damages) {
        await damage(stored("chat", file)[0] ?? "");
        const pod = await start("chat");
        assert.equal(pod.kernel, undefined);
        await pod.hasEvent(/CompileCacheUnavailable: .*the set is damaged/);
        await pod.save("compiled");
        assert.equal(stored("chat").length, 2);
      }
    });

    await t.test("an engine that keeps crashing with a set restarts without it, and then replaces it", async () => {
      await (await start("crash")).save("fatal");
      const reader = await start("crash", { account: "reader" });
      const writer = await start("crash");
      writer.crash(1);
      await until("the driver has polled the pod often", () => writer.reads() > 5);
      assert.ok(fs.existsSync(join(writer.target, "vllm/kernel")));
      for (const pod of [reader, writer]) {
        pod.crash(2);
        await pod.hasEvent(/CompileCacheEmptied/);
        assert.deepEqual(fs.readdirSync(pod.target), []);
      }
      assert.equal((await start("crash")).kernel, "fatal", "the crashes may have another cause");
      await node.restart();
      await writer.save("sound");
      assert.equal((await start("crash")).kernel, "sound");
      await writer.remove();
      fs.rmdirSync(writer.target);
    });

    await t.test("pods with two images under one tag do not replace each other's sets in turns", async () => {
      const old = await start("turns", { hasProbe: false });
      const next = await start("turns");
      await old.save("old");
      next.becomeReady("vllm@sha256:2");
      await until("the old pod yields", () => node.finishedCount() === 1);
      await next.save("new", "vllm@sha256:2");
      assert.equal((await start("turns")).kernel, "new");
    });

    await t.test("a pod renews the set that another has saved before it", async () => {
      await node.restart({ limits: { ...limits, renewMs: 50 } });
      const late = await start("second");
      const first = await start("second");
      await first.save("compiled");
      await first.remove();
      late.becomeReady();
      const expiryMs = async () =>
        (await admin.stat(dirname(stored("second", "manifest.json")[0] ?? ""))).ttl?.expiresMs ?? assert.fail();
      const beforeMs = await expiryMs();
      await until("the TTL is renewed", async () => (await expiryMs()) > beforeMs + 500);
    });

    await t.test("a set that has become too large to restore is replaced", async () => {
      await (await start("shrunk")).save("x".repeat(MiB));
      await node.restart({ limits: { ...limits, volumeBytesMax: MiB } });
      await (await start("shrunk")).save("small");
      assert.equal((await start("shrunk")).kernel, "small");
    });

    await t.test("a volume, a set and a node's restored sets have limits", async () => {
      const pod = await start("large");
      assert.throws(() => pod.write(Buffer.alloc(5 * MiB)), { code: "ENOSPC" });
      pod.becomeReady();
      await pod.hasEvent(/CompileCacheNotSaved: .*more than 2 MiB/);
      const fill = () => Array.from({ length: 101 }, (_, i) => fs.mkdirSync(join(pod.target, String(i))));
      assert.throws(fill, { code: "ENOSPC" });
      await (await start("large")).save("x".repeat(MiB));
      await node.restart({ limits: { ...limits, volumeBytesMax: MiB } });
      await (await start("large")).hasEvent(/the set has more than 512 KiB/);
      await node.restart({ limits: { ...limits, restoredBytesMax: 2 * MiB } });
      const first = await start("large");
      await (await start("large")).hasEvent(/more than 2 MiB of memory/);
      await first.remove();
      await (await start("large")).hasEvent(/CompileCacheRestored/);
    });

    await t.test("a pod renews its set, even with only read, and an unused set leaves the store", async () => {
      await (await start("brief")).save("compiled");
      const expiryMs = async () =>
        (await admin.stat(dirname(stored("brief", "manifest.json")[0] ?? ""))).ttl?.expiresMs ?? assert.fail();
      await node.removePods();
      await node.restart({ limits: { ...limits, renewMs: 50 } });
      await start("brief", { account: "reader" });
      for (let renewals = 0; renewals < 2; renewals++) {
        const beforeMs = await expiryMs();
        await until("the TTL is renewed", async () => (await expiryMs()) > beforeMs);
      }
      await node.restart({ keepUnusedMs: 2000 });
      await until("the TTL is short", async () => (await expiryMs()) < Date.now() + 60_000);
      await node.removePods();
      await until("the set is deleted", () => stored("brief").length === 0);
    });

    await t.test("a pod gets an empty directory if the feature is off, or without workers or masters", async () => {
      const assertEmpty = async (why: RegExp): Promise<void> => {
        const pod = await start("chat");
        assert.equal(pod.kernel, undefined);
        assert.match(pod.events.join(), why);
        pod.write("it is writable");
      };
      await node.restart({ keys: undefined });
      await assertEmpty(/csi\.compileCaches\.enabled/);
      await node.restart({ limits: { ...limits, restoreStallMs: 1000 } });
      await cluster.workers[0]?.process.stop("SIGKILL");
      await assertEmpty(/^CompileCacheUnavailable/);
      assert.equal(stored("chat").length, 2, "an outage is no damage");
      await cluster.master.process.stop("SIGKILL");
      await assertEmpty(/^CompileCacheUnavailable: .*master/);
      await node.removePods();
      await until("no state is left", () => fs.globSync(`${kubelet}/state/*/*`).length === 0);
    });
  };
  await withSmallDisk(8, (kubelet) => withCluster(1, (cluster) => run(cluster, kubelet), { secure: true }));
});
