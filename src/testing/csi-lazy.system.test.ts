/** Volumes with `mode: lazy`: the driver, the keeper and a worker as processes, and mount namespaces as containers. */

import assert from "node:assert/strict";
import { existsSync, mkdirSync, readdirSync, rmSync } from "node:fs";
import { join, resolve } from "node:path";
import { test } from "node:test";
import { status } from "@grpc/grpc-js";
import { MiB } from "../base/units.ts";
import type { MountStatus } from "../gateway/fuse/messages.ts";
import { readerInContainer, readSteadily } from "./fuse/container.ts";
import { whyNoFuse } from "./fuse/mount-namespace.ts";
import { MountStage, until } from "./fuse/mount-stage.ts";
import { startFakeHub } from "./hub/fake-hub.ts";
import { CsiNode, type PublishOptions } from "./kubernetes/csi-node.ts";
import { sha256 } from "./processes/cluster.ts";
import { addAccount } from "./processes/cluster-security.ts";
import { untilRegistered } from "./processes/registration.ts";
import { type StartedRole, startRole } from "./processes/role-process.ts";
import { withSmallDisk } from "./processes/small-disk.ts";

const step = { timeout: 240_000 };

function endOfLog({ process: { child, log } }: Pick<StartedRole, "process">): string {
  return `process ${child.pid} (${child.signalCode ?? child.exitCode ?? "running"}):\n${log.slice(-2500)}`;
}

/** A node on which a keeper can run. */
class LazyNode extends CsiNode {
  readonly stage: MountStage;
  readonly keeperDirectory: string;
  readonly #keepers: StartedRole[] = [];

  constructor(stage: MountStage, kubelet: string, environment: Readonly<Record<string, string>>) {
    const keeperDirectory = join(kubelet, "keeper");
    const launch = { prefix: stage.namespace.prefix, args: ["--keeper-dir", keeperDirectory] };
    super(stage.cluster, kubelet, environment, launch);
    this.stage = stage;
    this.defaultToken = stage.user?.token;
    this.keeperDirectory = keeperDirectory;
  }

  /** Returns once it is ready, as a rollout waits. */
  async startKeeper(...flags: readonly string[]): Promise<StartedRole> {
    const socket = join(this.cluster.directory, "cache/fuse.sock");
    const args = ["--socket", socket, "--run-dir", this.keeperDirectory, "--http", "127.0.0.1:0", ...flags];
    const keeper = await startRole("keeper", ["kubernetes", "keeper", ...args], { prefix: this.containerPrefix });
    this.#keepers.push(keeper);
    await until("the keeper is ready", async () => (await fetch(`${keeper.ready.endpoints["http"]}/readyz`)).ok);
    return keeper;
  }

  async mountCount({ ready }: StartedRole, state = "serving"): Promise<number> {
    const text = await (await fetch(`${ready.endpoints["http"]}/metrics`)).text();
    return Number(new RegExp(`lazy_mounts\\{state="${state}"\\} (\\d+)`).exec(text)?.[1]);
  }

  /** The file system that a container would get if it started now. */
  async isFuse(directory: string): Promise<boolean> {
    const types = await this.stage.namespace.run(["findmnt", "-n", "-o", "FSTYPE", "--mountpoint", directory]);
    return types.endsWith("fuse.headpond");
  }

  /** Until the returned function is called, the store does not respond to reads of these files. */
  withhold(pattern: RegExp): () => Promise<void> {
    const { origin } = this.stage;
    origin.decide = (name) => (pattern.test(name) ? "silent" : undefined);
    return async () => {
      origin.decide = () => undefined;
      await (await origin.down())();
    };
  }

