/** The preflight's verdict on the shared journal's claim. Helm looks the objects up in a mock of the API server. */

import assert from "node:assert/strict";
import { once } from "node:events";
import { cp, mkdtemp, rm, writeFile } from "node:fs/promises";
import { createServer } from "node:http";
import type { AddressInfo } from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { test } from "node:test";
import { chartDirectory, type Values } from "../testing/kubernetes/release.ts";
import { installTools, run, toolsDirectory, whyNoCluster } from "../testing/kubernetes/scripts.ts";

const storage = "/apis/storage.k8s.io/v1";

function objectsByPath(claim: object): Record<string, object> {
  const resources = (kinds: Record<string, string>) => ({
    kind: "APIResourceList",
    resources: Object.entries(kinds).map(([kind, name]) => ({ kind, name, namespaced: kind.endsWith("Claim") })),
  });
  const node = { metadata: {}, status: { allocatable: { cpu: "64", memory: "256Gi" } } };
  const volume = (...accessModes: string[]) => ({
    kind: "PersistentVolume",
    spec: { accessModes, csi: { driver: "disk" } },
  });
  const driver = (name: string, attachRequired: boolean) => ({ metadata: { name }, spec: { attachRequired } });
  return {
    "/version": { major: "1", minor: "34", gitVersion: "v1.34.0" },
    "/api": { kind: "APIVersions", versions: ["v1"] },
    "/apis": { kind: "APIGroupList", groups: [] },
    "/api/v1": resources({
      Node: "nodes",
      Namespace: "namespaces",
      PersistentVolume: "persistentvolumes",
      PersistentVolumeClaim: "persistentvolumeclaims",
    }),
    "/api/v1/nodes": { kind: "NodeList", items: [node, node, node] },
    "/api/v1/namespaces/ml/persistentvolumeclaims/journal": { kind: "PersistentVolumeClaim", spec: claim },
    "/api/v1/persistentvolumes/single": volume("ReadWriteOnce"),
    "/api/v1/persistentvolumes/shared": volume("ReadWriteOnce", "ReadWriteMany"),
    [storage]: resources({ StorageClass: "storageclasses", CSIDriver: "csidrivers" }),
    [`${storage}/storageclasses/disk`]: { kind: "StorageClass", provisioner: "disk" },
    [`${storage}/storageclasses/nfs`]: { kind: "StorageClass", provisioner: "nfs" },
    [`${storage}/csidrivers`]: { kind: "CSIDriverList", items: [driver("disk", true), driver("nfs", false)] },
  };
}

test("a journal's claim is refused only if the masters cannot share it", { skip: whyNoCluster() }, async (t) => {
  await installTools();
  let objects: Record<string, object> = {};
  const server = createServer(({ url = "" }, response) => {
    const object = objects[url.replace(/\?.*/, "")];
    response.writeHead(object === undefined ? 404 : 200, { "content-type": "application/json" });
    response.end(object && JSON.stringify({ apiVersion: "v1", ...object }));
  }).listen(0, "127.0.0.1");
  t.after(() => server.close());
  await once(server, "listening");
  const directory = await mkdtemp(join(tmpdir(), "headpond-preflight-"));
  t.after(() => rm(directory, { recursive: true, force: true }));
  // Without the chart's manifests, the mock need not know their kinds.
  const chart = join(directory, "chart");
  await cp(chartDirectory, chart, { recursive: true, filter: (path) => !/templates\/.*\.yaml$/.test(path) });
  await writeFile(join(chart, "templates/preflight.yaml"), '{{ include "headpond.preflight" . }}');
  const api = `--kube-apiserver=http://127.0.0.1:${(server.address() as AddressInfo).port}`;
  const install = (claim: object, masters: Values): Promise<string> => {
    objects = objectsByPath({ accessModes: ["ReadWriteOnce"], storageClassName: "disk", ...claim });
    const journal = { type: "zookeeper", zookeeper: { servers: ["z:2181"], existingClaim: "journal" } };
    const input = JSON.stringify({ image: { repository: "registry.example/headpond" }, journal, masters });
    const args = ["install", "headpond", chart, "-n", "ml", "-f", "-", "--dry-run=server", api];
    return run(join(toolsDirectory, "bin/helm"), args, { input, env: { HOME: directory } });
  };

  const apart = { antiAffinity: "required" };
  await assert.rejects(install({}, apart), /is ReadWriteOnce, so only one of 3 masters/);
  await assert.rejects(install({ volumeName: "single" }, apart), /only one of 3 masters/);
  await assert.rejects(install({ accessModes: ["ReadWriteOncePod"] }, {}), /is ReadWriteOncePod, so only one/);
  const warning = /The journal's claim is/;
  assert.match(await install({}, {}), warning);
  assert.match(await install({ storageClassName: "nfs" }, apart), warning);
  assert.doesNotMatch(await install({}, { ...apart, replicas: 1 }), warning);
  assert.doesNotMatch(await install({ accessModes: ["ReadWriteMany"] }, apart), warning);
  assert.doesNotMatch(await install({ volumeName: "shared" }, apart), warning);
});
