/** The manifests in deploy/kubernetes: valid by the API's schemas, and as the program really is: settings, ports, probes, start script. */

import assert from "node:assert/strict";
import { chmod, mkdir, mkdtemp, readdir, readFile, rm, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { test } from "node:test";
import { fileURLToPath } from "node:url";
import { parseAllDocuments } from "yaml";
import { loadConfig } from "../base/config.ts";
import { connect } from "../client/connect.ts";
import { pythonClient, run } from "../testing/processes/hf-clients.ts";
import { freePorts, headpondBin, ServerProcess } from "./roles/role-process.ts";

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

test("three pods found a cluster by the start script, and one that lost its disk comes back under a new id", {
  timeout: 180_000,
}, async () => {
  const all = await manifests();
  const script = all.find(({ metadata }) => metadata.name === "headpond-master-start")?.data?.["start.sh"];
  assert.ok(script !== undefined);
  const home = await mkdtemp(join(tmpdir(), "headpond-pods-"));
  await mkdir(join(home, "bin"));
  await writeFile(join(home, "start.sh"), script);
  await writeFile(join(home, "bin/headpond"), `#!/bin/sh\nexec "${process.execPath}" "${headpondBin}" "$@"\n`);
  await chmod(join(home, "bin/headpond"), 0o755);
  const ports = await freePorts(9);
  const at = (pod: number, port: number): string => `127.0.0.1:${ports[pod * 3 + port]}`;
  const name = (pod: number): string => `headpond-master-${pod}`;
  const pods = [0, 1, 2];
  const masters = pods.map((pod) => at(pod, 0));
  const start = (pod: number, newIds = ""): ServerProcess => {
    const environment = {
      ...environmentOf(all, containerOf(all, "StatefulSet")),
      HEADPOND_CLUSTER_ID: "3e2b8f64-5d0c-4c57-9a35-8f1f0c0d7a11",
      HEADPOND_JOURNAL_RAFT_MEMBERS: pods.map((each) => `${name(each)}=${at(each, 2)}`).join(","),
      HEADPOND_MASTER_ID: name(pod),
      HEADPOND_MASTER_ADVERTISE: "127.0.0.1",
      HEADPOND_MASTER_DIR: join(home, name(pod)),
      HEADPOND_MASTER_RPC: at(pod, 0),
      HEADPOND_MASTER_HTTP: at(pod, 1),
      HEADPOND_JOURNAL_RAFT_LISTEN: at(pod, 2),
      HOME: home,
      MASTERS: masters.join(","),
      NEW_IDS: newIds,
      PATH: `${join(home, "bin")}:${process.env["PATH"]}`,
    };
    return new ServerProcess(name(pod), "sh", [join(home, "start.sh")], environment);
  };
  const running = pods.map((pod) => start(pod));
  const client = connect({ masters, timeoutMs: 60_000 });
  const ready = async (id: string): Promise<boolean> => {
    const { masters: members } = await client.cluster();
    return members.some((member) => member.id === id && member.voter && /leader|standby/.test(member.role));
  };
  try {
    await client.mkdir("/kept");
    await until(() => ready(name(1)));
    await running[1]?.stop("SIGKILL");
    await rm(join(home, name(1)), { recursive: true });
    await client.membership.remove(name(1));
    running[1] = start(1, `${name(1)}=${name(1)}b`);
    await until(() => ready(`${name(1)}b`));
    assert.equal((await client.stat("/kept")).kind, "directory");
  } catch (error) {
    console.log(running.map((pod) => `${pod.name}: ${pod.log}`).join("\n"));
    throw error;
  } finally {
    await client.close();
    await Promise.all(running.map((pod) => pod.stop("SIGKILL")));
    await rm(home, { recursive: true, force: true });
  }
});

async function until(isSo: () => Promise<boolean>): Promise<void> {
  while (!(await isSo())) await new Promise((resolve) => setTimeout(resolve, 200));
}
