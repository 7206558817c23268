/**
 * The mirror over a fake Hub and an in-memory cluster: unmounted models come from the Hub, once, and only for
 * authorized callers.
 */

import assert from "node:assert/strict";
import { createHash, randomBytes } from "node:crypto";
import { afterEach, beforeEach, test } from "node:test";
import { MiB } from "../../base/units.ts";
import { type FakeHub, startFakeHub } from "../../testing/hub/fake-hub.ts";
import { type MemoryGateways, startMemoryGateways } from "../../testing/memory/gateways.ts";
import { MemoryDisk } from "../../testing/memory/memory-disk.ts";
import type { HuggingFaceLimits } from "./hugging-face.ts";
import type { HubOriginSettings } from "./origin.ts";

const weights = randomBytes(5 * MiB + 5);
const sha256 = createHash("sha256").update(weights).digest("hex");

let hub: FakeHub;
let world: MemoryGateways;

async function start(
  settings: Partial<HubOriginSettings> = {},
  hubLimits: Partial<HuggingFaceLimits> = {},
): Promise<void> {
  const disk = new MemoryDisk();
  const token = await disk.open("/token", "create");
  await token.write(Buffer.from(hub.tokens.good), 0);
  await token.close();
  world = await startMemoryGateways({
    hubOrigin: { endpoint: hub.endpoint, path: "/hub", allow: ["*/*"], deny: [], ...settings },
    disk,
    hubLimits,
  });
}

beforeEach(async () => {
  hub = await startFakeHub();
});
afterEach(async () => {
  await world.close();
  await hub.close();
});

const get = (path: string, token?: string, init: RequestInit = {}): Promise<Response> =>
  fetch(`${world.hub}${path}`, {
    ...init,
    headers: { ...init.headers, ...(token === undefined ? {} : { authorization: `Bearer ${token}` }) },
  });
const bytesOf = async (answer: Response): Promise<Buffer> => Buffer.from(await answer.arrayBuffer());
const errorOf = (answer: Response): readonly [number, string | null] => [
  answer.status,
  answer.headers.get("x-error-code"),
];

test("an unmounted model comes from the Hub, under its own commit and ids", async () => {
  const commit = hub.addCommit("acme/tiny", { "config.json": "{}", "model.safetensors": weights });
  hub.setTraits("acme/tiny", { license: "mit", tags: ["transformers"] });
  await start();
  const info = (await (await get("/api/models/acme/tiny/revision/main")).json()) as Record<string, unknown>;
  assert.equal(info["sha"], commit);
  assert.deepEqual(info["cardData"], { license: "mit" });
  assert.deepEqual([info["pipeline_tag"], info["library_name"]], ["text-generation", "transformers"]);
  const tree = (await (await get(`/api/models/acme/tiny/tree/${commit}`)).json()) as readonly {
    readonly path: string;
    readonly oid: string;
    readonly lfs?: { readonly oid: string };
  }[];
  const git = createHash("sha1").update("blob 2\0{}").digest("hex");
  assert.deepEqual(Object.fromEntries(tree.map(({ path, oid, lfs }) => [path, lfs?.oid ?? oid])), {
    "config.json": git,
    "model.safetensors": sha256,
  });
  const file = await get(`/acme/tiny/resolve/${commit}/model.safetensors`);
  assert.equal(file.headers.get("x-repo-commit"), commit);
  assert.equal(file.headers.get("x-linked-etag"), `"${sha256}"`);
  assert.deepEqual(await bytesOf(file), weights);
});

test("fifty readers at once cost the Hub each byte once", async () => {
  hub.addCommit("acme/tiny", { "model.safetensors": weights });
  // However busy the machine is, all wait for the same bytes.
  await start({}, { firstBytesMs: 100_000 });
  const answers = await Promise.all(
    Array.from({ length: 50 }, async () => bytesOf(await get("/acme/tiny/resolve/main/model.safetensors"))),
  );
  for (const bytes of answers) assert.ok(bytes.equals(weights));
  const ranges = hub.requestsOf({ server: "cdn" }).map(({ headers }) => /bytes=(\d+)-(\d+)/.exec(headers.range ?? ""));
  const asked = ranges.reduce((sum, range) => sum + Number(range?.[2]) - Number(range?.[1]) + 1, 0);
  assert.equal(asked, weights.length);
});

