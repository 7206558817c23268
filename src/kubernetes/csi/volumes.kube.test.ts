import assert from "node:assert/strict";
import { createHash, randomBytes } from "node:crypto";
import { mkdirSync, readFileSync } from "node:fs";
import { join } from "node:path";
import { after, before, describe, test } from "node:test";
import type { CoreV1Event, V1Pod } from "@kubernetes/client-node";
import { parseAllDocuments } from "yaml";
import type { ClusterStatus } from "../../base/cluster.ts";
import type { LeaseStatus } from "../../base/models/leases.ts";
import { MiB } from "../../base/units.ts";
import { eventually, gpuNodes, openCluster, type TestCluster } from "../../testing/kubernetes/cluster.ts";
import { ClusterHub } from "../../testing/kubernetes/hub.ts";
import {
  cacheDisk,
  createNamespace,
  describePods,
  idlePod,
  podWithModel,
  Release,
} from "../../testing/kubernetes/release.ts";
import { checkout, whyNoCluster } from "../../testing/kubernetes/scripts.ts";
import { findGoProgram } from "../../testing/processes/go-program.ts";
import { installForRelease, isReleaseCheck, releaseOnly } from "../../testing/release-check.ts";

const weights = randomBytes(24 * MiB);
const digest = createHash("sha256").update(weights).digest("hex");
const tiny = { model: "hf://acme/tiny" };

