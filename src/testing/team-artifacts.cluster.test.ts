/** A team that states the digests of another's OCI layers or compile caches neither gets nor changes their bytes. */

import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { mkdtempDisposable, readFile, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import { type TestContext, test } from "node:test";
import { artifactKey } from "../artifacts/artifact-key.ts";
import { ArtifactSets } from "../artifacts/artifact-sets.ts";
import { install } from "../artifacts/install.ts";
import { findTree } from "../artifacts/tree.ts";
import type { Path } from "../base/path.ts";
import { MiB } from "../base/units.ts";
import { connect, type HeadpondClient } from "../client/connect.ts";
import { digestHex } from "../io/hash/hash.ts";
import { NodeClock } from "../io/node-clock.ts";
import { nodeToken } from "./fixtures/master.ts";
import { MemoryCluster } from "./memory/cluster.ts";
import { addAccount } from "./processes/cluster-security.ts";
import { pushImage } from "./under-stores/archives.ts";
import { FakeRegistry } from "./under-stores/fake-registry.ts";
import { load, name, read } from "./under-stores/registry-cluster.ts";

const weights = randomBytes(MiB + 5);

async function start(context: TestContext) {
  const cluster = await MemoryCluster.start({ mounts: ["/artifacts"] });
  const admin = connect({ masters: cluster.masters, token: nodeToken });
  const join = async (team: string) => {
    const { token } = await addAccount(admin, team, { [`/models/${team}`]: "write", [`/artifacts/${team}`]: "write" });
    return connect({ masters: cluster.masters, token });
  };
  const [ann, bob] = [await join("ann"), await join("bob")];
  context.after(() => Promise.all([admin, ann, bob].map((each) => each.close())).then(() => cluster.close()));
  await addAccount(admin, "root", { "/": "admin" });
  await admin.permissions.change({ isOn: true });
  return { cluster, admin, ann, bob };
}

for (const packaging of ["raw", "none", "gzip"] as const) {
  test(`a registry with another team's manifest (layers: ${packaging}) and other bytes affects only its own`, async (context) => {
    const { admin, ann, bob } = await start(context);
    const registries = { ann: await FakeRegistry.start(), bob: await FakeRegistry.start() };
    for (const registry of Object.values(registries)) context.after(() => registry.close());
    if (packaging === "raw") registries.bob.push(name, { "model.bin": weights });
    else pushImage(registries.bob, name, [{ "models/model.bin": weights }], packaging);
    for (const [key, bytes] of registries.bob.contents)
      registries.ann.contents.set(key, bytes.length > MiB ? Buffer.from(bytes).fill(0, 2000, 3000) : bytes);
    const mount = (team: "ann" | "bob", model: string) =>
      admin.mount(`/models/${team}/${model}`, `oci://${registries[team].host()}/${name}`, {
        options: { plainHttp: "true" },
      });
    const forge = (model: string) =>
      assert.rejects(
        mount("ann", model).then(() => read(ann, `/models/ann/${model}/model.bin`)),
        { code: "corrupt" },
      );
    await forge("before");
    await mount("bob", "chat");
    await load(bob, "/models/bob/chat");
    await forge("after");
    assert.ok(weights.equals(await read(bob, "/models/bob/chat/model.bin")));
  });
}

test("a copy of another team's manifest restores nothing of its compile cache", async (context) => {
  const { cluster, admin, ann, bob } = await start(context);
  await using directory = await mkdtempDisposable(`${tmpdir()}/headpond-teams-`);
  const { signal } = context;
  const key = artifactKey({ engine: "vllm-0.12", gpu: "H100", layout: "tp4" });
  const ownerOf = (team: string) => ({ model: `/${team}/chat` as Path, commit: "1".repeat(40) });
  const setsOf = (client: HeadpondClient) =>
    new ArtifactSets({ client, root: "/artifacts" as Path, clock: new NodeClock(), signal });
  await writeFile(`${directory.path}/kernel`, weights);
  await setsOf(bob).save(ownerOf("bob"), key, { trees: [await findTree(directory.path)], savedBy: "h1", facts: {} });
  for await (const { kind, path } of admin.list("/artifacts/bob", { recursive: true })) {
    if (kind !== "file") continue;
    const bytes = await read(admin, path);
    const digest = { algorithm: "sha256", value: digestHex("sha256", bytes) } as const;
    cluster.put(path.replace("bob", "ann"), bytes.length > MiB ? bytes.fill(0) : bytes, { digest });
  }
  const manifest = (await setsOf(bob).find(ownerOf("bob"), key)) ?? assert.fail();
  const restore = async (client: HeadpondClient, team: string) => {
    const content = () => setsOf(client).open(ownerOf(team), key, manifest);
    await install({ manifest, content, directories: [`${directory.path}/${team}`], replace: false, signal });
    return readFile(`${directory.path}/${team}/kernel`);
  };
  await assert.rejects(restore(ann, "ann"), { code: "corrupt" });
  await assert.rejects(restore(ann, "bob"), { code: "denied" });
  assert.ok(weights.equals(await restore(bob, "bob")));
});
