import assert from "node:assert/strict";
import { type TestContext, test } from "node:test";
import { type HubSettings, hubSettingsDefault } from "../../base/models/hub-settings.ts";
import { parsePath } from "../../base/path.ts";
import { startFakeHub } from "../../testing/hub/fake-hub.ts";
import { MemoryCluster } from "../../testing/memory/cluster.ts";
import { connect } from "../connect.ts";

const repository = "/hub/models--acme--m";

async function start(context: TestContext, settings: Partial<HubSettings> = {}) {
  const hub = await startFakeHub();
  const old = hub.addCommit("acme/m", { "model.safetensors": "1" });
  const now = hub.addCommit("acme/m", { "model.safetensors": "2" });
  hub.addTag("acme/m", "v1.0", old);
  const cluster = await MemoryCluster.start({ hub: { ...hubSettingsDefault, endpoint: hub.endpoint, ...settings } });
  const client = connect({ masters: cluster.masters });
  context.after(async () => {
    await client.close();
    await cluster.close();
    await hub.close();
  });
  return { hub, cluster, client, old, now };
}

test("both spellings of a Hub model resolve main, tags, commits and aliases with the masters' settings", async (context) => {
  const { client, old, now } = await start(context);
  await client.resolveModel("acme/m");
  await client.aliases.set(`${repository}@prod`, `${repository}/snapshots/${old}`);
  for (const prefix of ["", "hf://", " HF://"]) {
    for (const [suffix, commit] of Object.entries({
      "": now,
      "@main": now,
      "@v1.0": old,
      [`@${old}`]: old,
      "@prod": old,
    })) {
      const found = await client.resolveModel(`${prefix}acme/m${suffix}`);
      assert.deepEqual(
        [found.path, found.source, found.name, found.commit, found.repository],
        [`${repository}/snapshots/${commit}`, "hub", "acme/m", commit, repository],
      );
    }
  }
});

test("a directory in the cluster hides the Hub's model of that name, except from hf://", async (context) => {
  const { hub, cluster, client } = await start(context);
  cluster.put("/models/acme/m/v2/model.safetensors", "ours");
  const paths = { "acme/m": "", "acme/m@v2": "/v2", "acme/m/v2": "/v2", "acme/m@v1.0": "@v1.0", "/models/acme/m": "" };
  for (const [name, rest] of Object.entries(paths)) {
    assert.equal((await client.resolveModel(name)).path, `/models/acme/m${rest}`);
  }
  assert.equal(hub.requests.length, 0);
  assert.equal((await client.resolveModel("hf://acme/m")).source, "hub");
});

type Started = Awaited<ReturnType<typeof start>>;
const own = "/models/acme/chat";
const use = async ({ cluster, client }: Started): Promise<void> => {
  cluster.put(`${own}/model.safetensors`, "ours");
  assert.equal((await client.resolveModel("acme/chat")).source, "cluster");
};
/** What has happened, `hub.allow`, and whether `acme/m` still means the Hub. */
const organizations: Record<string, [(started: Started) => Promise<unknown>, string[], boolean]> = {
  "has another model": [use, [], false],
  "has a model that was never looked up, in other letters": [
    async ({ cluster }) => cluster.put("/models/ACME/chat/model.safetensors", "ours"),
    [],
    false,
  ],
  "is unmounted": [(started) => use(started).then(() => started.client.unmount("/models")), [], false],
  "was deleted": [
    async (started) => {
      const { cluster, client } = started;
      await use(started);
      await cluster.until("it is recorded", () => !!cluster.master.namespace.documents.setting("organization/acme"));
      await client.remove("/models/acme", { recursive: true });
      assert.equal(cluster.master.namespace.find(parsePath("/models/acme")), undefined);
    },
    [],
    false,
  ],
  "matches only a wildcard of hub.allow": [use, ["a*/m"], false],
  "has handed back another repository": [use, ["acme/other"], false],
  "has handed back this repository": [use, ["acme/m"], true],
  "was handed back": [use, ["Acme/*"], true],
  "is not the cluster's": [async ({ cluster }) => cluster.put("/models/other/m/model.safetensors", "ours"), [], true],
  "is only the name of a model directly below the root": [
    async ({ cluster, client }) => {
      for (const name of ["model.safetensors", ".cache/huggingface/.gitignore"])
        cluster.put(`/models/acme/${name}`, "x");
      await client.revision("/models/acme");
    },
    [],
    true,
  ],
  "has only a mount of a Hub repository": [
    async ({ hub, client }) => {
      await client.mount(own, "hf://acme/m", { options: { endpoint: hub.endpoint } });
      await client.resolveModel("acme/chat");
    },
    [],
    true,
  ],
};

for (const [what, [happen, allow, isHub]] of Object.entries(organizations)) {
  test(`a bare name ${isHub ? "means" : "never means"} the Hub if its organization ${what}`, async (context) => {
    const started = await start(context, { allow: ["*/*", ...allow] });
    const { client, now } = started;
    await happen(started);
    assert.equal((await client.resolveModel("hf://acme/m")).commit, now);
    for (const name of ["acme/m", `acme/m@${now}`]) {
      assert.equal((await client.resolveModel(name, { offline: true })).source, isHub ? "hub" : "cluster");
      if (isHub) assert.equal((await client.resolveModel(name)).commit, now);
      else await assert.rejects(client.resolveModel(name), { code: "not-found", message: /write hf:\/\/acme\/m/ });
    }
    if (!isHub) await assert.rejects(client.resolveModel("Acme/M"), { message: /organization Acme is this cluster's/ });
    // Engines without a grant on the directory ask this instead.
    const vacant = await client.vacantDirectory(parsePath(`${repository}/snapshots/${now}`), "main", {});
    assert.equal(vacant, isHub ? "/models/acme/m" : undefined);
  });
}

test("an offline lookup neither mounts nor contacts the Hub", async (context) => {
  const { hub, client, old } = await start(context);
  assert.equal((await client.resolveModel("acme/m", { offline: true })).path, "/models/acme/m");
  assert.equal((await client.resolveModel("hf://acme/m", { offline: true })).path, repository);
  assert.equal((await client.mounts()).length, 1);
  await client.resolveModel("acme/m@v1.0");
  const requests = hub.requests.length;
  assert.equal((await client.resolveModel("acme/m@v1.0", { offline: true })).commit, old);
  assert.equal((await client.resolveModel("acme/m", { offline: true })).path, repository);
  assert.equal(hub.requests.length, requests);
});

test("errors say where the model was looked for", async (context) => {
  const { client } = await start(context, { deny: ["evil/*"] });
  const message = /no such path: "\/models\/acme\/none", and the Hub has no repository acme\/none/;
  await assert.rejects(client.resolveModel("acme/none"), { code: "not-found", message });
  await assert.rejects(client.resolveModel("acme/m@none"), { code: "not-found", message: /Revision not found/ });
  await assert.rejects(client.resolveModel("hf://Evil/m"), { code: "denied", message: /hub\.deny/ });
  await assert.rejects(client.resolveModel("hf://"), { code: "invalid" });
  await assert.rejects(client.resolveModel(" "), { code: "invalid" });
  for (const url of ["https://huggingface.co/acme/m", "S3://bucket/m"]) {
    await assert.rejects(client.resolveModel(url), { code: "invalid", message: /write hf:\/\/org\/name/ });
  }
  const off = { hub: { endpoint: "off" } };
  await assert.rejects(client.resolveModel("hf://acme/m", off), { code: "unsupported" });
  assert.equal((await client.resolveModel("acme/m", off)).path, "/models/acme/m");
});
