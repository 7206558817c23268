/** Model images that `buildah` has built, in a real registry. A proxy counts the bytes that leave it. */

import assert from "node:assert/strict";
import { cpSync, mkdirSync, readdirSync, readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { buffer } from "node:stream/consumers";
import { pipeline } from "node:stream/promises";
import { type TestContext, test } from "node:test";
import { createZstdCompress } from "node:zlib";
import { formatBytes, GiB, KiB, MiB } from "../../base/units.ts";
import { safetensors } from "../fixtures/weight-files.ts";
import { type TestCluster, withCluster } from "../processes/cluster.ts";
import { findRegistryPrograms, startOciRegistry } from "../processes/oci-registry.ts";
import { freePorts, ServerProcess } from "../processes/role-process.ts";
import { releaseOnly } from "../release-check.ts";
import { tarOf } from "../under-stores/archives.ts";
import { digestOf, FakeRegistry } from "../under-stores/fake-registry.ts";
import { engineSettings, until, untilServing } from "./engine-node.ts";
import { findPythonEngines } from "./install.ts";

const programs = await findRegistryPrograms();
const python = await findPythonEngines();
const path = "/models/acme/smol";
const exporting = { worker: () => ({ files: "ready" }) };
const timeout = 600_000;

async function must(cluster: TestCluster, ...args: string[]): Promise<string> {
  const { code, stdout, stderr } = await cluster.run(...args);
  assert.equal(code, 0, stderr);
  return stdout.trim();
}

function mount(cluster: TestCluster, host: string, tag: string): Promise<string> {
  return must(cluster, "mount", path, `oci://${host}/acme/smol:${tag}`, "--update", "--option", "plainHttp=true");
}

/** `fill` writes the files that the image adds below /models. */
function buildContext(cluster: TestCluster, tag: string, from: string, fill: (models: string) => void): string {
  const directory = join(cluster.directory, tag);
  mkdirSync(join(directory, "models"), { recursive: true });
  writeFileSync(join(directory, "Containerfile"), `FROM ${from}\nCOPY models /models\n`);
  writeFileSync(join(directory, "models/release.txt"), tag);
  fill(join(directory, "models"));
  return directory;
}

async function layerBytes(host: string, tags: readonly string[]): Promise<number> {
  const sizes = new Map<string, number>();
  for (const tag of tags) {
    const response = await fetch(`http://${host}/v2/acme/smol/manifests/${tag}`, {
      headers: { accept: "application/vnd.oci.image.manifest.v1+json" },
    });
    for (const { digest, size } of ((await response.json()) as { layers: { digest: string; size: number }[] }).layers)
      sizes.set(digest, size);
  }
  return [...sizes.values()].reduce((sum, size) => sum + size, 0);
}

async function assertAnswers(t: TestContext, bin: string, directory: string, home: string): Promise<void> {
  const [port] = await freePorts(1);
  const args = ["serve", directory, "--host", "127.0.0.1", "--port", String(port)];
  const engine = new ServerProcess("engine", join(bin, "transformers"), args, {
    ...engineSettings,
    HOME: home,
    HF_HUB_OFFLINE: "1",
  });
  t.after(() => engine.stop());
  assert.match(await (await untilServing(engine, `http://127.0.0.1:${port}`)).complete(directory), /Paris/);
}

test("an image's second tag is rolled out and back, and a new worker gets the first", {
  timeout,
}, async (t) => {
  if ("missing" in programs) return t.skip(programs.missing);
  if ("missing" in python) return t.skip(python.missing);
  const { bin, model } = python;
  const registry = await startOciRegistry(programs);
  t.after(registry.close);
  const proxy = await FakeRegistry.start(registry.host);
  t.after(() => proxy.close());
  const copyModel = (models: string): void => {
    for (const name of readdirSync(model))
      if (!name.startsWith(".")) cpSync(join(model, name), join(models, name), { dereference: true });
  };
  const replaceWeights = (models: string): void =>
    writeFileSync(join(models, "model.safetensors"), safetensors([MiB], 2));
  const onCluster = async (cluster: TestCluster): Promise<void> => {
    const untilProd = (tag: string) =>
      until(`prod is ${tag}`, async () => (await cluster.run("fs", "cat", `${path}@prod/release.txt`)).stdout === tag);
    await registry.build("acme/smol:v1", buildContext(cluster, "v1", "scratch", copyModel));
    await registry.build("acme/smol:v2", buildContext(cluster, "v2", "localhost/acme/smol:v1", replaceWeights));
    await mount(cluster, proxy.host(), "v1");
    await must(cluster, "policy", "set", "smol", "--match", path, "--to", "all", "--keep", "2", "--alias", "prod");
    await untilProd("v1");
    await mount(cluster, proxy.host(), "v2");
    await untilProd("v2");
    await must(cluster, "rollback", "acme/smol@prod");
    await untilProd("v1");
    await cluster.restartMaster();
    await cluster.addWorker();
    const directory = await must(cluster, "load", "acme/smol@prod", "--to", "worker=w3", "--path");
    const ratio = proxy.blobBytes / (await layerBytes(registry.host, ["v1", "v2"]));
    t.diagnostic(`fetched ${ratio.toFixed(4)} times the layers' bytes`);
    assert.ok(ratio >= 1 && ratio <= 1.05, String(ratio));
    const weightsIn = (parent: string): Buffer => readFileSync(join(parent, "model.safetensors"));
    assert.ok(weightsIn(directory).equals(weightsIn(model)), "the weights are those of the first tag");
    await t.test("an engine answers from it", { skip: releaseOnly }, () =>
      assertAnswers(t, bin, directory, cluster.directory),
    );
  };
  await withCluster(3, onCluster, { ...exporting, secure: true });
});

/** Without `buildah`, which would copy the file several times. */
async function pushZeros(registry: FakeRegistry, tag: string, size: number): Promise<void> {
  const header = tarOf({ "model.bin": { type: "File", size } });
  const zeros = new Array<Buffer>(size / (16 * MiB)).fill(Buffer.alloc(16 * MiB));
  const compressor = createZstdCompress();
  const [bytes] = await Promise.all([buffer(compressor), pipeline([header, ...zeros].values(), compressor)]);
  const layer = {
    mediaType: "application/vnd.oci.image.layer.v1.tar+zstd",
    digest: digestOf(bytes),
    size: bytes.length,
  };
  registry.contents.set(`acme/smol/blobs/${layer.digest}`, bytes);
  registry.pushManifest(`acme/smol:${tag}`, { layers: [layer] });
}

test("the memory for a layer does not grow with its size", { timeout, skip: releaseOnly }, async (t) => {
  const registry = await FakeRegistry.start();
  t.after(() => registry.close());
  await withCluster(1, async (cluster) => {
    const peakAfter = async (tag: string, sizeBytes: number): Promise<number> => {
      await pushZeros(registry, tag, sizeBytes);
      await mount(cluster, registry.host(), tag);
      await must(cluster, "fs", "sync", path);
      assert.equal((await cluster.json<{ bytesDone: number }>("load", path)).bytesDone, sizeBytes);
      const peaks = [cluster.master, ...cluster.workers].map(
        ({ process: { pid } }) => Number(/VmHWM:\s*(\d+)/.exec(readFileSync(`/proc/${pid}/status`, "utf8"))?.[1]) * KiB,
      );
      t.diagnostic(
        `a layer of ${formatBytes(sizeBytes)}: master and worker peak at ${peaks.map((each) => formatBytes(each)).join(" and ")}`,
      );
      return peaks.reduce((sum, each) => sum + each, 0);
    };
    const before = await peakAfter("v1", GiB / 2);
    assert.ok((await peakAfter("v2", 2 * GiB)) - before < 150 * MiB);
  });
});

test("`run` gets the commit that it was loading when the tag moved", { timeout }, async (t) => {
  const registry = await FakeRegistry.start();
  t.after(() => registry.close());
  const weights = safetensors([1000], 1);
  registry.push("acme/smol:prod", { "config.json": '{"v":1}', "model.safetensors": weights });
  const onCluster = async (cluster: TestCluster): Promise<void> => {
    await mount(cluster, registry.host(), "prod");
    let moved: Promise<string> | undefined;
    registry.intercept = ({ url }, response) => {
      if (!url.pathname.endsWith(digestOf(weights))) return false;
      registry.push("acme/smol:prod", { "config.json": '{"v":2}', "model.safetensors": safetensors([1000], 2) });
      moved ??= must(cluster, "fs", "sync", path);
      void moved.finally(() => response.end(weights));
      return true;
    };
    const args = [
      "run",
      "--masters",
      cluster.masterAddress,
      "acme/smol",
      "--",
      "sh",
      "-c",
      'cat "$HEADPOND_MODEL_DIR/config.json"',
    ];
    assert.equal(await must(cluster, ...args), '{"v":1}');
    assert.equal(await must(cluster, "fs", "cat", `${path}/config.json`), '{"v":2}');
  };
  await withCluster(1, onCluster, exporting);
});
