import assert from "node:assert/strict";
import { createHash, randomBytes } from "node:crypto";
import { chmodSync, mkdirSync, readFileSync, writeFileSync } from "node:fs";
import { after, before, describe, test } from "node:test";
import type { V1Pod, V1PodList, V1Secret, V1SecretList } from "@kubernetes/client-node";
import type { ClusterStatus } from "../base/cluster.ts";
import { assertDiagnosedByCli } from "../testing/diagnosed.ts";
import { eventually, gpuNodes, openCluster, systemNode, type TestCluster } from "../testing/kubernetes/cluster.ts";
import { ClusterHub } from "../testing/kubernetes/hub.ts";
import {
  cacheDisk,
  chartDirectory,
  createNamespace,
  idlePod,
  podWithModel,
  Release,
} from "../testing/kubernetes/release.ts";
import { whyNoCluster } from "../testing/kubernetes/scripts.ts";
import { pythonClient } from "../testing/processes/hf-clients.ts";
import { releaseOnly } from "../testing/release-check.ts";

const weights = randomBytes(8 << 20);
const weightsDigest = createHash("sha256").update(weights).digest("hex");
const backupDisk = `${cacheDisk}/backups`;
const teamGrant = { namespace: "team", right: "load", path: "/" };

describe("the Helm chart", { skip: whyNoCluster() }, () => {
  let cluster: TestCluster;
  let origin: ClusterHub;
  let release: Release;

  const status = (): Promise<ClusterStatus> => release.json("cluster", "status");
  const secrets = async (): Promise<Record<string, V1Secret["data"]>> => {
    const { items } = await cluster.get<V1SecretList>(
      "secrets",
      "-n",
      "headpond",
      "-l",
      "app.kubernetes.io/name=headpond",
    );
    return Object.fromEntries(items.map(({ metadata, data }) => [metadata?.name ?? "", data] as const));
  };

  const uids = async (): Promise<string[]> => {
    const selector = "app.kubernetes.io/component in (master,worker)";
    return (await cluster.pods("headpond", selector)).map(({ metadata }) => metadata?.uid ?? "");
  };

  /** Starts a pod that is configured as the manual says. */
  const startClient = async (namespace: string): Promise<void> => {
    await createNamespace(cluster, namespace);
    const { data } = await cluster.get<{ data: object }>("configmap/headpond-ca", "-n", "headpond");
    const sources = [
      { serviceAccountToken: { audience: "headpond", path: "token" } },
      { configMap: { name: "headpond-ca" } },
    ];
    const pod = idlePod(
      cluster,
      "client",
      { nodeName: "node-2", volumes: [{ name: "headpond", projected: { sources } }] },
      {
        env: [{ name: "NODE_EXTRA_CA_CERTS", value: "/run/headpond/ca.crt" }],
        volumeMounts: [{ name: "headpond", mountPath: "/run/headpond" }],
      },
    );
    await cluster.apply(
      [{ apiVersion: "v1", kind: "ConfigMap", metadata: { name: "headpond-ca" }, data }, pod],
      "-n",
      namespace,
    );
    await cluster.kubectl("wait", "pod/client", "-n", namespace, "--for=condition=Ready", "--timeout=2m");
  };

  /** Downloads the weights from the mirror in that pod. */
  const download = async (namespace: string, { scheme = "https", hasToken = true } = {}) => {
    const script = `
      const token = fs.readFileSync("/run/headpond/token", "utf8");
      const url = "${scheme}://headpond.headpond.svc:7083/acme/tiny/resolve/main/model.safetensors";
      fetch(url, { headers: ${hasToken} ? { authorization: "Bearer " + token } : {} }).then(async (response) => {
        const digest = crypto.createHash("sha256").update(await response.bytes()).digest("hex");
        console.log(JSON.stringify({ status: response.status, digest, error: response.headers.get("x-error-message") }));
      })`;
    const output = await cluster.exec(namespace, "client", "node", "-e", script);
    return JSON.parse(output) as { status: number; digest: string; error: string | null };
  };

  before(async () => {
    cluster = await openCluster();
    origin = await ClusterHub.start(cluster);
    origin.hub.addCommit("acme/tiny", { "config.json": "{}", "model.safetensors": weights });
    release = await Release.install(cluster, {
      hub: { endpoint: origin.hub.endpoint },
      grants: [teamGrant],
      mounts: [{ path: "/runs", uri: "workers://", options: { copies: 2 } }],
      backup: { uri: "file:///backups", schedule: "0 0 29 2 *" },
      volumes: [{ name: "backups", hostPath: { path: backupDisk, type: "DirectoryOrCreate" } }],
      volumeMounts: [{ name: "backups", mountPath: "/backups" }],
    });
    await release.untilWorkersLive();
    await Promise.all(["team", "others"].map(startClient));
  });
  after(() => origin?.close());

  test("one install gives three masters off the GPU nodes, and workers named after their Nodes", async () => {
    const { masters, workers } = await status();
    assert.equal((await release.json<{ isOn: boolean }>("access", "ls")).isOn, true);
    assert.deepEqual(
      masters.map(({ address, voter }) => [address, voter]),
      [0, 1, 2].map((i) => [`headpond-master-${i}.headpond.svc:7070`, true]),
    );
    assert.deepEqual(
      workers.map(({ id, place, labels }) => [id, place, labels?.["nvidia.com/gpu.present"]]),
      gpuNodes.map((n) => [`node-${n}`, `local/test/${n % 2 === 0 ? "a" : "b"}/node-${n}`, "true"]),
    );
    const pods = await cluster.get<V1PodList>("pods", "-n", "headpond", "-l", "app.kubernetes.io/component=master");
    assert.deepEqual(new Set(pods.items.map(({ spec }) => spec?.nodeName)), new Set(["node-1"]));
    await release.headpond("doctor");
  });

  test("a master's pod passes Pod Security restricted, and a worker's does not", async () => {
    const admit = async (name: string): Promise<string> => {
      const { spec } = await cluster.get<V1Pod>("pod", name, "-n", "headpond");
      // The host path for backups comes from this file's values, and not from the chart.
      const volumes = spec?.volumes?.map((each) =>
        each.name === "backups" ? { name: each.name, emptyDir: {} } : each,
      );
      const copy = {
        apiVersion: "v1",
        kind: "Pod",
        metadata: { name },
        spec: { ...spec, volumes, serviceAccountName: "default" },
      };
      return cluster.apply([copy], "-n", "team", "--dry-run=server");
    };
    await admit("headpond-master-0");
    await assert.rejects(admit(await release.workerPod(2)), /violates PodSecurity/);
  });

  test("a pod reads from the mirror with its service account, and only with a grant and TLS", async () => {
    assert.deepEqual(await download("team"), { status: 200, digest: weightsDigest, error: null });
    assert.equal((await download("others")).status, 404);
    assert.equal((await download("team", { hasToken: false })).status, 401);
    assert.match((await download("team", { scheme: "http" })).error ?? "", /use https/);
  });

  test("huggingface_hub downloads from the mirror with the manual's variables", {
    skip: releaseOnly,
  }, async (context) => {
    const client = await pythonClient("hf-2.10.0", ["huggingface_hub==2.10.0"]);
    if ("missing" in client) return context.skip(client.missing);
    // On a node, because the image has no Python.
    const home = `${cacheDisk}/client`;
    const local = (name: string): string => cluster.pathOnNode(3, `${home}/${name}`);
    mkdirSync(local(""));
    writeFileSync(
      local("token"),
      await cluster.kubectl("create", "token", "default", "-n", "team", "--audience=headpond"),
    );
    writeFileSync(local("ca.crt"), await cluster.exec("team", "client", "cat", "/run/headpond/ca.crt"));
    const variables = [
      "HF_ENDPOINT=https://headpond.headpond.svc.cluster.local:7083",
      ...[`HF_TOKEN_PATH=${home}/token`, `SSL_CERT_FILE=${home}/ca.crt`, "HF_HUB_DISABLE_XET=1", `HF_HOME=${home}`],
    ];
    await cluster.onNode(
      3,
      "env",
      ...variables,
      `${client.bin}/hf`,
      "download",
      "acme/tiny",
      "--local-dir",
      `${home}/model`,
    );
    assert.ok(readFileSync(local("model/model.safetensors")).equals(weights));
  });

  test("a worker's labels follow its Node", async () => {
    const pool = async (): Promise<string | undefined> => (await status()).workers[1]?.labels?.["example.com/pool"];
    await cluster.kubectl("label", "node/node-3", "--overwrite", "example.com/pool=batch");
    await eventually("the label is there", async () => (await pool()) === "batch");
    await cluster.kubectl("label", "node/node-3", "example.com/pool-");
    await eventually("the label is gone", async () => (await pool()) === undefined);
  });

  test("a changed mount, grant, quota and budget restart no pod", async () => {
    const earlier = await uids();
    await release.upgrade({
      mounts: [{ path: "/runs", uri: "workers://", options: { copies: 2, verify: "before-read" } }],
      grants: [teamGrant, { to: "ann", right: "read", path: "/runs" }],
      quotas: { others: "41%" },
      budgets: [{ name: "monthly", limit: "$500" }],
    });
    await release.refreshMasterFiles();
    await eventually("the budget is there", async () =>
      (await release.headpond("egress", "budget")).includes("monthly"),
    );
    await eventually("the mount has changed", async () => (await release.headpond("mounts")).includes("verify="));
    assert.match(await release.headpond("access", "ls"), /ann +read +\/runs/);
    assert.match(await release.headpond("quota", "ls", "--json"), /41%/);
    assert.deepEqual(await uids(), earlier);
  });

  test("an upgrade to five masters and a rollback to three restart every pod, and lose no change, cache or credential", async () => {
    await release.headpond("load", "hf://acme/tiny", "--to", "all");
    const earlier = { status: await status(), secrets: await secrets(), uids: await uids(), cdnBytes: origin.cdnBytes };
    // A client in another namespace makes changes throughout, and stops at its first failure.
    const clientSecret = {
      apiVersion: "v1",
      kind: "Secret",
      metadata: { name: "tls" },
      data: earlier.secrets["headpond-master-tls"],
    };
    const env = Object.entries({
      HEADPOND_MASTERS: earlier.status.masters.map(({ address }) => address).join(","),
      HEADPOND_TLS_CA: "/tls/ca.crt",
      HEADPOND_TLS_CERTIFICATE: "/tls/tls.crt",
      HEADPOND_TLS_KEY: "/tls/tls.key",
      HEADPOND_TLS_SERVER_NAME: "headpond.headpond.svc",
      HOME: "/tmp",
    }).map(([name, value]) => ({ name, value }));
    const loop =
      "i=0; until [ -e /tmp/stop ]; do i=$((i+1)); headpond fs mkdir /change-$i --timeout 2m >/dev/null; echo change-$i; sleep 2; done";
    const writer = idlePod(
      cluster,
      "writer",
      { restartPolicy: "Never", volumes: [{ name: "tls", secret: { secretName: "tls" } }] },
      { command: ["sh", "-ec", loop], env, volumeMounts: [{ name: "tls", mountPath: "/tls" }] },
    );
    await cluster.apply([clientSecret, writer], "-n", "others");

    const grants = [{ namespace: "others", serviceAccount: "default", right: "read", path: "/hub/models--acme--tiny" }];
    const mounts = [{ path: "/runs", uri: "workers://", options: { copies: 3 } }];
    await release.upgrade({ grants, mounts, masters: { replicas: 5 }, workers: { hostNetwork: false } });
    await eventually(
      "there are five voters",
      async () => (await status()).masters.filter(({ voter }) => voter).length === 5,
    );
    assert.match(await release.headpond("mounts"), /copies=3/);
    assert.deepEqual(
      (await uids()).filter((uid) => earlier.uids.includes(uid)),
      [],
    );
    assert.equal((await download("others")).digest, weightsDigest);
    assert.equal((await download("team")).status, 404);

    await release.rollback();
    // The leader reads declared.file every two seconds, and Helm does not wait for that.
    await eventually("the earlier grant is back", async () => (await download("team")).status !== 404);
    assert.equal((await download("team")).digest, weightsDigest);
    assert.equal((await download("others")).status, 404);

    await cluster.exec("others", "writer", "touch", "/tmp/stop");
    await cluster.kubectl(
      "wait",
      "pod/writer",
      "-n",
      "others",
      "--for=jsonpath={.status.phase}=Succeeded",
      "--timeout=2m",
    );
    const acknowledged = (await cluster.kubectl("logs", "writer", "-n", "others")).match(/^change-\d+$/gm) ?? [];
    assert.ok(acknowledged.length > 0);
    assert.deepEqual(new Set((await release.headpond("fs", "ls", "/")).match(/change-\d+/g)), new Set(acknowledged));
    const facts = ({ clusterId, masters, workers }: ClusterStatus) => ({
      clusterId,
      masters: masters.map(({ id }) => id),
      workers: workers.map(({ id, files, state }) => [id, files, state]),
    });
    await eventually("all workers have reported to the restarted master", async () => {
      assert.deepEqual(facts(await status()), facts(earlier.status));
      return true;
    });
    assert.deepEqual(await secrets(), earlier.secrets);
    assert.equal(origin.cdnBytes, earlier.cdnBytes);
    assert.match(await release.headpond("mounts"), /^\/runs +workers:.*copies=2/m);
  });

  test("an upgrade with a misspelled setting is refused before it changes anything", {
    skip: releaseOnly,
  }, async () => {
    const generations = () =>
      cluster.kubectl("get", "statefulsets,daemonsets", "-n", "headpond", "-o", "jsonpath={..metadata.generation}");
    const before = await generations();
    await assert.rejects(release.upgrade({ config: { worker: { threds: 2 } } }), /Correct the value config.*threds/);
    assert.equal(await generations(), before);
    await release.headpond("status");
  });

  test("the API server accepts the chart with many combinations of values", { skip: releaseOnly }, async () => {
    const marked = { podLabels: { a: "b" }, podAnnotations: { c: "d" }, podSecurityContext: { fsGroup: 7 } };
    const choices = [
      { openShift: true, quotas: { "*": "40%" }, sites: { address: "home.example:7080", service: { enabled: true } } },
      { csi: { mirrorPort: 7088, lazy: { enabled: true, ...marked } } },
      { workers: { hostNetwork: false, image: { tag: "arm64" }, nodeSelector: { a: "b" }, ...marked } },
      { masters: { replicas: 7, antiAffinity: "preferred", avoidGpuNodes: false, ...marked } },
      { commonLabels: { a: "1" }, commonAnnotations: { b: "true" }, jobs: marked, ...marked },
      { controller: { startupTaint: "example.com/wait", ...marked }, metrics: { dashboards: true } },
      { backup: { uri: "s3://b", options: { pathStyle: true } }, restore: { id: "1" } },
      { mounts: [{ path: "/m", uri: "s3://b" }], tracing: { endpoint: "http://c:4318" }, hub: { tokenSecret: "t" } },
    ];
    // Every two choices meet in each of their four states.
    for (const chosen of [
      0b11111111, 0b00000000, 0b11110000, 0b00001111, 0b11001100, 0b00110011, 0b10101010, 0b01010101,
    ]) {
      const values = Object.assign({ image: { repository: "x" } }, ...choices.filter((_, i) => (chosen >> i) & 1));
      const manifests = await cluster.helm(
        ["template", "dry", chartDirectory, "-n", "headpond", "-f", "-"],
        JSON.stringify(values),
      );
      await cluster.apply(manifests, "--server-side", "--force-conflicts", "--dry-run=server");
    }
  });

  test("a master whose disk is lost replaces itself, and until then no upgrade restarts the others", {
    skip: releaseOnly,
  }, async () => {
    await release.headpond("fs", "mkdir", "/before-the-loss");
    const spare = await cluster.kubectl(
      "get",
      "pv",
      "-o",
      'jsonpath={.items[?(@.status.phase=="Available")].metadata.name}',
    );
    if (spare !== "") await cluster.kubectl("delete", "pv", ...spare.split(" "));
    await cluster.deleteRecreated("pvc/data-headpond-master-1", "pod/headpond-master-1", "-n", "headpond");
    await assert.rejects(release.upgrade({ masters: { podLabels: { a: "b" } } }), /majority without headpond-master-1/);
    await release.addMasterVolumes(1);
    const unscheduled = "--field-selector=metadata.name=headpond-master-1,spec.nodeName=";
    await cluster.deleteRecreated("pods", unscheduled, "-n", "headpond");
    const ids = await eventually("there are three voters, one of them new", async () => {
      const voters = (await status()).masters.filter(({ voter, reachable }) => voter && reachable).map(({ id }) => id);
      return voters.length === 3 && voters.every((id) => id !== "headpond-master-1") && voters;
    });
    assert.match(ids.toSorted().join(" "), /^headpond-master-0 headpond-master-1-\w{6} headpond-master-2$/);
    await cluster.exec("headpond", "headpond-master-1", "headpond", "fs", "stat", "/before-the-loss");
  });

  test("the renewal job replaces a damaged certificate, and keeps the other credentials", {
    skip: releaseOnly,
  }, async () => {
    const { "headpond-worker-tls": old, ...others } = await secrets();
    await cluster.kubectl("patch", "secret/headpond-worker-tls", "-n", "headpond", "-p", '{"data":{"tls.crt":""}}');
    await cluster.kubectl("create", "job", "renew", "--from=cronjob/headpond-renewal", "-n", "headpond");
    await cluster.kubectl("wait", "job/renew", "-n", "headpond", "--for=condition=Complete", "--timeout=2m");
    const { "headpond-worker-tls": renewed, ...kept } = await secrets();
    assert.deepEqual(kept, others);
    assert.notEqual(renewed?.["tls.key"], old?.["tls.key"]);
    await cluster.kubectl("delete", "pod", await release.workerPod(2), "-n", "headpond");
    await eventually("the worker serves", async () => (await download("team")).digest === weightsDigest);
  });

  test("the backup job succeeds", { skip: releaseOnly }, async () => {
    chmodSync(cluster.pathOnNode(systemNode, backupDisk), 0o777);
    assert.equal((await download("team")).digest, weightsDigest);
    await cluster.kubectl("create", "job", "backup", "--from=cronjob/headpond-backup", "-n", "headpond");
    await cluster.kubectl("wait", "job/backup", "-n", "headpond", "--for=condition=Complete", "--timeout=2m");
  });

  test("after the loss of all masters' disks, one upgrade restores that backup, and new pods start from the caches", {
    skip: releaseOnly,
  }, async () => {
    const [{ clusterId }, { cdnBytes }] = [await status(), origin];
    const workerPods = (): Promise<string[]> => Promise.all(gpuNodes.map((node) => release.workerPod(node)));
    const pods = await workerPods();
    await release.loseMasters();
    const headpond = (command: string) => release.headpond(command, "--timeout=2s");
    await eventually("the masters wait", () => assertDiagnosedByCli(headpond, /lost the metadata of cluster/));

    await release.upgrade({ restore: { id: "first" } });
    await cluster.apply([podWithModel(cluster, "after-restore", 3, { model: "hf://acme/tiny" })], "-n", "team");
    await cluster.kubectl("wait", "pod/after-restore", "-n", "team", "--for=condition=Ready", "--timeout=4m");
    const digest = await cluster.exec("team", "after-restore", "sha256sum", "/model/model.safetensors");
    assert.equal(digest.split(" ")[0], weightsDigest);
    const restored = await eventually("there are three voters", async () => {
      const now = await status();
      return now.masters.filter(({ voter, reachable }) => voter && reachable).length === 3 && now;
    });
    assert.notEqual(restored.clusterId, clusterId);
    await release.headpond("fs", "stat", "/before-the-loss");
    assert.deepEqual([await workerPods(), origin.cdnBytes], [pods, cdnBytes]);
  });

  test("kubectl apply restores for a new id, and for no later change", { skip: releaseOnly }, async () => {
    const { clusterId } = await status();
    const restore = { id: "second" };
    await release.applyRendered({ restore });
    const restored = await eventually("the restored cluster has three voters", async () => {
      const now = await status();
      return now.clusterId !== clusterId && now.masters.filter(({ voter }) => voter).length === 3 && now;
    });
    const earlier = await uids();
    await release.applyRendered({ restore, quotas: { others: "42%" } });
    await release.refreshMasterFiles();
    await eventually("the quota is there", async () =>
      (await release.headpond("quota", "ls", "--json")).includes("42%"),
    );
    assert.deepEqual([(await status()).clusterId, await uids()], [restored.clusterId, earlier]);
  });
});
