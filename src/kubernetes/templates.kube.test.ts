/** The chart's optional values, rendered by Helm but not installed. */

import assert from "node:assert/strict";
import { spawnSync } from "node:child_process";
import { join } from "node:path";
import { before, describe, test } from "node:test";
import type { V1ConfigMap, V1PodSpec, V1Service } from "@kubernetes/client-node";
import { parse, parseAllDocuments } from "yaml";
import { loadConfig } from "../base/config-loader.ts";
import { parseDeclaredState } from "../base/declared-state.ts";
import { readTraceSettings } from "../io/tracing/settings.ts";
import { chartDirectory, type Values } from "../testing/kubernetes/release.ts";
import { installTools, run, toolsDirectory, whyNoCluster } from "../testing/kubernetes/scripts.ts";
import { buildRelease, oldestSupported } from "../testing/processes/earlier-release.ts";

type Rendered = V1ConfigMap & { readonly spec?: { readonly template?: { readonly spec: V1PodSpec } } };

function template(values: Values, release = "cache", namespace = "ml"): Promise<string> {
  const input = JSON.stringify({ image: { repository: "registry.example/headpond", tag: "new" }, ...values });
  const args = ["template", release, chartDirectory, "--namespace", namespace, "--values", "-"];
  return run(join(toolsDirectory, "bin/helm"), args, { input, env: { ...process.env, GOGC: "800" } });
}

async function render(values: Values) {
  const all = parseAllDocuments(await template(values)).flatMap(
    (document) => (document.toJS() as Rendered | null) ?? [],
  );
  const find = (kind: string, role: string): Rendered | undefined =>
    all.find((each) => each.kind === kind && each.metadata?.name === `cache-headpond-${role}`);
  return {
    kinds: all.map(({ kind }) => kind),
    config: (role: string) =>
      loadConfig({ file: parse(find("ConfigMap", role)?.data?.["headpond.yaml"] ?? "") }).config,
    declared: parseDeclaredState(parse(find("ConfigMap", "master-declared")?.data?.["declared.yaml"] ?? "")),
    /** What GitOps tools compare with the cluster. */
    compared: all.filter(({ metadata }) => metadata?.annotations?.["helm.sh/hook"] === undefined),
    master: find("StatefulSet", "master")?.spec?.template?.spec,
    worker: find("DaemonSet", "worker")?.spec?.template?.spec,
    controller: find("Deployment", "controller")?.spec?.template?.spec,
    keeper: find("DaemonSet", "keeper")?.spec?.template?.spec,
  };
}

