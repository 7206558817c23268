import assert from "node:assert/strict";
import { after, before, describe, test } from "node:test";
import type { CoreV1Event } from "@kubernetes/client-node";
import type { ArtifactSet } from "../../artifacts/artifact-sets.ts";
import { eventually, gpuNodes, openCluster, type TestCluster } from "../../testing/kubernetes/cluster.ts";
import { ClusterHub } from "../../testing/kubernetes/hub.ts";
import { createNamespace, describePods, idlePod, Release } from "../../testing/kubernetes/release.ts";
import { whyNoCluster } from "../../testing/kubernetes/scripts.ts";
import { releaseOnly } from "../../testing/release-check.ts";

/** It compiles unless it finds a kernel, and then writes to what it has found. */
const engine = `cd /cache; [ -e vllm/kernel ] || { mkdir vllm; echo "$HOSTNAME" > vllm/kernel; mkfifo pipe; ln -s /model out; }
  touch vllm/kernel vllm/more /tmp/ready; exec sleep infinity`;

describe("compile cache volumes", { skip: whyNoCluster() ?? releaseOnly }, () => {
  let cluster: TestCluster;
  let origin: ClusterHub;
  let release: Release;

  const pod = (
    name: string,
    node: number,
    { cache = "chat", version = "v1", args = ["engine"], namespace = "team" } = {},
  ) => {
    const attributes = { model: { model: `hf://acme/chat@${version}` }, cache: { compileCache: cache } };
    const volumes = Object.entries(attributes).map(([volume, volumeAttributes]) => ({
      name: volume,
      csi: { driver: "csi.headpond.dev", volumeAttributes },
    }));
    const container = {
      command: ["sh", "-ec", engine],
      args,
      volumeMounts: volumes.map((volume) => ({ name: volume.name, mountPath: `/${volume.name}` })),
      startupProbe: {
        exec: { command: ["test", "-e", "/tmp/ready"] },
        periodSeconds: 1,
        timeoutSeconds: 20,
        failureThreshold: 100,
      },
    };
    return {
      ...idlePod(cluster, name, { nodeName: `node-${node}`, volumes }, container),
      metadata: { name, namespace },
    };
  };
  /** Starts the pods at once, and returns who has compiled the kernel of each. */
  const compilersOf = async (...pods: readonly ReturnType<typeof pod>[]): Promise<string[]> => {
    await cluster.apply(pods);
    const compilers: string[] = [];
    for (const { name, namespace } of pods.map(({ metadata }) => metadata)) {
      await cluster
        .kubectl("wait", "pod", name, "-n", namespace, "--for=condition=Ready", "--timeout=3m")
        .catch(async (cause: unknown) => {
          throw new Error((await describePods(cluster, namespace)) + (await describePods(cluster, "headpond")), {
            cause,
          });
        });
      compilers.push((await cluster.exec(namespace, name, "cat", "/cache/vllm/kernel")).trim());
    }
    return compilers;
  };
  const eventsLike = (pattern: RegExp): Promise<string[]> =>
    eventually(`there is an event like ${pattern}`, async () => {
      const items = await cluster.list<CoreV1Event>("/api/v1/events?fieldSelector=metadata.namespace!=headpond");
      const lines = items.map(({ involvedObject, reason, message }) => `${involvedObject.name} ${reason}: ${message}`);
      const found = lines.filter((line) => pattern.test(line));
      assert.ok(found.length > 0, lines.filter((line) => line.includes("CompileCache")).join("\n"));
      return found;
    });

  before(async () => {
    cluster = await openCluster();
    origin = await ClusterHub.start(cluster);
    for (const [version, config] of Object.entries({ v1: "{}", v2: "{}", v3: '{"layers":2}' })) {
      const commit = origin.hub.addCommit("acme/chat", { "config.json": config, "model.safetensors": version });
      origin.hub.addTag("acme/chat", version, commit);
    }
    const namespaces = ["team", "others"];
    release = await Release.install(cluster, {
      hub: { endpoint: origin.hub.endpoint },
      masters: { replicas: 1 },
      controller: { enabled: false },
      csi: { compileCaches: { enabled: true, size: "16Mi" } },
      mounts: [{ path: "/artifacts", uri: "workers://" }],
      grants: namespaces.flatMap((namespace) => [
        { namespace, right: "load", path: "/" },
        { namespace, right: "write", path: `/artifacts/${namespace}` },
      ]),
    });
    await release.untilWorkersLive();
    await Promise.all(namespaces.map((name) => createNamespace(cluster, name)));
  });
  after(() => origin?.close());

  test("a restricted pod on a second node finds the first pod's files, and so does one of the next checkpoint", async (t) => {
    assert.deepEqual(await compilersOf(pod("first", 2)), ["first"]);
    await eventsLike(/^first CompileCacheSaved: .*without 2 files/);
    assert.deepEqual(await compilersOf(pod("second", 3), pod("next", 4, { version: "v2" })), ["first", "first"]);
    assert.equal(await cluster.exec("team", "next", "cat", "/model/model.safetensors"), "v2");
    assert.match(
      await cluster.exec("team", "next", "grep", " /cache ", "/proc/mounts"),
      /rw,nosuid,nodev.*size=16384k/,
    );
    for (const line of await eventsLike(/CompileCache/)) t.diagnostic(line);
  });

  test("other arguments, another configuration and another namespace get a miss", { skip: releaseOnly }, async () => {
    const pods = [
      pod("args", 2, { args: ["other"] }),
      pod("config", 3, { version: "v3" }),
      pod("foreign", 4, { namespace: "others" }),
    ];
    assert.deepEqual(await compilersOf(...pods), ["args", "config", "foreign"]);
    for (const { metadata } of pods) await eventsLike(new RegExp(`^${metadata.name} CompileCacheMiss`));
  });

  test("ten simultaneous pods leave one set, and pods start when it is damaged", { skip: releaseOnly }, async () => {
    const nodeOf = (i: number): number => gpuNodes[i % gpuNodes.length] ?? 0;
    await compilersOf(...Array.from({ length: 10 }, (_, i) => pod(`many-${i}`, nodeOf(i), { cache: "many" })));
    const unfinished =
      "grep -rL isFinished /var/lib/kubelet/plugins/csi.headpond.dev/compile-caches/volumes 2>&1 || true";
    for (const node of gpuNodes)
      await eventually("all saves have ended", async () => (await cluster.onNode(node, "sh", "-c", unfinished)) === "");
    assert.equal((await eventsLike(/^many-\d CompileCacheSaved/)).length, 1);
    assert.equal((await release.json<ArtifactSet[]>("artifacts", "ls", "/team/many")).length, 1);
    const contents = (await release.headpond("fs", "find", "/artifacts/team/many")).match(/\/artifacts\S+\/content$/gm);
    assert.equal(contents?.length, 1);

    await release.headpond("fs", "rm", contents?.[0] ?? "");
    assert.deepEqual(await compilersOf(pod("damaged", 2, { cache: "many" })), ["damaged"]);
    await eventsLike(/^damaged CompileCacheUnavailable: .*the set is damaged/);
    await eventsLike(/^damaged CompileCacheSaved/);
  });

  test("without masters a pod starts with an empty directory, and deleted pods leave no mount", {
    skip: releaseOnly,
  }, async (t) => {
    await cluster.kubectl("scale", "statefulset/headpond-master", "-n", "headpond", "--replicas=0");
    await cluster.kubectl("wait", "pod/headpond-master-0", "-n", "headpond", "--for=delete", "--timeout=2m");
    assert.deepEqual(await compilersOf(pod("alone", 2)), ["alone"]);
    t.diagnostic((await eventsLike(/^alone CompileCacheUnavailable: .*master/)).join());
    for (const namespace of ["team", "others"]) await cluster.kubectl("delete", "pods", "--all", "-n", namespace);
    for (const node of gpuNodes) {
      await eventually(
        "no mount is left",
        async () => !(await cluster.onNode(node, "cat", "/proc/mounts")).includes("headpond-compile-cache"),
      );
    }
  });
});