  get logs(): string {
    return [this.driver, ...this.#keepers].map((role) => role && endOfLog(role)).join("\n");
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await Promise.all([this.driver, ...this.#keepers].map(async (role) => role?.process.stop("SIGKILL")));
  }
}

test("lazy volumes", { skip: whyNoFuse(), timeout: 900_000 }, async (t) => {
  const hub = await startFakeHub();
  t.after(() => hub.close());
  const environment = { HEADPOND_HUB_ENDPOINT: hub.endpoint };
  const disks = ["cache"];
  const worker = (_: number, directory: string) => ({
    files: "ready",
    dirs: disks.map((name) => ({ path: resolve(directory, name), capacity: "64MiB" })),
  });
  const run = async (stage: MountStage, secondDisk: string): Promise<void> => {
    const { cluster, client, namespace } = stage;
    const kubelet = join(cluster.directory, "kubelet");
    mkdirSync(join(kubelet, "plugins_registry"), { recursive: true });
    await namespace.run(["mount", "--bind", "--make-shared", kubelet, kubelet]);
    await using node = new LazyNode(stage, kubelet, environment);
    await node.restartDriver();
    const stopWorker = (signal: NodeJS.Signals) => cluster.workers[0]?.process.stop(signal);
    const logs = (): string => `${node.logs}\n${endOfLog(cluster.workers[0] ?? assert.fail())}`;
    const scenario = (name: string, act: () => Promise<void>) =>
      t.test(name, step, () => act().catch((cause: unknown) => Promise.reject(new Error(logs(), { cause }))));

    const { shards, digests } = stage.putModel("acme/chat", 2, 5 * MiB);
    stage.putFile("acme/chat/model.onnx", 100);
    const [first = "", second = ""] = shards.map((shard) => `/mnt/${shard}`);
    const chat = { model: "acme/chat", mode: "lazy", weights: "safetensors" };
    const selected = ["config.json", ...shards, "model.safetensors.index.json"];
    const resume = node.withhold(/00002-of/);

    await scenario("a volume waits for the keeper, and says so", async () => {
      await until("the cause is reported", () =>
        node.publish("on", chat, { timeoutMs: 2000 }).then(
          () => assert.fail("published without a keeper"),
          () => /keeper of lazy volumes is not running/.test(node.logs),
        ),
      );
    });
    let keeper = await node.startKeeper();
    const targets = [await node.publish("on", chat)];
    const previous = keeper;
    keeper = await node.startKeeper("-o", "passthrough=off");
    await previous.process.stop();
    targets.push(await node.publish("off", chat));
    const pods = targets.map((target) => readerInContainer(stage, target));
    const all = (...call: readonly [string, ...unknown[]]) => Promise.all(pods.map((pod) => pod.call(...call)));

    await scenario("a pod starts during the load, and any user reads only the selected files", async () => {
      await all("become", 1234);
      assert.deepEqual(await all("list_names", "/mnt"), [selected, selected]);
      assert.deepEqual(await all("read", "/mnt/model.onnx"), ["ENOENT", "ENOENT"]);
      assert.deepEqual(await all("create", "/mnt/new"), ["EROFS", "EROFS"]);
      assert.deepEqual(await all("read", first), [digests[0], digests[0]]);
      const { stdout } = await stage.fuse(["status", "--run-dir", node.keeperDirectory, "--json"]);
      const shown = (JSON.parse(stdout) as MountStatus[]).map(
        ({ view, options }) => `${view.kind === "commit" && view.pod} ${options.passthrough}`,
      );
      assert.deepEqual(shown.sort(), ["team/off false", "team/on true"]);
      assert.equal((await client.jobs()).length, 2, "one job for each volume");
    });

    const steady = await Promise.all(targets.map((target) => readSteadily(stage, target, first, digests[0])));
    const assertNoFailure = () => Promise.all(steady.map((reader) => reader.assertNoFailure()));
    await all("map_file", second);
    await all("signal_often");
    const waitingFaults = all("read_map", second);
    waitingFaults.catch(() => {});

    await scenario("an upgrade of the keeper while the worker's pod is gone fails no call", async () => {
      await until("the faults wait", async () => (await stage.metric("waiting_requests")) >= pods.length);
      await Promise.all([stopWorker("SIGKILL"), node.driver?.process.stop("SIGKILL")]);
      const old = keeper;
      keeper = await node.startKeeper();
      await old.process.stop();
      assert.equal(await node.mountCount(keeper, "paused"), 2);
      await Promise.all([cluster.restartWorker(0), node.restartDriver()]);
      await assertNoFailure();
    });

    await scenario("a killed keeper, and a rollout of the keeper that is undone, fail no call", async () => {
      await keeper.process.stop("SIGKILL");
      await assertNoFailure();
      // The kubelet repeats its calls when it restarts.
      await node.publish("on", chat);
      keeper = await node.startKeeper();
      await (await node.startKeeper()).process.stop();
      await until("the first keeper has the mounts back", async () => (await node.mountCount(keeper)) === 2);
      await assertNoFailure();
    });

    await scenario("a keeper that is stopped together with the worker waits for it", async () => {
      await stopWorker("SIGTERM");
      keeper.process.child.kill("SIGTERM");
      await cluster.restartWorker(0);
      await until("the keeper has exited", () => keeper.process.hasExited);
      keeper = await node.startKeeper();
      await assertNoFailure();
    });

    await scenario("the loaded model is leased, and later containers and pods get its directory", async () => {
      await resume();
      assert.deepEqual(await waitingFaults, [digests[1], digests[1]]);
      for (const target of targets) await until("the directory is mounted", async () => !(await node.isFuse(target)));
      assert.equal(node.leaseCount(), 2);
      assert.deepEqual(await readerInContainer(stage, targets[0] ?? "").call("list_names", "/mnt"), selected);
      assert.equal(await node.isFuse(await node.publish("warm", chat)), false);
      assert.equal(await node.mountCount(keeper), 2);
      await assertNoFailure();
    });

    await scenario("pods are removed while their calls wait for a worker that is gone", async () => {
      await stopWorker("SIGKILL");
      const reads = all("read", "/mnt/config.json");
      for (const pod of ["on", "off", "warm"]) await node.unpublish(pod);
      for (const outcome of await reads) assert.match(outcome, /^E(NOTCONN|CONNABORTED)$/);
      assert.deepEqual(readdirSync(join(node.keeperDirectory, "mounts")), []);
      assert.equal(targets.some(existsSync), false);
      await until("the keeper has let go", async () => (await node.mountCount(keeper, "paused")) === 0);
      await Promise.all(steady.map((reader) => reader.stop()));
    });

    // One restart serves the remaining scenarios, which need a second disk.
    disks.push(join(secondDisk, "cache"));
    await Promise.all([cluster.restartWorker(0), node.restartDriver()]);
    await until("the leases are released", () => node.leaseCount() === 0);

    await scenario("a mount that has died is replaced, and keeps its commit when the model changes", async () => {
      const model = stage.putModel("acme/moving", 1, MiB);
      const { commit } = await client.revision("/models/acme/moving");
      const resumeShard = node.withhold(/00001-of/);
      const target = await node.publish("moving", { model: "acme/moving", mode: "lazy", layout: "hub" });
      const snapshot = `/mnt/models--acme--moving/snapshots/${commit}`;
      const crashed = readerInContainer(stage, target);
      assert.equal(await crashed.call("read", "/mnt/models--acme--moving/refs/main"), sha256(commit));
      assert.equal(await crashed.call("read", `${snapshot}/config.json`), sha256("{}"));
      await keeper.process.stop("SIGKILL");
      await cluster.restartWorker(0);
      assert.equal(await crashed.call("read", `${snapshot}/config.json`), "ENOTCONN");
      keeper = await node.startKeeper();
      await until("the volume is mounted again", () => /ModelRemounted/.test(node.logs));
      stage.putFile("acme/moving/added.json", 10);
      await client.revision("/models/acme/moving");
      await resumeShard();
      await (await client.load("/models/acme/moving")).done();
      await until("the volume is settled", async () => /"mounted"\} 1\n/.test(await node.metrics()));
      const restarted = readerInContainer(stage, target);
      assert.equal(await restarted.call("read", `${snapshot}/${model.shards[0]}`), model.digests[0]);
      assert.equal(await restarted.call("read", `${snapshot}/added.json`), "ENOENT");
      await node.unpublish("moving");
    });

    await scenario("a model that is spread over two disks needs no FUSE mount", async () => {
      const model = stage.putModel("acme/wide", 2, 33 * MiB);
      await (await client.load("/models/acme/wide")).done();
      const target = await node.publish("wide", { model: "acme/wide", mode: "lazy" });
      await until("the volume is settled", async () => /"mounted"\} 1\n/.test(await node.metrics()));
      assert.deepEqual([await node.isFuse(target), (await client.leases.list()).length], [false, 1]);
      assert.equal(await readerInContainer(stage, target).call("read", second), model.digests[1]);
      await node.unpublish("wide");
    });

    await scenario("a pod needs the grants and the Hub token of any volume, but only to start", async () => {
      const weights = Buffer.alloc(5 * MiB, "g");
      const commit = hub.addCommit("acme/gated", { "config.json": "{}", "model.safetensors": weights });
      hub.setTraits("acme/gated", { gated: "manual" });
      stage.putModel("acme/cold", 1, MiB);
      node.defaultToken = undefined;
      const [nobody, reader, loader] = [
        await addAccount(client, "nobody"),
        await addAccount(client, "reader", { "/": "read" }),
        await addAccount(client, "loader", { "/": "load" }),
      ];
      const refused = (model: string, as: PublishOptions, code: status, details: RegExp) =>
        assert.rejects(node.publish("refused", { model, mode: "lazy" }, as), { code, details });
      await refused("acme/cold", {}, status.UNAUTHENTICATED, /no service account token/);
      await refused("acme/cold", nobody, status.PERMISSION_DENIED, /nobody may not read/);
      await refused("acme/cold", reader, status.PERMISSION_DENIED, /reader may not load/);
      assert.deepEqual(readdirSync(join(node.keeperDirectory, "mounts")), []);

      const resumeHub = hub.hold({ server: "cdn" });
      const gated = { model: "hf://acme/gated", mode: "lazy", layout: "hub" };
      const target = await node.publish("gated", gated, { ...loader, hubToken: hub.tokens.good });
      await refused(gated.model, loader, status.UNAUTHENTICATED, /gated.*nodePublishSecretRef/s);
      await client.permissions.change({ removeCredentials: [loader.id] });
      // Every process that had the pod's Hub token is replaced.
      await keeper.process.stop("SIGKILL");
      await node.startKeeper();
      keeper = await node.startKeeper();
      await cluster.restartMaster();
      await Promise.all([cluster.restartWorker(0), node.restartDriver()]);
      const path = `/mnt/models--acme--gated/snapshots/${commit}/model.safetensors`;
      const pod = readerInContainer(stage, target);
      assert.equal(await pod.call("hold", path), weights.length);
      resumeHub();
      assert.equal(await pod.call("read", path), sha256(weights));
      await until("the model is loaded", () => /ModelLoaded/.test(node.logs));
      assert.equal(await readerInContainer(stage, target).call("read", path), sha256(weights));
      assert.doesNotMatch(node.logs, /hp_|hf_\w+token/);
    });

    await scenario("a running pod reads on after the masters have lost their metadata", async () => {
      const model = stage.putModel("acme/survivor", 2, 5 * MiB);
      await (await client.load(`/models/acme/survivor/${shards[0]}`)).done();
      const resumeStore = node.withhold(/survivor.*safetensors$/);
      const target = await node.publish("survivor", { model: "acme/survivor", mode: "lazy" }, stage.user);
      const pod = readerInContainer(stage, target);
      await pod.call("hold", second);
      await Promise.all([cluster.master.process.stop("SIGKILL"), stopWorker("SIGTERM")]);
      rmSync(join(cluster.directory, "master"), { recursive: true });
      await cluster.restartMaster();
      await cluster.restartWorker(0);
      await untilRegistered([cluster.master], cluster.workers);
      assert.equal(await pod.call("read", first), model.digests[0], "a cached file needs no mount");
      const missing = pod.call("read_held", second);
      await resumeStore();
      await cluster.json("mount", "/models", stage.origin.uri);
      assert.equal(await missing, model.digests[1]);
    });
  };
  await withSmallDisk(128, (disk) => MountStage.with(1, { environment, worker }, (stage) => run(stage, disk)));
});