describe("the chart's templates", { skip: whyNoCluster() }, () => {
  before(installTools);

  test("render the same every time, and contain no Secret", async () => {
    const text = await template({});
    assert.equal(await template({}), text);
    assert.doesNotMatch(text, /^kind: Secret/m);
  });

  test("turn TLS off only in a cluster that is declared open", async () => {
    const tls = { mode: "off" };
    await assert.rejects(template({ config: { tls } }), /set config\.cluster\.open to true/);
    const { config } = await render({ config: { tls, cluster: { open: true } } });
    assert.deepEqual([config("master")["cluster.open"], config("worker")["cluster.open"]], [true, true]);
  });

  test("let jobs and the controller use GPU nodes if masters.affinity lets the masters", async () => {
    const ruleCount = async (masters: Values): Promise<number> =>
      (await template({ masters })).split("requiredDuringSchedulingIgnoredDuringExecution").length;
    assert.equal(await ruleCount({ affinity: { podAntiAffinity: {} } }), await ruleCount({ avoidGpuNodes: false }));
  });

  test("replace a lost node's controller whatever the masters tolerate, and give the driver its group labels", async () => {
    const masters = { tolerations: [{ operator: "Exists" }] };
    const { controller, worker } = await render({
      masters,
      controller: { followAliases: true, groupLabels: ["a", "b"] },
    });
    assert.deepEqual(
      controller?.tolerations?.map(({ key, tolerationSeconds }) => [key, tolerationSeconds]),
      [
        ["node.kubernetes.io/not-ready", 2],
        ["node.kubernetes.io/unreachable", 2],
        [undefined, undefined],
      ],
    );
    assert.equal(worker?.containers[1]?.env?.find(({ name }) => name === "HEADPOND_GROUP_LABELS")?.value, "a,b");
  });

  test("let the driver read claims only if compile caches are enabled", async () => {
    const parts =
      /resources: \[pods, persistentvolumeclaims, persistentvolumes\], verbs: \[get\]|--compile-caches=8Gi/g;
    assert.equal((await template({})).match(parts), null);
    assert.equal((await template({ csi: { compileCaches: { enabled: true } } })).match(parts)?.length, 2);
  });

  test("refuse values that would be ignored or could not work", async () => {
    for (const [values, message] of [
      [{ image: {} }, /set image\.repository/],
      [{ cache: { hostpath: "/mnt" } }, /hostpath/],
      [{ masters: { replicas: 2 } }, /replicas/],
      [{ journal: { type: "zookeeper" } }, /set journal\.zookeeper\.servers/],
      [
        { config: { journal: { type: "zookeeper", zookeeper: { servers: ["z:2181"] } } } },
        /zookeeper\.store to a bucket/,
      ],
      [{ journal: { type: "zookeeper", zookeeper: { servers: ["z:2181"], store: "file:///tmp" } } }, /shared volume/],
      [{ journal: { zookeeper: { servers: ["z:2181"] } } }, /no effect without journal\.type/],
      [{ podLabels: { "app.kubernetes.io/name": "x" } }, /remove app\.kubernetes\.io\/name from podLabels/],
      [{ config: { worker: { files: "off" } } }, /the CSI driver needs config\.worker\.files/],
      [{ csi: { enabled: false, lazy: { enabled: true } } }, /csi\.lazy\.enabled needs the CSI driver/],
      [{ csi: { lazy: { mountOptions: ["live=on"] } } }, /mountOptions/],
      [{ grants: [{ serviceAccount: "vllm", right: "read", path: "/" }] }, /namespace/],
      [
        { tls: { issuerRef: { name: "a" }, existingSecrets: { master: "b", worker: "c" } } },
        /either tls\.issuerRef or/,
      ],
    ] as const) {
      await assert.rejects(template(values), message);
    }
  });

  test("give the masters of a ZooKeeper journal no claims, and only them its volume and Secret", async () => {
    const zookeeper = { servers: ["z:2181"], existingClaim: "shared", existingSecret: "login" };
    const auth = { auth: "sasl", user: "u", passwordFile: "/run/headpond/journal/password" };
    const values = {
      journal: { zookeeper },
      config: { journal: { type: "zookeeper", zookeeper: auth } },
      masters: { replicas: 2 },
    };
    const { config, master, worker } = await render(values);
    assert.partialDeepStrictEqual(config("master"), {
      "journal.type": "zookeeper",
      "journal.zookeeper.store": "file:///mnt/journal",
      "journal.zookeeper.root": "/headpond/ml/cache-headpond",
      "journal.zookeeper.user": "u",
    });
    assert.equal(config("worker")["journal.zookeeper.user"], undefined);
    assert.match(JSON.stringify(master?.volumes), /"emptyDir":\{\},"name":"data".*"shared".*"login"/);
    assert.doesNotMatch(JSON.stringify(worker?.volumes), /"shared"|"login"/);
    assert.doesNotMatch(await template(values), /volumeClaimTemplates/);
  });

  test("give only the masters a site's invitation, as a value or in an existing Secret", async () => {
    const invitation = "hp_site1_made-up";
    for (const [site, secretName] of [
      [{ invitation }, "cache-headpond-invitation"],
      [{ existingSecret: "from-vault" }, "from-vault"],
    ] as const) {
      const { kinds, config, master, worker } = await render({ site });
      assert.equal(kinds.includes("Secret"), "invitation" in site);
      assert.equal(config("master")["site.invitationFile"], "/run/headpond/site/invitation");
      assert.equal(master?.volumes?.find(({ name }) => name === "site")?.secret?.secretName, secretName);
      assert.ok(master?.containers[0]?.volumeMounts?.some(({ mountPath }) => mountPath === "/run/headpond/site"));
      assert.ok(!worker?.volumes?.some(({ name }) => name === "site"));
    }
    assert.ok(!(await template({ site: { invitation } })).includes(invitation));
    await assert.rejects(template({ site: { invitation, existingSecret: "a" } }), /either site\.invitation or/);
    await assert.rejects(template({ site: { invitation: "Defaulted container" } }), /begins with hp_site/);
  });

  test("expose only the workers' data port to sites, and name that address in invitations", async () => {
    const sourceRanges = ["192.0.2.0/24"];
    const service = { enabled: true, port: 443, sourceRanges, annotations: { "lb.example/type": "tcp" } };
    const values = {
      sites: { address: "home.example:443", service, networkPolicy: true },
      workers: { hostNetwork: false },
    };
    const objects = parseAllDocuments(await template(values)).map((document) => document.toJS() as V1Service | null);
    const [exposed, policy] = objects
      .filter((each) => each?.metadata?.name === "cache-headpond-sites")
      .toSorted((a) => (a?.kind === "Service" ? -1 : 1));
    assert.deepEqual(exposed?.spec?.ports, [{ name: "data", port: 443, targetPort: "data" }]);
    assert.equal(exposed?.spec?.type, "LoadBalancer");
    assert.equal(exposed?.spec?.selector?.["app.kubernetes.io/component"], "worker");
    assert.deepEqual(exposed?.spec?.loadBalancerSourceRanges, sourceRanges);
    assert.deepEqual(exposed?.metadata?.annotations, service.annotations);
    assert.deepEqual((policy?.spec as { ingress: unknown[] } | undefined)?.ingress[0], {
      from: [{ ipBlock: { cidr: "192.0.2.0/24" } }],
      ports: [{ port: "data" }],
    });
    assert.equal((await render(values)).config("master")["sites.address"], "home.example:443");
    for (const [sites, message] of [
      [{ address: "https://home.example" }, /address/],
      [{ service: { enabled: true, type: "NodePort", sourceRanges } }, /sourceRanges needs/],
      [{ service: { enabled: true }, networkPolicy: true }, /hostNetwork/],
    ] as const) {
      await assert.rejects(template({ sites }), message);
    }
  });

  test("give valid names to the Services of any release", async () => {
    for (const release of ["headpond-0.3", "1cache", `${"a".repeat(38)}--${"b".repeat(13)}`]) {
      const names = parseAllDocuments(await template({}, release))
        .filter((document) => document.get("kind") === "Service")
        .map((document) => String(document.getIn(["metadata", "name"])));
      assert.equal(new Set(names).size, 5);
      for (const name of names) assert.match(name, /^[a-z][a-z0-9-]{0,61}[a-z0-9]$/);
    }
  });

  test("quote a namespace that looks like a number", async () => {
    const optional = {
      metrics: { podMonitor: true, alerts: true, dashboards: true },
      mounts: [{ path: "/models", uri: "s3://bucket" }],
      tls: { issuerRef: { name: "ca" } },
    };
    for (const values of [{}, optional]) {
      const found = (await template(values, "cache", "2024")).match(/namespace: "?2024"?/g);
      assert.deepEqual(new Set(found), new Set(['namespace: "2024"']));
    }
  });

  test("accept the conventions of other charts", async () => {
    const digest = `sha256:${"0".repeat(64)}`;
    const { config, master } = await render({
      enabled: true,
      image: { repository: "registry.example/headpond", tag: digest },
      cache: { hostPath: ["/mnt/a", "/mnt/a/"], capacity: "1Ti", reserve: "10Gi" },
      podLabels: null,
      podAnnotations: null,
      config: null,
    });
    assert.equal(master?.containers[0]?.image, `registry.example/headpond@${digest}`);
    assert.deepEqual(config("worker")["worker.dirs"], [{ path: "/mnt/a/cache-headpond", capacityBytes: 2 ** 40 }]);
  });

  test("give masters and workers each registry Secret as a file, and start without it", async () => {
    const { master, worker } = await render({ registrySecrets: ["pull"] });
    const secret = { name: "pull", optional: true, items: [{ key: ".dockerconfigjson", path: "pull" }] };
    for (const pod of [master, worker]) {
      const mount = pod?.containers[0]?.volumeMounts?.find(({ mountPath }) => mountPath === "/run/headpond/registry");
      assert.deepEqual(pod?.volumes?.find(({ name }) => name === mount?.name)?.projected?.sources, [{ secret }]);
    }
  });

  test("give the program settings that it accepts", async () => {
    const { config, declared, master, worker } = await render({
      cache: { hostPath: ["/mnt/a", "/mnt/b/"], capacity: "1TiB" },
      hub: { tokenSecret: "hub" },
      masters: { replicas: 5, imageTag: "old" },
      grants: [{ to: "group:sso:ML Team", right: "admin", path: "/" }],
      quotas: { "*": "40%", chat: "2Ti", "123": "unlimited" },
      config: { log: { level: "debug" }, worker: { files: "off" } },
      csi: { enabled: false },
    });
    const [ofMaster, ofWorker] = [config("master"), config("worker")];
    assert.deepEqual(
      ofWorker["worker.dirs"],
      ["a", "b"].map((disk) => ({ path: `/mnt/${disk}/cache-headpond`, capacityBytes: 2 ** 40 })),
    );
    assert.deepEqual([ofWorker["worker.reserve"], ofWorker["worker.files"]], [{ share: 0.2 }, "off"]);
    assert.equal(ofWorker["worker.masters"][4], "cache-headpond-master-4.ml.svc:7070");
    assert.deepEqual(declared.grants, [{ to: "group:sso:ML Team", right: "admin", path: "/" }]);
    assert.deepEqual(declared.quotas, { "*": "40%", chat: "2TiB", "123": "unlimited" });
    assert.deepEqual([ofMaster["log.level"], ofMaster["hub.tokenFile"]], ["debug", "/run/headpond/hub/token"]);
    assert.deepEqual(
      [master, worker].map((pod) => pod?.containers[0]?.image),
      ["registry.example/headpond:old", "registry.example/headpond:new"],
    );
  });

  const oldest = oldestSupported();
  test(`hold masters and controller at ${oldest.release} with options that it knows`, {
    skip: oldest.skip,
  }, async () => {
    const [shell = "", ...prefix] = (await buildRelease(oldest.commit)).prefix ?? [];
    const { compared } = await render({ masters: { imageTag: "old" }, controller: { followAliases: true } });
    const containers = compared.flatMap(({ spec }) => spec?.template?.spec.containers ?? []);
    const held = containers.filter(({ image }) => image?.endsWith(":old"));
    assert.deepEqual(held.map(({ name }) => name).sort(), ["controller", "master"]);
    for (const { args = [] } of held) {
      // The program names the first option that it does not know, and starts nothing.
      const { stdout, stderr } = spawnSync(shell, [...prefix, "node", "headpond", ...args, "--the-last-option"]);
      assert.match(`${stdout}${stderr}`, /unknown option '--the-last-option'/);
    }
  });

  test("add the CSI driver with the kubelet's directory, or no privileged container without it", async () => {
    const on = await render({ csi: { kubeletDir: "/data/kubelet/" } });
    assert.ok(on.kinds.includes("CSIDriver"));
    assert.ok(on.worker?.containers[1]?.args?.includes("--kubelet-dir=/data/kubelet"));
    assert.ok(on.worker?.volumes?.some(({ hostPath }) => hostPath?.path === "/data/kubelet/pods"));
    assert.doesNotMatch(await template({ csi: { enabled: false } }), /CSIDriver|privileged: true|\/var\/lib\/kubelet/);
  });

  test("add the keeper of lazy volumes only if asked, on the workers' nodes", async () => {
    for (const csi of [{}, { lazy: null }]) assert.doesNotMatch(await template({ csi }), /keeper|hostPID/);
    const { worker, keeper } = await render({ csi: { lazy: { enabled: true, mountOptions: ["timeout=1h"] } } });
    for (const field of ["affinity", "tolerations", "priorityClassName"] as const) {
      assert.deepEqual(keeper?.[field], worker?.[field] ?? "missing");
    }
    assert.ok(keeper?.containers[0]?.args?.includes("--option=timeout=1h"));
  });

  test("make masters and workers export traces only if asked", async () => {
    assert.doesNotMatch(await template({}), /OTEL_/);
    await assert.rejects(template({ tracing: { endpoint: "collector:4317" } }), /endpoint/);
    const tracing = { endpoint: "http://collector:4318", sampleRatio: 0.25, headersSecret: "otel" };
    const { master, worker } = await render({ tracing });
    for (const env of [master, worker].map((pod) => pod?.containers[0]?.env ?? [])) {
      const { settings, problems } = readTraceSettings(Object.fromEntries(env.map(({ name, value }) => [name, value])));
      assert.deepEqual([settings?.url, settings?.ratio, problems], ["http://collector:4318/v1/traces", 0.25, []]);
      const headers = env.find(({ name }) => name === "OTEL_EXPORTER_OTLP_HEADERS");
      assert.deepEqual(headers?.valueFrom?.secretKeyRef, { name: "otel", key: "headers" });
    }
  });

  test("put the common labels and annotations on every object, and the pod values on every pod", async () => {
    const text = await template({
      ...{ commonLabels: { team: "ml" }, commonAnnotations: { owner: "ml" } },
      ...{ podLabels: { mesh: "on" }, podAnnotations: { mesh: "on" }, jobs: { podAnnotations: { mesh: "off" } } },
      ...{ mounts: [{ path: "/m", uri: "s3://b" }], backup: { uri: "s3://c" }, csi: { lazy: { enabled: true } } },
      metrics: { podMonitor: true, alerts: true, dashboards: true, labels: { release: "prometheus" } },
    });
    const pods: string[] = [];
    for (const document of parseAllDocuments(text)) {
      const object = document.toJS();
      if (object === null) continue;
      const { kind, metadata, spec } = object;
      assert.deepEqual([metadata.labels.team, metadata.annotations.owner], ["ml", "ml"], `${kind} ${metadata.name}`);
      assert.equal(metadata.labels.release !== undefined, metadata.labels["app.kubernetes.io/component"] === "metrics");
      const pod = (spec?.jobTemplate?.spec ?? spec)?.template?.metadata;
      if (pod !== undefined) pods.push(`${kind} ${pod.labels.team} ${pod.labels.mesh} ${pod.annotations.mesh}`);
    }
    const expected = [
      "CronJob ml on off",
      "DaemonSet ml on on",
      "Deployment ml on on",
      "Job ml on off",
      "StatefulSet ml on on",
    ];
    assert.deepEqual(new Set(pods), new Set(expected));
  });

  test("leave the masters' ids to OpenShift, and give workers their own image and network if asked", async () => {
    const { master, worker } = await render({
      openShift: true,
      workers: { hostNetwork: false, image: { tag: "arm64" }, podSecurityContext: { runAsUser: 1000660000 } },
    });
    assert.deepEqual([master?.securityContext?.runAsUser, master?.securityContext?.fsGroup], [undefined, undefined]);
    assert.deepEqual([worker?.securityContext?.seLinuxOptions, worker?.hostNetwork], [{ type: "spc_t" }, undefined]);
    assert.match(worker?.initContainers?.[0]?.command?.[2] ?? "", /chown -h 1000660000:1000 /);
    const images = [master, worker].map((pod) => pod?.containers[0]?.image?.split(":")[1]);
    const advertised = worker?.containers[0]?.env?.find(({ name }) => name === "HEADPOND_WORKER_ADVERTISE");
    assert.deepEqual([images, advertised?.valueFrom?.fieldRef?.fieldPath], [["new", "arm64"], "status.podIP"]);
  });

  test("keep every job off the GPU nodes, which may have another architecture, and let a slow backup end", async () => {
    const text = await template({ mounts: [{ path: "/m", uri: "s3://b" }], backup: { uri: "s3://c" } });
    const jobs = [];
    for (const document of parseAllDocuments(text)) {
      if (["Job", "CronJob"].includes(String(document.get("kind")))) jobs.push(document.toJS());
    }
    for (const { metadata, spec } of jobs) {
      const { affinity } = (spec.jobTemplate?.spec ?? spec).template.spec;
      assert.ok(affinity?.nodeAffinity.requiredDuringSchedulingIgnoredDuringExecution, metadata.name);
    }
    const { spec } = jobs.find(({ metadata }) => metadata.name === "cache-headpond-backup");
    assert.deepEqual([spec.concurrencyPolicy, spec.jobTemplate.spec.activeDeadlineSeconds > 0], ["Forbid", true]);
  });

  test("alert on the release's own pods", async () => {
    const text = await template({ metrics: { podMonitor: true, alerts: true } });
    assert.match(text, /absent\(headpond_master_leader\{namespace="ml"\}\)/);
    assert.match(text, /headpond_master_findings\{namespace="ml",code="pod-stuck"\}/);
    assert.deepEqual(text.match(/headpond_(?!fuse)\w+\b(?!\{namespace="ml")/g), null);
  });

  test("change one compared ConfigMap, and no pod, for declared state and for the ids of restores and new starts", async () => {
    const earlier = new Set((await render({})).compared.map((each) => JSON.stringify(each)));
    for (const values of [
      { mounts: [{ path: "/models", uri: "s3://b", options: { accessKeyId: "new" } }] },
      { grants: [{ namespace: "team", right: "load", path: "/" }] },
      { config: { access: { quotas: { team: "1TiB" } } } },
      { budgets: [{ name: "eu", limit: "$500" }] },
      { restore: { id: "a" } },
      { bootstrap: { id: "a" } },
    ]) {
      const changed = (await render(values)).compared.filter((each) => !earlier.has(JSON.stringify(each)));
      assert.deepEqual(
        changed.map(({ metadata }) => metadata?.name),
        ["cache-headpond-master-declared"],
      );
    }
    assert.match(await template({ restore: { id: "used" }, masters: { imageTag: "old" } }), /--held-at=old/);
  });

  test("give no container a variable twice", async () => {
    const env = ["HOME", "XDG_CACHE_HOME", "OTEL_RESOURCE_ATTRIBUTES"].map((name) => ({ name, value: "own" }));
    const { compared, worker } = await render({ env, tracing: { endpoint: "http://collector:4318" } });
    for (const { name, env: all = [] } of compared.flatMap(({ spec }) => spec?.template?.spec.containers ?? []))
      assert.equal(new Set(all.map((each) => each.name)).size, all.length, name);
    const ofDriver = env.map(({ name }) => worker?.containers[1]?.env?.find((each) => each.name === name)?.value);
    assert.match(ofDriver.join(" "), /^own \/nonexistent k8s\.namespace\.name=ml,.*,own$/);
  });

  test("accept quotas as the command does", async () => {
    const { declared } = await render({ quotas: { a: 0, b: "1.5 TB", "user:a.b@c": "1Ti" } });
    assert.deepEqual(declared.quotas, { a: "0", b: "1.5 TB", "user:a.b@c": "1TiB" });
    await assert.rejects(template({ quotas: { a: 500 } }), /quotas/);
  });

  test("leave certificates to cert-manager or to the operator if asked", async () => {
    const managed = await render({ tls: { issuerRef: { name: "ca" } } });
    assert.deepEqual(
      managed.kinds.filter((kind) => kind === "Certificate" || kind === "CronJob"),
      ["Certificate", "Certificate"],
    );
    // A CA with cert-manager's defaults is renewed 30 days before its end, and `doctor` warns 22 days before.
    for (const lifetimeDays of [7, 10, 11, 365]) {
      const text = await template({ tls: { issuerRef: { name: "ca" }, lifetimeDays } });
      const beforeDays = Number(/renewBefore: (\d+)h/.exec(text)?.[1]) / 24 || lifetimeDays / 3;
      assert.ok(beforeDays < lifetimeDays && lifetimeDays - beforeDays <= 7, `${lifetimeDays} days`);
    }
    const own = await render({ tls: { existingSecrets: { master: "m", worker: "w" } } });
    const secrets = [own.master, own.worker].map(
      (pod) => pod?.volumes?.find(({ name }) => name === "tls")?.secret?.secretName,
    );
    assert.deepEqual([secrets, own.kinds.includes("CronJob")], [["m", "w"], false]);
  });
});