test("revisions, tags and pinned commits are the Hub's own", async () => {
  const old = hub.addCommit("acme/tiny", { "config.json": "1" });
  const now = hub.addCommit("acme/tiny", { "config.json": "2" });
  const proposed = hub.addCommit("acme/tiny", { "config.json": "3" }, { branch: "refs/pr/1" });
  hub.addTag("acme/tiny", "v1", old);
  await start();
  for (const [revision, commit, text] of [
    ["main", now, "2"],
    ["v1", old, "1"],
    [old, old, "1"],
    ["refs%2Fpr%2F1", proposed, "3"],
  ] as const) {
    const file = await get(`/acme/tiny/resolve/${revision}/config.json`);
    assert.equal(file.headers.get("x-repo-commit"), commit, revision);
    assert.equal(await file.text(), text, revision);
  }
});

test("missing repositories and files get the same errors as from the Hub", async () => {
  hub.addCommit("acme/tiny", { "config.json": "{}" });
  await start();
  assert.deepEqual(errorOf(await get("/acme/none/resolve/main/config.json")), [404, "RepoNotFound"]);
  assert.deepEqual(errorOf(await get("/api/models/acme/tiny/revision/none")), [404, "RevisionNotFound"]);
  const missing = await get("/acme/tiny/resolve/main/none.json");
  assert.deepEqual(errorOf(missing), [404, "EntryNotFound"]);
  assert.match(missing.headers.get("x-repo-commit") ?? "", /^[0-9a-f]{40}$/);
});

test("a gated model is served only to callers that the Hub authorizes, also when it is cached", async () => {
  hub.addCommit("acme/gated", { "model.safetensors": weights });
  hub.setTraits("acme/gated", { gated: "manual" });
  await start({ tokenFile: "/token" });
  const path = "/acme/gated/resolve/main/model.safetensors";
  assert.equal((await get("/api/models/acme/gated")).status, 200);
  assert.deepEqual(errorOf(await get(path)), [401, "GatedRepo"]);
  assert.deepEqual(await bytesOf(await get(path, hub.tokens.good)), weights);
  assert.deepEqual(errorOf(await get(path, hub.tokens.other)), [403, "GatedRepo"]);
  assert.equal((await get(path, hub.tokens.invalid)).status, 401);
  for (const { headers } of hub.requestsOf({ server: "cdn" })) assert.equal(headers.authorization, undefined);
});

test("a private repository does not exist for unauthorized callers", async () => {
  hub.addCommit("acme/secret", { "config.json": "{}" });
  hub.setTraits("acme/secret", { private: true });
  await start({ tokenFile: "/token" });
  assert.deepEqual(errorOf(await get("/api/models/acme/secret")), [404, "RepoNotFound"]);
  assert.deepEqual(errorOf(await get("/api/models/acme/secret", hub.tokens.other)), [404, "RepoNotFound"]);
  assert.deepEqual(errorOf(await get("/api/models/acme/secret", hub.tokens.invalid)), [401, null]);
  assert.equal((await get("/api/models/acme/secret", hub.tokens.good)).status, 200);
});

test("while the Hub is down, known models are served, and clients of unknown ones are told to retry", async () => {
  const commit = hub.addCommit("acme/tiny", { "config.json": "{}", "model.safetensors": weights });
  await start();
  assert.equal((await get("/api/models/acme/tiny/revision/main")).status, 200);
  assert.equal(await (await get(`/acme/tiny/resolve/${commit}/config.json`)).text(), "{}");
  const back = await hub.away();
  assert.equal((await get("/api/models/acme/tiny/revision/main")).status, 200);
  assert.equal(await (await get("/acme/tiny/resolve/main/config.json")).text(), "{}");
  const cold = await get("/acme/tiny/resolve/main/model.safetensors");
  assert.equal(cold.status, 429);
  assert.ok(Number(cold.headers.get("retry-after")) > 0);
  assert.equal((await get("/api/models/acme/other")).status, 503);
  await back();
  assert.deepEqual(await bytesOf(await get("/acme/tiny/resolve/main/model.safetensors")), weights);
});

