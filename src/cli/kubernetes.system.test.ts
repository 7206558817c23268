/** The manifests in deploy/kubernetes: valid by the API's schemas, and with the program's settings, ports and probes. */

import assert from "node:assert/strict";
import { readdir, readFile } from "node:fs/promises";
import { join } from "node:path";
import { test } from "node:test";
import { fileURLToPath } from "node:url";
import { parseAllDocuments } from "yaml";
import { loadConfig } from "../base/config-loader.ts";
import { pythonClient, run } from "../testing/processes/hf-clients.ts";

const directory = fileURLToPath(new URL("../../deploy/kubernetes", import.meta.url));

type Environment = { readonly name: string; readonly value?: string };
type Probe = { readonly httpGet: { readonly path: string; readonly port: string } };
type Container = {
  readonly envFrom?: readonly { readonly configMapRef: { readonly name: string } }[];
  readonly env: readonly Environment[];
  readonly ports: readonly { readonly name: string; readonly containerPort: number }[];
  readonly livenessProbe: Probe;
  readonly readinessProbe: Probe;
};
type Manifest = {
  readonly kind: string;
  readonly metadata: { readonly name: string };
  readonly data?: Readonly<Record<string, string>>;
  readonly spec?: { readonly template?: { readonly spec: { readonly containers: readonly Container[] } } };
};

async function manifests(): Promise<Manifest[]> {
  const all: Manifest[] = [];
  for (const name of await readdir(directory)) {
    for (const document of parseAllDocuments(await readFile(join(directory, name), "utf8"))) {
      assert.deepEqual(document.errors, [], name);
      all.push(document.toJS() as Manifest);
    }
  }
  return all;
}

/** As the kubelet makes it: variables of the ConfigMaps first, then those of the container, which may refer to all before them. */
function environmentOf(all: readonly Manifest[], container: Container): Record<string, string> {
  const made: Record<string, string> = {};
  for (const { configMapRef } of container.envFrom ?? []) {
    const map = all.find(({ kind, metadata }) => kind === "ConfigMap" && metadata.name === configMapRef.name);
    assert.ok(map?.data !== undefined, `${configMapRef.name} is there`);
    Object.assign(made, map.data);
  }
  for (const { name, value = "of-the-pod" } of container.env) {
    made[name] = value.replace(/\$\((\w+)\)/g, (_, other: string) => made[other] ?? assert.fail(`${other} is not set`));
  }
  return made;
}

function containerOf(all: readonly Manifest[], kind: string): Container {
  const found = all.find((manifest) => manifest.kind === kind)?.spec?.template?.spec.containers[0];
  assert.ok(found !== undefined, kind);
  return found;
}

test("settings, ports and probes of the containers are those of the program", async () => {
  const all = await manifests();
  for (const [kind, settings] of [
    ["StatefulSet", { rpc: "master.rpc", http: "master.http", journal: "journal.raft.listen" }],
    [
      "DaemonSet",
      {
        data: "worker.data",
        http: "worker.http",
        hf: "gateways.hf",
        files: "gateways.files",
      },
    ],
  ] as const) {
    const container = containerOf(all, kind);
    const { config } = loadConfig({ environment: environmentOf(all, container) });
    const ports = Object.entries(settings).map(([name, setting]) => {
      return { name, containerPort: (config[setting] as { readonly port: number }).port };
    });
    assert.deepEqual(container.ports, ports);
    assert.deepEqual(container.livenessProbe.httpGet, { path: "/healthz", port: "http" });
    assert.deepEqual(container.readinessProbe.httpGet, { path: "/readyz", port: "http" });
  }
});

test("the manifests are valid by the API's schemas", async (context) => {
  const tool = await pythonClient("kubernetes-validate-1.37.0", ["kubernetes-validate==1.37.0"]);
  if ("missing" in tool) return context.skip(tool.missing);
  for (const name of await readdir(directory)) {
    const args = ["-k", "1.31", "--strict", join(directory, name)];
    const { exitCode, stdout, stderr } = await run(join(tool.bin, "kubernetes-validate"), args);
    assert.equal(exitCode, 0, stdout + stderr);
  }
});