describe("model volumes", { skip: whyNoCluster() }, () => {
  let cluster: TestCluster;
  let origin: ClusterHub;
  let release: Release;
  let commit: string;

  const addModel = (name: string, sizeBytes: number): void =>
    void origin.hub.addCommit(name, { "config.json": "{}", "model.safetensors": randomBytes(sizeBytes) });
  const create = (...manifests: readonly object[]): Promise<string> => cluster.apply(manifests, "-n", "team");
  const running = (...pods: readonly string[]): Promise<string> =>
    cluster
      .kubectl("wait", "pods", ...pods, "-n", "team", "--for=condition=Ready", "--timeout=3m")
      .catch(async (cause) => {
        throw new Error((await describePods(cluster, "team")) + (await describePods(cluster, "headpond")), { cause });
      });
  const shell = (pod: string, script: string): Promise<string> => cluster.exec("team", pod, "sh", "-ec", script);
  const leases = (): Promise<LeaseStatus[]> => release.json("leases", "ls");
  const statusOf = async (namespace: string, pod: string) =>
    (JSON.parse(await cluster.read(`/api/v1/namespaces/${namespace}/pods/${pod}`)) as V1Pod).status;
  const deleteColdPods = (): Promise<string> =>
    cluster.kubectl("delete", "pods", ...gpuNodes.map((node) => `cold-${node}`), "-n", "team", "--ignore-not-found");
  const eventOf = (pod: string, pattern: RegExp, namespace = "team") =>
    eventually(`${pod} has an event like ${pattern}`, async () => {
      const selector = `fieldSelector=involvedObject.name=${pod}`;
      const items = await cluster.list<CoreV1Event>(`/api/v1/namespaces/${namespace}/events?${selector}`);
      return items.find(({ reason, message }) => pattern.test(`${reason}: ${message}`));
    });

  /** Sends SIGKILL to each container of one of Headpond's pods, and waits until they have restarted. */
  const killContainers = async (pod: string, node: number): Promise<void> => {
    const statuses = async () => (await statusOf("headpond", pod))?.containerStatuses ?? [];
    for (const { containerID = "" } of await statuses()) {
      await cluster.onNode(
        node,
        "ctr",
        "-n",
        "k8s.io",
        "tasks",
        "kill",
        "-s",
        "SIGKILL",
        containerID.replace(/.*\//, ""),
      );
    }
    await eventually(`the containers of ${pod} have restarted`, async () =>
      (await statuses()).every(({ restartCount, ready }) => restartCount > 0 && ready),
    );
  };

  before(async () => {
    cluster = await openCluster();
    origin = await ClusterHub.start(cluster);
    commit = origin.hub.addCommit("acme/tiny", { "config.json": "{}", "model.safetensors": weights });
    release = await Release.install(cluster, {
      hub: { endpoint: origin.hub.endpoint },
      // Only the tests of the release check need several.
      masters: { replicas: isReleaseCheck ? 3 : 1 },
      cache: { hostPath: [cacheDisk, `${cacheDisk}/second`], capacity: "32MiB" },
      csi: { lazy: { enabled: true } },
      grants: [{ namespace: "team", right: "load", path: "/" }],
    });
    await release.untilWorkersLive();
    await Promise.all(["team", "others"].map((name) => createNamespace(cluster, name)));
  });
  after(() => origin?.close());

  test("restricted pods on three nodes share the download of a cold model", async (context) => {
    await create(...gpuNodes.map((node) => podWithModel(cluster, `cold-${node}`, node, tiny)));
    await running(...gpuNodes.map((node) => `cold-${node}`));
    for (const node of gpuNodes) {
      assert.equal(
        await shell(`cold-${node}`, "id -u; cd /model; sha256sum model.safetensors"),
        `1234\n${digest}  model.safetensors\n`,
      );
    }
    context.diagnostic(`origin bytes / model: ${(origin.cdnBytes / weights.length).toFixed(4)}`);
    // A worker that cannot reach the others downloads a second copy. One that is short of CPU time repeats single blocks,
    // so the fleet simulator checks the exact amount.
    assert.ok(origin.cdnBytes < 2 * weights.length, `${origin.cdnBytes} bytes for ${weights.length}`);
    await eventOf("cold-2", new RegExp(`^ModelMounted: Mounted hf://acme/tiny at commit ${commit}`));
    assert.deepEqual(
      (await leases()).map(({ worker, holder }) => `${worker} ${holder}`).sort(),
      gpuNodes.map((node) => `node-${node} pod team/cold-${node}`),
    );
    // The pod does not ask for a read-only mount.
    assert.match(await shell("cold-2", "grep ' /model ' /proc/mounts"), / ro,nosuid,nodev/);
  });

  test("a missing grant, a missing model, a model that does not fit and a wrong attribute are events", async (context) => {
    addModel("acme/huge", 65 * MiB);
    const cases = [
      ["others", "denied", tiny, /others:default may not read hf:\/\/acme\/tiny: .* headpond access grant/],
      ["team", "missing", { model: "hf://acme/none" }, /NotFound desc = .*acme\/none/],
      ["team", "huge", { model: "hf://acme/huge" }, /ResourceExhausted desc = .*65 MiB/],
      ["team", "typo", { ...tiny, weight: "auto" }, /unknown volume attribute "weight"/],
    ] as const;
    for (const [namespace, name, attributes, pattern] of cases) {
      const startMs = performance.now();
      await cluster.apply([podWithModel(cluster, name, 3, attributes)], "-n", namespace);
      await eventOf(name, pattern, namespace);
      context.diagnostic(`${name}: event after ${Math.round(performance.now() - startMs)} ms`);
      if (name === "denied")
        await eventually("`why` knows the pod through the controller", async () =>
          /cannot mount hf:\/\/acme\/tiny\n +cause +denied/.test(await release.headpond("why", "others/denied")),
        );
      await cluster.kubectl("delete", "pod", name, "-n", namespace);
    }
  });

  test("a pod that does not wait starts its first container during the load, and reports progress", {
    skip: releaseOnly,
  }, async () => {
    addModel("acme/slow", 8 * MiB);
    origin.bytesPerSecond = 64 * 1024;
    const { spec, ...pod } = podWithModel(cluster, "early", 4, {
      model: "hf://acme/slow",
      wait: "false",
      layout: "hub",
    });
    const [wait] =
      documented("Pod").find((each) => each.spec?.initContainers !== undefined)?.spec?.initContainers ?? [];
    await create({
      ...pod,
      spec: { ...spec, initContainers: [{ ...spec?.containers[0], name: "wait", command: wait?.command }] },
    });
    await eventually("the init container runs", async () => {
      const status = await statusOf("team", "early");
      return status?.initContainerStatuses?.[0]?.state?.running;
    });
    await eventOf("early", /^ModelLoading: Loading hf:\/\/acme\/slow: .* of 8.* MiB \(\d+ %\), .*\/s, .* left/);
    origin.bytesPerSecond = Number.POSITIVE_INFINITY;
    await running("early");
    const script = 'cd /model/models--acme--slow; wc -c <"snapshots/$(cat refs/main)/model.safetensors"';
    assert.equal(Number(await shell("early", script)), 8 * MiB);
    await cluster.kubectl("delete", "pod/early", "-n", "team");
  });

  test("the manual's claim serves a pod as KServe mounts it, and a gated model needs the pod's Secret", {
    skip: releaseOnly,
  }, async () => {
    origin.hub.addCommit("Qwen/Qwen3-32B", {
      "config.json": "{}",
      "model.safetensors": "weights",
      "model.onnx": "other",
    });
    await create(...documented("PersistentVolume"), ...documented("PersistentVolumeClaim"));
    const volumes = [{ name: "model", persistentVolumeClaim: { claimName: "qwen3-32b", readOnly: true } }];
    const volumeMounts = [{ name: "model", mountPath: "/mnt/models", readOnly: true }];
    await create(idlePod(cluster, "claim", { nodeName: "node-3", volumes }, { volumeMounts }));

    addModel("acme/gated", MiB);
    origin.hub.setTraits("acme/gated", { gated: "manual" });
    const gated = { model: "hf://acme/gated" };
    await create(
      { apiVersion: "v1", kind: "Secret", metadata: { name: "hub" }, stringData: { HF_TOKEN: origin.hub.tokens.good } },
      podWithModel(cluster, "gated", 3, gated, { nodePublishSecretRef: { name: "hub" } }),
    );
    await running("claim", "gated");
    assert.equal(await shell("claim", "ls /mnt/models"), "config.json\nmodel.safetensors\n");
    await create(podWithModel(cluster, "no-token", 3, gated));
    await eventOf("no-token", /Unauthenticated desc = .*nodePublishSecretRef/s);
    await cluster.kubectl("delete", "pods", "claim", "gated", "no-token", "-n", "team");
  });

  test("a restricted pod reads a model that is larger than a drive, also through a subPath", async () => {
    const names = ["unet/1.bin", "unet/2.bin", "unet/3.bin"];
    const files = Object.fromEntries(names.map((name) => [name, randomBytes(12 * MiB)]));
    origin.hub.addCommit("acme/wide", { "config.json": "{}", ...files });
    await cluster.kubectl("delete", "pod/cold-4", "-n", "team");
    await eventually("its node has no lease", async () => (await leases()).every(({ worker }) => worker !== "node-4"));
    const volumeMounts = [
      { name: "model", mountPath: "/model" },
      { name: "model", mountPath: "/sub/unet", subPath: "unet" },
    ];
    await create(podWithModel(cluster, "wide", 4, { model: "hf://acme/wide" }, {}, { volumeMounts }));
    await running("wide");
    const sums = Object.entries(files).map(
      ([name, bytes]) => `${createHash("sha256").update(bytes).digest("hex")}  ${name}\n`,
    );
    const script =
      "for each in /model /sub; do cd $each; sha256sum unet/*; done; grep ' /model ' /proc/mounts | cut -d, -f1-3";
    assert.equal(
      await shell("wide", script),
      `${[...sums, ...sums].join("")}headpond-model /model overlay ro,nosuid,nodev\n`,
    );
    await cluster.kubectl("delete", "pod/wide", "-n", "team");
    await eventually(
      "no mount is left",
      async () => !/headpond-model/.test(await cluster.onNode(4, "cat", "/proc/mounts")),
    );
  });

  test("the driver passes csi-sanity", async (context) => {
    const source = { module: "github.com/kubernetes-csi/csi-test/v5/pkg/sanity", version: "v5.6.0" };
    const program = await installForRelease(() => findGoProgram("csi-sanity", source));
    if ("missing" in program) return context.skip(program.missing);
    const token = (await cluster.kubectl("create", "token", "default", "-n", "team", "--audience=headpond")).trim();
    const attributes = { ...tiny, "csi.storage.k8s.io/serviceAccount.tokens": JSON.stringify({ headpond: { token } }) };
    // The driver sees only the pods' directories, and the kubelet removes those of unknown pods.
    const { metadata } = await cluster.get<V1Pod>("pod/cold-2", "-n", "team");
    const directory = `/var/lib/kubelet/pods/${metadata?.uid}/sanity`;
    mkdirSync(cluster.pathOnNode(2, directory));
    const endpoint = "--endpoint=unix:///var/lib/kubelet/plugins/csi.headpond.dev/csi.sock";
    const sanity = (...args: readonly string[]): Promise<string> =>
      cluster.onNode(
        2,
        "timeout",
        "120",
        program.binary,
        endpoint,
        `--directory=${directory}`,
        "--ginkgo.no-color",
        ...args,
      );
    assert.match(await sanity("--ginkgo.focus=Identity Service"), /SUCCESS! -- 3 Passed \| 0 Failed/);
    const node = await sanity("--ginkgo.focus=Node Service", `--attributes=${JSON.stringify(attributes)}`);
    assert.match(node, /SUCCESS! -- 8 Passed \| 0 Failed/);
  });

  test("a pod reads on through free, eviction, killed drivers and workers, a lost leader and an upgrade", async (context) => {
    const loop = `while sleep 0.2; do echo "${digest}  /model/model.safetensors" | sha256sum -c 2>&1; done`;
    await create(podWithModel(cluster, "reader", 2, tiny, {}, { command: ["sh", "-c", loop] }));
    await running("reader");
    await deleteColdPods();
    await eventually("only the reader has a lease", async () => (await leases()).length === 1);
    const reads = async (): Promise<string[]> => (await cluster.logs("team", "reader")).trim().split("\n");
    const pressure = async (round: string): Promise<void> => {
      await eventually("free is deferred", async () => /leased/.test(await release.headpond("free", tiny.model)));
      // Two of these fit only if the reader's model is evicted.
      for (const name of [`acme/${round}-1`, `acme/${round}-2`]) {
        addModel(name, 30 * MiB);
        await eventually(`${name} is loaded`, () => release.headpond("load", `hf://${name}`, "--to", "worker=node-2"));
      }
    };

    await pressure("before");
    const worker = await release.workerPod(2);
    await killContainers(worker, 2);
    const { masters } = await release.json<ClusterStatus>("cluster", "status");
    const leader = masters.find(({ role }) => role === "leader")?.address.replace(/\..*/, "") ?? "";
    await cluster.kubectl("delete", "pod", leader, "-n", "headpond", "--force", "--grace-period=0", "--wait=false");
    await release.upgrade({ config: { log: { level: "warn" } } });
    assert.notEqual(await release.workerPod(2), worker);
    await pressure("after");

    const count = (await reads()).length;
    await eventually("the pod has read again", async () => (await reads()).length > count + 1);
    assert.deepEqual(new Set(await reads()), new Set(["/model/model.safetensors: OK"]));
    context.diagnostic(`${count} reads`);
    // The new driver removes a volume that an earlier one mounted.
    await cluster.kubectl("delete", "pod/reader", "-n", "team");
    await eventually("the lease is released", async () => (await leases()).length === 0);
  });

  test("a lazy pod starts during the load", async (context) => {
    await deleteColdPods();
    await eventually("the earlier pods' leases are released", async () => (await leases()).length === 0);
    const [first, second] = ["model-00001-of-00002.safetensors", "model-00002-of-00002.safetensors"];
    const [small, large] = [randomBytes(5 * MiB), randomBytes(24 * MiB)];
    origin.hub.addCommit("acme/lazy", {
      "config.json": "{}",
      [first]: small,
      [second]: large,
      "model.onnx": "other",
    });
    const resume = origin.hub.hold({ server: "cdn", path: second });
    // One read waits for the origin throughout. The others bypass the page cache.
    const script = `cd /model; sha256sum ${second} 2>&1 &
      while sleep 0.5; do (dd if=${first} bs=1M iflag=direct status=none | sha256sum) 2>&1; done`;
    const attributes = {
      ...documented("Pod")
        .flatMap(attributesOf)
        .find(({ mode }) => mode),
      model: "hf://acme/lazy",
    };
    await create(podWithModel(cluster, "lazy", 3, attributes, {}, { command: ["sh", "-c", script] }));
    await running("lazy");
    context.diagnostic((await eventOf("lazy", /^ModelMounted: .* through FUSE/)).message ?? "");
    assert.match(await shell("lazy", "grep ' /model ' /proc/mounts"), / fuse\.headpond ro,nosuid,nodev/);
    assert.equal(await shell("lazy", "ls /model | xargs"), `config.json ${first} ${second}\n`);
    const lines = async (): Promise<string[]> => (await cluster.logs("team", "lazy")).trim().split("\n");
    const smallLine = `${createHash("sha256").update(small).digest("hex")}  -`;
    const readsOn = async (): Promise<void> => {
      const count = (await lines()).length;
      await eventually("the pod has read again", async () => (await lines()).length > count + 1);
      assert.deepEqual(new Set(await lines()), new Set([smallLine]));
    };
    const pods = () => Promise.all([release.podOf("worker", 3), release.podOf("keeper", 3)]);
    const [worker, keeper] = await pods();
    await readsOn();
    const status = await cluster.exec("headpond", keeper, "headpond", "fuse", "status");
    assert.match(status, /pod +team\/lazy/);
    context.diagnostic(/passthrough .*/.exec(status)?.[0] ?? "");

    await context.test(
      "it reads on while worker, driver and keeper are killed, upgraded and deleted",
      { skip: releaseOnly },
      async () => {
        await eventually("the keeper sees the pod's process", async () =>
          /mount is slow/.test(
            /.*"process":"sha256sum".*/.exec(await cluster.kubectl("logs", worker, "-n", "headpond"))?.[0] ?? "",
          ),
        );
        for (const pod of [worker, keeper]) {
          await killContainers(pod, 3);
          await readsOn();
        }
        await release.upgrade({
          config: { log: { level: "warn" } },
          csi: { resources: { requests: { cpu: "40m" } }, lazy: { mountOptions: ["timeout=20m"] } },
        });
        const replaced = (old: readonly string[]) =>
          eventually("both pods are replaced", async () => (await pods()).every((pod) => !old.includes(pod)));
        await replaced([worker, keeper]);
        await readsOn();
        const upgraded = await pods();
        await cluster.kubectl("delete", "pods", ...upgraded, "-n", "headpond");
        await replaced(upgraded);
        await readsOn();
      },
    );

    resume();
    await eventually("the waiting read has ended", async () => (await lines()).some((line) => line !== smallLine));
    assert.deepEqual(
      new Set(await lines()),
      new Set([smallLine, `${createHash("sha256").update(large).digest("hex")}  ${second}`]),
    );
    await eventOf("lazy", /^ModelLoaded: /);
    assert.equal((await leases()).length, 1);
    await cluster.kubectl("delete", "pod/lazy", "-n", "team");
    await eventually(
      "no mount is left",
      async () => !/fuse\.headpond/.test(await cluster.onNode(3, "cat", "/proc/mounts")),
    );
  });
});

function attributesOf({ spec }: V1Pod): Record<string, string>[] {
  return spec?.volumes?.map(({ csi }) => csi?.volumeAttributes ?? {}) ?? [];
}

/** The objects of one kind in the examples of the manual. */
function documented(kind: string): V1Pod[] {
  const read = (name: string): string => readFileSync(join(checkout, "docs/guides", name), "utf8");
  const page = read("models-in-pods.md") + read("fast-starts.md");
  const blocks = Array.from(page.matchAll(/^```yaml\n(.*?)^```/gms), ([, text = ""]) => parseAllDocuments(text));
  return blocks
    .flatMap((block) => [...block].map((document) => document.toJS() as V1Pod))
    .filter((each) => each.kind === kind);
}