test("mounted models take precedence, and the settings restrict what may come from the Hub", async () => {
  hub.addCommit("acme/tiny", { "config.json": "of the Hub" });
  hub.addCommit("other/tiny", { "config.json": "of the Hub" });
  hub.addCommit("acme/denied", { "config.json": "of the Hub" });
  await start({ allow: ["Acme/*"], deny: ["acme/denied"] });
  assert.equal(await (await get("/acme/tiny/resolve/main/config.json")).text(), "of the Hub");
  for (const name of ["other/tiny", "acme/denied"]) {
    const answer = await get(`/${name}/resolve/main/config.json`);
    assert.equal(answer.status, 403);
    assert.match(answer.headers.get("x-error-message") ?? "", /hub\.allow and hub\.deny/);
  }
  world.cluster.put("/models/acme/tiny/config.json", "mounted");
  await world.cluster.until("the name is looked up again", async () => {
    return (await (await get("/acme/tiny/resolve/main/config.json")).text()) === "mounted";
  });
});

test("a mounted repository keeps the Hub's commits and permissions, and has its other revisions, too", async () => {
  const old = hub.addCommit("acme/gated", { "config.json": "1" });
  const now = hub.addCommit("acme/gated", { "config.json": "2" });
  hub.setTraits("acme/gated", { gated: "auto" });
  await start({ tokenFile: "/token" });
  const options = { endpoint: hub.endpoint, token: "file:/token" };
  await world.client.unmount("/models");
  await world.client.mount("/models/acme/gated", "hf://acme/gated", { readOnly: true, options });
  for (const [revision, commit, text] of [
    ["main", now, "2"],
    [old, old, "1"],
  ] as const) {
    const path = `/acme/gated/resolve/${revision}/config.json`;
    assert.deepEqual(errorOf(await get(path)), [401, "GatedRepo"]);
    const file = await get(path, hub.tokens.good);
    assert.deepEqual([file.headers.get("x-repo-commit"), await file.text()], [commit, text]);
  }
});

test("a worker's changed token file replaces that of the mount, if the masters have no settings", async () => {
  hub.addCommit("acme/tiny", { "config.json": "{}" });
  await start({ tokenFile: "/token" });
  await world.client.mount("/hub", "hf://", { readOnly: true, options: { sync: "1m", endpoint: hub.endpoint } });
  assert.equal((await get("/api/models/acme/tiny")).status, 200);
  assert.equal((await world.client.mounts()).find(({ path }) => path === "/hub")?.options["token"], "file:/token");
});

test("a kernel repository is served, and the Hub decides whether its publisher is trusted", async () => {
  const file = "build/torch-cpu/metadata.json";
  hub.addCommit("acme/fast", { [file]: "own" }, { kind: "kernel" });
  const commit = hub.addCommit("kernels-community/fast", { [file]: "{}" }, { kind: "kernel" });
  hub.setBranch("kernels-community/fast", "v1", commit, "kernel");
  await start();
  const trustOf = async (name: string): Promise<unknown> => {
    const answer = await get(`/api/organizations/${name}/overview`);
    return answer.ok ? ((await answer.json()) as Record<string, unknown>)["trustedKernelPublisher"] : answer.status;
  };
  assert.deepEqual([await trustOf("kernels-community"), await trustOf("acme")], [true, false]);
  assert.deepEqual([await trustOf("absent"), await trustOf("acme--fast")], [404, 404]);
  assert.match(await (await get("/api/kernels/kernels-community/fast/refs")).text(), /"refs\/heads\/v1"/);
  assert.equal(await (await get(`/kernels/kernels-community/fast/resolve/v1/${file}`)).text(), "{}");
  await hub.away();
  assert.equal(await trustOf("kernels-community"), true);
});
