/**
 * The fake Hub responds as the real one does, also to the Hub's own client, and each of its faults has its named
 * effect.
 */

import assert from "node:assert/strict";
import { type TestContext, test } from "node:test";
import { downloadFile, listFiles } from "@huggingface/hub";
import { gitId, hex } from "./fake-content.ts";
import { type FakeHub, startFakeHub } from "./fake-hub.ts";

const weights = Buffer.alloc(300_000, "weights");
const files = {
  "config.json": `{"model_type":"tiny","pad":"${"x".repeat(2000)}"}`,
  "a b/empty ü.txt": "",
  "model.safetensors": weights,
};

async function start(context: TestContext): Promise<FakeHub> {
  const hub = await startFakeHub();
  context.after(() => hub.close());
  return hub;
}

function get(hub: FakeHub, path: string, headers: Record<string, string> = {}, method = "GET"): Promise<Response> {
  return fetch(hub.endpoint + path, { method, headers, redirect: "manual" });
}

function bearer(token: string): Record<string, string> {
  return { authorization: `Bearer ${token}` };
}

test("fake hub: the client of the Hub lists and downloads, and its token does not reach the CDN", async (context) => {
  const hub = await start(context);
  hub.xet = false;
  hub.treePageMax = 2;
  hub.addCommit("org/m", files);
  hub.setTraits("org/m", { gated: "manual" });
  const { endpoint: hubUrl, tokens } = hub;
  const common = { repo: "org/m", hubUrl, accessToken: tokens.good };
  const listed: string[] = [];
  for await (const { path, type } of listFiles({ ...common, recursive: true })) if (type === "file") listed.push(path);
  assert.deepEqual(listed.sort(), Object.keys(files).sort());
  for (const [path, content] of Object.entries(files)) {
    // This client learns sizes from `Content-Range`, which an empty file has none of.
    if (content === "") continue;
    const blob = await downloadFile({ ...common, path });
    assert.ok(blob !== null);
    assert.equal(Buffer.compare(Buffer.from(await blob.arrayBuffer()), Buffer.from(content)), 0, path);
  }
  const fromCdn = hub.requestsOf({ server: "cdn" });
  assert.ok(fromCdn.length > 0);
  assert.ok(fromCdn.every(({ headers }) => headers.authorization === undefined));
  assert.ok(hub.requestsOf({ server: "hub" }).every(({ headers }) => headers.authorization !== undefined));
});

test("fake hub: small files are known by their Git id, large ones by their SHA-256, which the CDN does not send", async (context) => {
  const hub = await start(context);
  const commit = hub.addCommit("org/m", files);
  const small = await get(hub, "/org/m/resolve/main/config.json", {}, "HEAD");
  assert.equal(small.status, 307);
  assert.equal(small.headers.get("x-linked-etag"), `"${gitId(files["config.json"])}"`);
  assert.match(
    small.headers.get("location") ?? "",
    new RegExp(`^/api/resolve-cache/models/org/m/${commit}/config.json`),
  );
  const large = await get(hub, "/org/m/resolve/main/model.safetensors", {}, "HEAD");
  assert.equal(large.status, 302);
  assert.equal(large.headers.get("x-linked-etag"), `"${hex("sha256", weights)}"`);
  assert.equal(large.headers.get("x-repo-commit"), commit);
  const url = large.headers.get("location") ?? "";
  assert.ok(url.startsWith(hub.cdnOrigin));
  const part = await fetch(url, { headers: { range: "bytes=10-19" } });
  assert.equal(part.headers.get("content-range"), "bytes 10-19/300000");
  assert.equal(await part.text(), weights.subarray(10, 20).toString());
  assert.notEqual(part.headers.get("etag"), large.headers.get("x-linked-etag"));
  hub.expireSignedUrls();
  assert.equal((await fetch(url)).status, 403);
});

test("fake hub: access rules and error messages match the Hub's", async (context) => {
  const hub = await start(context);
  for (const name of ["org/open", "org/gated", "org/private"]) hub.addCommit(name, files);
  hub.setTraits("org/gated", { gated: "auto" });
  hub.setTraits("org/private", { private: true });
  const { good, other, invalid } = hub.tokens;
  const cases: readonly (readonly [string, string | undefined, number, string | null])[] = [
    ["org/open", undefined, 200, null],
    ["org/open", invalid, 401, null],
    ["org/gated", undefined, 401, "GatedRepo"],
    ["org/gated", other, 403, "GatedRepo"],
    ["org/gated", good, 200, null],
    ["org/private", undefined, 401, null],
    ["org/private", other, 404, "RepoNotFound"],
    ["org/private", good, 200, null],
    ["org/unknown", undefined, 401, null],
    ["org/unknown", good, 404, "RepoNotFound"],
  ];
  for (const [name, token, status, code] of cases) {
    const answer = await get(hub, `/api/models/${name}/auth-check`, token === undefined ? {} : bearer(token));
    assert.deepEqual([answer.status, answer.headers.get("x-error-code")], [status, code], `${name} with ${token}`);
  }
  // The list of a gated repository is public, but not where its bytes are.
  const tree = await (await get(hub, "/api/models/org/gated/tree/main")).json();
  assert.match(JSON.stringify(tree), /"xetHash":"\*{64}"/);
});

