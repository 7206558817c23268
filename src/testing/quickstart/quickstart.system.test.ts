/** The quickstart, which is the first thing that a new user runs. */

import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { mkdir, mkdtemp, rm, symlink } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { test } from "node:test";
import { fileURLToPath } from "node:url";
import { hubSettingsDefault } from "../../base/models/hub-settings.ts";
import { Random } from "../../base/random.ts";
import { MiB } from "../../base/units.ts";
import { writeModel } from "../processes/cluster.ts";
import { installedPackage } from "../processes/installed-package.ts";
import { freePorts } from "../processes/role-process.ts";
import { ownModel, whyNoHub } from "./model.ts";

const program = fileURLToPath(new URL("quickstart.ts", import.meta.url));
const installed = await installedPackage();

async function quickstart(
  variables: NodeJS.ProcessEnv,
  ...args: readonly string[]
): Promise<{ readonly code: number | null; readonly text: string }> {
  const env = { ...process.env, HEADPOND_PROGRAM: installed.command, ...variables };
  const child = spawn(process.execPath, [program, ...args], { stdio: ["ignore", "pipe", "pipe"], env });
  let text = "";
  for (const stream of [child.stdout, child.stderr]) stream.on("data", (chunk: Buffer) => (text += String(chunk)));
  return new Promise((done) => child.once("close", (code) => done({ code, text })));
}

test("the quickstart loads one format of a model from the Hub, once for all workers", {
  skip: (await whyNoHub(hubSettingsDefault.endpoint)) ?? false,
  timeout: 300_000,
}, async () => {
  const { code, text } = await quickstart({});
  assert.equal(code, 0, text);
  assert.match(text, /headpond load hf:\/\/sentence-transformers\/all-MiniLM-L6-v2 /);
  assert.match(text, /origin \/ unique bytes +1\.00 +\(87(\.\d+)? MiB read/);
  assert.match(text, /verified +\d+ files x 4 copies, digests equal/);
});

test("without the Hub, the quickstart says so and loads generated weights", { timeout: 180_000 }, async () => {
  const [closedPort] = await freePorts(1);
  const { code, text } = await quickstart({ HEADPOND_HUB_ENDPOINT: `http://127.0.0.1:${closedPort}` });
  assert.equal(code, 0, text);
  assert.match(text, /^No model from the Hub: \S+ cannot be reached: .*\nUsing generated weights instead/);
  assert.match(text, /Model local\/random-weights: 2 files, 64 MiB[^]*verified +2 files x 4 copies, digests equal/);
});

test("the quickstart works with a model of links from the Hub's cache, and fails without a model", {
  timeout: 180_000,
}, async () => {
  const directory = await mkdtemp(join(tmpdir(), "headpond-own-"));
  try {
    const cached = join(directory, "hub 100%/models--acme--tiny");
    const snapshot = join(cached, "snapshots/0123");
    await writeModel(cached, { "blobs/a": new Random(1).bytes(5 * MiB), "blobs/b": "{}" });
    await mkdir(snapshot, { recursive: true });
    await symlink("../../blobs/a", join(snapshot, "model.safetensors"));
    await symlink("../../blobs/b", join(snapshot, "config.json"));
    const { code, text } = await quickstart({}, "--model", snapshot);
    assert.equal(code, 0, text);
    assert.match(text, /Model acme\/tiny: 2 files, 5 MiB/);
    assert.match(text, /origin \/ unique bytes +1\.00/);
    assert.match(text, /verified +2 files x 4 copies, digests equal/);

    await mkdir(join(directory, "empty"));
    // From the sources, as in a fresh clone.
    const nothing = await quickstart({ HEADPOND_PROGRAM: undefined }, "--model", join(directory, "empty"));
    assert.equal(nothing.code, 1);
    assert.match(nothing.text, /empty has no files: name the directory of a model/);
  } finally {
    await rm(directory, { recursive: true, force: true });
  }
});

test("a directory's name becomes one that Hub clients accept", () => {
  for (const [directory, name] of [
    ["/srv/llama-3.1_8b", "local/llama-3.1_8b"],
    ["/srv/my model (v2)", "local/my-model-v2"],
    ["/srv/a--b..c", "local/a-b-c"],
    ["/srv/模型", "local/model"],
    ["/hub/models--gpt2/snapshots/0123", "gpt2"],
  ] as const) {
    assert.equal(ownModel(directory).name, name);
  }
});
