/**
 * A node for real engines: a master and a worker with the chart's security and a small cache, a fake Hub, and a home
 * directory for the engines. They run as a user who may load models and save compile caches.
 */

import assert from "node:assert/strict";
import { lstatSync, mkdirSync, readdirSync, readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { hubSettingsDefault } from "../../base/models/hub-settings.ts";
import { MiB } from "../../base/units.ts";
import { connect, type HeadpondClient } from "../../client/connect.ts";
import { HubMount } from "../../client/models/hub-mount.ts";
import { type FakeHub, startFakeHub } from "../hub/fake-hub.ts";
import { type TestCluster, withCluster } from "../processes/cluster.ts";
import { addAccount } from "../processes/cluster-security.ts";
import { freePorts, headpondBin, ServerProcess } from "../processes/role-process.ts";
import { polling } from "../until.ts";
import { pythonSettings } from "./install.ts";

export type Engine = {
  readonly process: ServerProcess;
  readonly url: string;
  /** The greedy continuation of a fixed prompt. */
  readonly complete: (model: string, tokens?: number) => Promise<string>;
};

export type EngineNode = {
  readonly cluster: TestCluster;
  /** An administrator. */
  readonly client: HeadpondClient;
  /** The token of the engines' user. */
  readonly token: string;
  readonly hub: FakeHub;
  /** The directory that is mounted at `/models`. */
  readonly store: string;
  /** Runs a shell command with the engine's address appended, and waits until the engine is ready. */
  readonly start: (command: string) => Promise<Engine>;
  /** The size of all files of the worker and the engines. Hard links count once. */
  readonly diskBytes: () => number;
};

export const cacheBytes = 330 * MiB;
const waitMs = 480_000;
export const until = polling({ timeoutMs: waitMs, intervalMs: 250 });

/** Small, on one thread and on loopback, without telemetry. */
export const engineSettings = {
  ...pythonSettings,
  VLLM_NO_USAGE_STATS: "1",
  VLLM_ALLOW_RUNTIME_LORA_UPDATING: "1",
  DO_NOT_TRACK: "1",
  HF_HUB_DISABLE_TELEMETRY: "1",
  HF_HUB_DISABLE_UPDATE_CHECK: "1",
  AWS_EC2_METADATA_DISABLED: "true",
  VLLM_HOST_IP: "127.0.0.1",
  VLLM_CPU_OMP_THREADS_BIND: "nobind",
  VLLM_ENABLE_V1_MULTIPROCESSING: "0",
};

/** The visible files of a directory, by name. */
export function filesOf(directory: string): Record<string, Buffer> {
  const names = readdirSync(directory).filter((name) => !name.startsWith("."));
  return Object.fromEntries(names.map((name) => [name, readFileSync(join(directory, name))]));
}

/** `bin` has the engine's programs. */
export async function withEngineNode(
  bin: string,
  use: (node: EngineNode) => Promise<void>,
  capacity = cacheBytes,
): Promise<void> {
  const hub = await startFakeHub();
  hub.xet = false;
  const [mirrorPort] = await freePorts(1);
  const worker = (_: number, directory: string) => ({
    files: "ready",
    dirs: [{ path: join(directory, "node/cache"), capacity }],
  });
  const environment = { HEADPOND_HUB_ENDPOINT: hub.endpoint, HEADPOND_GATEWAYS_HF: `127.0.0.1:${mirrorPort}` };
  const onCluster = async (cluster: TestCluster): Promise<void> => {
    const at = (name: string): string => join(cluster.directory, name);
    await using client = connect({ masters: cluster.masterAddress, ...cluster.security?.client });
    for (const name of ["models", "artifacts", "bin", "node/home"]) mkdirSync(at(name), { recursive: true });
    await client.mount("/models", `file://${at("models")}`, { options: { sync: "1s" } });
    await client.mount("/artifacts", `file://${at("artifacts")}`);
    // With access control on, a user's `run` cannot mount the Hub.
    await new HubMount(client, { ...hubSettingsDefault, endpoint: hub.endpoint }, {}).mount();
    writeFileSync(at("bin/headpond"), `#!/bin/sh\nexec '${process.execPath}' '${headpondBin}' "$@"\n`, { mode: 0o755 });
    const user = await addAccount(client, "engine", { "/": "load", "/artifacts": "write" });
    const variables = {
      ...engineSettings,
      ...cluster.security?.environmentOf(user),
      NODE_COMPILE_CACHE: process.env["NODE_COMPILE_CACHE"],
      PATH: [at("bin"), bin, process.env["PATH"]].join(":"),
      HOME: at("node/home"),
      HEADPOND_MASTERS: cluster.masterAddress,
      // An engine that asks a Hub by itself must not reach the real one.
      HF_ENDPOINT: hub.endpoint,
    };
    const engines: ServerProcess[] = [];
    const start = async (command: string): Promise<Engine> => {
      const [port] = await freePorts(1);
      const line = `exec env ${command.replace("localhost:7083", `127.0.0.1:${mirrorPort}`)} --host 127.0.0.1 --port ${port} >&2`;
      const engine = new ServerProcess("engine", "sh", ["-c", line], variables);
      engines.push(engine);
      return untilServing(engine, `http://127.0.0.1:${port}`);
    };
    try {
      await use({
        cluster,
        client,
        token: user.token,
        hub,
        store: at("models"),
        start,
        diskBytes: () => diskBytes(at("node")),
      });
    } finally {
      await Promise.all(engines.map((engine) => engine.stop()));
    }
  };
  try {
    await withCluster(1, onCluster, { secure: true, worker, environment });
  } finally {
    await hub.close();
  }
}

export async function untilServing(engine: ServerProcess, url: string): Promise<Engine> {
  await until("the engine is ready", async () => {
    assert.ok(!engine.hasExited, `the engine has exited:\n${engine.log}`);
    const response = await fetch(`${url}/health`).catch(() => undefined);
    await response?.body?.cancel();
    return response?.ok === true;
  });
  const complete = async (model: string, tokens = 3): Promise<string> => {
    const body = JSON.stringify({ model, prompt: "The capital of France is", max_tokens: tokens, temperature: 0 });
    const response = await fetch(`${url}/v1/completions`, {
      method: "POST",
      headers: { "content-type": "application/json" },
      body,
    });
    const text = await response.text();
    assert.ok(response.ok, `${text}\n${engine.log}`);
    return (JSON.parse(text) as { choices: { text: string }[] }).choices[0]?.text ?? "";
  };
  return { process: engine, url, complete };
}

function diskBytes(directory: string): number {
  const files = readdirSync(directory, { recursive: true, withFileTypes: true }).filter((entry) => entry.isFile());
  const sizes = files.flatMap(
    ({ parentPath, name }) => lstatSync(join(parentPath, name), { throwIfNoEntry: false }) ?? [],
  );
  return [...new Map(sizes.map(({ ino, size }) => [ino, size])).values()].reduce((sum, size) => sum + size, 0);
}
