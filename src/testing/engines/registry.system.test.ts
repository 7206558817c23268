/** SmolLM2 from a real OCI registry, pushed with `oras`. A proxy adds a token service and signed redirects. */

import assert from "node:assert/strict";
import { mkdirSync, readdirSync, statSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";
import { connect } from "../../client/connect.ts";
import { type TestCluster, withCluster } from "../processes/cluster.ts";
import { findRegistryPrograms, type OciRegistry, startOciRegistry } from "../processes/oci-registry.ts";
import { releaseOnly } from "../release-check.ts";
import { FakeRegistry } from "../under-stores/fake-registry.ts";
import { withEngineNode } from "./engine-node.ts";
import { findPythonEngines } from "./install.ts";

const programs = await findRegistryPrograms();
const python = await findPythonEngines();
const path = "/models/acme/smol";

/** The password changes during the load, and all tokens and signed URLs expire. */
async function loadThroughProxy(cluster: TestCluster, proxy: FakeRegistry): Promise<void> {
  const config = join(cluster.directory, "config.json");
  const rotate = (password: string): void => {
    writeFileSync(config, JSON.stringify({ auths: { [proxy.host()]: { username: "ci", password } } }));
    proxy.password = password;
    proxy.expire();
  };
  proxy.login = "bearer";
  proxy.redirects = true;
  rotate("first");
  proxy.intercept = ({ server }) => {
    if (server === "storage" && proxy.gets("storage").length === 3) rotate("second");
    return false;
  };
  const options = ["plainHttp=true", `dockerConfig=file:${config}`];
  const mounted = await cluster.run("mount", path, `oci://${proxy.host()}/acme/smol:v1`, "--option", ...options);
  assert.equal(mounted.code, 0, mounted.stderr);
  await using client = connect({ masters: cluster.masterAddress });
  assert.equal((await (await client.load(path, { to: "all" })).done()).state, "succeeded");
  assert.equal(proxy.password, "second");
}

async function assertReadsDirectory(cluster: TestCluster, registry: OciRegistry): Promise<void> {
  mkdirSync(join(cluster.directory, "packed"));
  writeFileSync(join(cluster.directory, "packed/config.json"), "{}");
  await registry.push("acme/packed:v1", cluster.directory, ["packed"]);
  const uri = `oci://${registry.host}/acme/packed:v1`;
  await cluster.run("mount", "/models/acme/packed", uri, "--option", "plainHttp=true");
  assert.equal((await cluster.run("fs", "cat", "/models/acme/packed/config.json")).stdout, "{}");
}

test("a model in a real registry", { timeout: 600_000 }, async (t) => {
  if ("missing" in programs) return t.skip(programs.missing);
  if ("missing" in python) return t.skip(python.missing);
  const { bin, model } = python;
  const registry = await startOciRegistry(programs);
  t.after(registry.close);
  const files = readdirSync(model).filter((name) => !name.startsWith("."));
  await registry.push("acme/smol:v1", model, files);

  await t.test("three workers fetch it once while credentials rotate, and a packed directory is read", async () => {
    const proxy = await FakeRegistry.start(registry.host);
    t.after(() => proxy.close());
    await withCluster(3, async (cluster) => {
      await loadThroughProxy(cluster, proxy);
      await assertReadsDirectory(cluster, registry);
    });
    const ratio = proxy.blobBytes / files.reduce((sum, name) => sum + statSync(join(model, name)).size, 0);
    t.diagnostic(`fetched ${ratio.toFixed(4)} times the model's bytes`);
    assert.equal(ratio.toFixed(2), "1.00");
  });

  await t.test("transformers answers from it", { skip: releaseOnly }, () =>
    withEngineNode(bin, async ({ client, start }) => {
      await client.unmount("/models");
      await client.mount(path, `oci://${registry.host}/acme/smol:v1`, { options: { plainHttp: "true" } });
      const engine = await start("headpond run acme/smol -- transformers serve acme/smol");
      assert.match(await engine.complete("acme/smol"), /Paris/);
    }),
  );
});