test("fake hub: revisions are branches, tags, pull requests and full commits", async (context) => {
  const hub = await start(context);
  const first = hub.addCommit("org/m", files);
  const second = hub.addCommit("org/m", { "config.json": null, "more.txt": "x" });
  const proposed = hub.addCommit("org/m", { "config.json": "{}" }, { branch: "refs/pr/1" });
  hub.addTag("org/m", "v1/final", first);
  const shaOf = async (revision: string): Promise<unknown> =>
    ((await (await get(hub, `/api/models/org/m/revision/${revision}`)).json()) as { readonly sha: string }).sha;
  assert.equal(await shaOf("main"), second);
  assert.equal(await shaOf("refs%2Fpr%2F1"), proposed);
  assert.equal(await shaOf("v1%2Ffinal"), first);
  assert.equal(await shaOf(first), first);
  const unknown = await get(hub, "/api/models/org/m/revision/none");
  assert.deepEqual([unknown.status, unknown.headers.get("x-error-code")], [404, "RevisionNotFound"]);
  const missing = await get(hub, "/org/m/resolve/main/config.json");
  assert.deepEqual([missing.status, missing.headers.get("x-error-code")], [404, "EntryNotFound"]);
  assert.equal(missing.headers.get("x-repo-commit"), second);
  assert.equal((await get(hub, "/org/m/resolve/refs/pr/1/config.json")).status, 307);
});

test("fake hub: a moved repository is found by its old names, on the API and on files", async (context) => {
  const hub = await start(context);
  hub.addCommit("old/m", files);
  hub.rename("old/m", "new/m");
  hub.addAlias("m", "new/m");
  const location = async (path: string): Promise<string | null> => (await get(hub, path)).headers.get("location");
  assert.equal(
    await location("/api/models/old/m/revision/main?blobs=true"),
    "/api/models/new/m/revision/main?blobs=true",
  );
  assert.equal(await location("/api/models/m?blobs=true"), "/api/models/new/m?blobs=true");
  assert.equal(await location("/m/resolve/main/config.json"), "/new/m/resolve/main/config.json");
  assert.equal(await location("/New/M/resolve/main/config.json"), "/new/m/resolve/main/config.json");
});

test("fake hub: one caller's rate limit runs out, and resets", async (context) => {
  const hub = await start(context);
  hub.addCommit("org/m", files);
  hub.budget.limits = { api: 2, resolvers: 1, windowSeconds: 3600 };
  const statusOf = async (path: string, token?: string): Promise<number> =>
    (await get(hub, path, token === undefined ? {} : bearer(token))).status;
  assert.equal(await statusOf("/api/models/org/m"), 200);
  assert.equal(await statusOf("/org/m/resolve/main/config.json"), 307);
  assert.equal(await statusOf("/api/models/org/m"), 200);
  const refused = await get(hub, "/api/models/org/m");
  assert.equal(refused.status, 429);
  assert.match(refused.headers.get("ratelimit") ?? "", /^"api";r=0;t=\d+$/);
  assert.equal(await statusOf("/org/m/resolve/main/config.json"), 429);
  assert.equal(await statusOf("/api/models/org/m", hub.tokens.good), 200);
  hub.budget.refill();
  assert.equal(await statusOf("/api/models/org/m"), 200);
});

test("fake hub: each fault has its named effect, and ends after it has occurred", async (context) => {
  const hub = await start(context);
  hub.addCommit("org/m", { ...files, "huge.gguf": { hugeBytes: 464e9 } });
  const path = "/org/m/resolve/main/model.safetensors";
  const read = (headers: Record<string, string> = {}): Promise<Response> => fetch(hub.endpoint + path, { headers });
  const range = { range: "bytes=5-9" };
  hub.inject({ kind: "egress-limit" }, { path: "/resolve/" });
  assert.deepEqual([(await read()).status, (await read()).status], [402, 200]);
  hub.inject({ kind: "throttled", seconds: 4 });
  assert.match((await read()).headers.get("ratelimit") ?? "", /r=0;t=4/);
  hub.inject({ kind: "cut", afterBytes: 100 }, { server: "cdn" });
  await assert.rejects(async () => (await read()).arrayBuffer());
  hub.inject({ kind: "corrupt" }, { path: "model.safetensors" });
  assert.notEqual(await (await read(range)).text(), weights.subarray(5, 10).toString());
  hub.inject({ kind: "ignore-range" });
  assert.equal((await (await read(range)).arrayBuffer()).byteLength, weights.length);
  hub.inject({ kind: "wrong-range" });
  assert.equal((await read(range)).headers.get("content-range"), "bytes 6-9/300000");
  assert.equal(await (await read(range)).text(), weights.subarray(5, 10).toString());
  const huge = `${hub.endpoint}/org/m/resolve/main/huge.gguf`;
  assert.equal((await fetch(huge)).status, 400);
  const end = await fetch(huge, { headers: { range: "bytes=463999999990-" } });
  assert.deepEqual([end.status, (await end.arrayBuffer()).byteLength], [206, 10]);
});

test("fake hub: requests are held until they are released, and get no response while it is away", async (context) => {
  const hub = await start(context);
  hub.addCommit("org/m", files);
  const release = hub.hold({ path: "/revision/" });
  const arrived = hub.arrival({ path: "/revision/" });
  const asked = get(hub, "/api/models/org/m/revision/main");
  assert.equal((await arrived).status, 0);
  assert.equal((await get(hub, "/api/models/org/m")).status, 200);
  release();
  assert.equal((await asked).status, 200);
  const back = await hub.away();
  await assert.rejects(get(hub, "/api/models/org/m"));
  await back();
  assert.equal((await get(hub, "/api/models/org/m")).status, 200);
});
