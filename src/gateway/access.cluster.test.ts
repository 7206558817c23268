/**
 * All gateways of one worker with access control on. Each serves what a caller may access, and refuses in its own
 * protocol.
 */

import assert from "node:assert/strict";
import { after, before, test } from "node:test";
import { type FakeHub, startFakeHub } from "../testing/hub/fake-hub.ts";
import { type MemoryGateways, startMemoryGateways } from "../testing/memory/gateways.ts";
import { MemoryDisk } from "../testing/memory/memory-disk.ts";
import { MemoryPolicy } from "../testing/memory/policy.ts";
import { codeOf, type S3Answer, sendRaw, sendSigned } from "../testing/signed-s3-requests.ts";
import { canonicalRequest, deriveSigningKey, scopeText, sign, stringToSign } from "./s3/auth/signature.ts";
import { canonicalQuery } from "./s3/uri-encoding.ts";

const reader = "hp_reader_5ecret";
const writer = "hp_writer_5ecret";
const outsider = "hp_outsider_5ecret";

let world: MemoryGateways;
let hub: FakeHub;
before(async () => {
  hub = await startFakeHub();
  hub.addCommit("lab/free", { "config.json": "free" });
  hub.addCommit("lab/gated", { "config.json": "gated" });
  hub.setTraits("lab/gated", { gated: "manual" });
  hub.addCommit("lab/private", { "config.json": "private" });
  hub.setTraits("lab/private", { private: true });
  const disk = new MemoryDisk();
  const file = await disk.open("/token", "create");
  await file.write(Buffer.from(hub.tokens.good), 0);
  await file.close();
  const policy = new MemoryPolicy()
    .token(reader, "reader")
    .token(writer, "writer")
    .token(outsider, "outsider")
    .accessKey("READER", "headpond", "reader")
    .accessKey("WRITER", "headpond", "writer")
    .grant("reader", "read", "/models/acme/open")
    .grant("reader", "read", "/hub")
    .grant("writer", "write", "/models/acme")
    .grant("everyone", "read", "/models/public");
  world = await startMemoryGateways({
    policy,
    hubOrigin: { endpoint: hub.endpoint, path: "/hub", allow: ["*/*"], deny: [], tokenFile: "/token" },
    disk,
  });
  for (const name of ["acme/open", "acme/secret", "public/demo"]) {
    world.cluster.put(`/models/${name}/config.json`, name);
    world.cluster.put(`/models/${name}/model.safetensors`, Buffer.alloc(100_000, name));
  }
});
after(async () => {
  await world.close();
  await hub.close();
});

const bearer = (token: string): Record<string, string> => ({ authorization: `Bearer ${token}` });
const get = (url: string, token?: string, headers: Record<string, string> = {}): Promise<Response> =>
  fetch(url, { headers: { ...(token === undefined ? {} : bearer(token)), ...headers } });

test("files: permitted callers read, anonymous ones are asked for a token, and others get not-found", async () => {
  const open = `${world.files}/models/acme/open/config.json`;
  assert.equal(await (await get(open, reader)).text(), "acme/open");
  assert.equal(await (await get(`${world.files}/models/public/demo/config.json`)).text(), "public/demo");
  const byPassword = { authorization: `Basic ${Buffer.from(`me:${reader}`).toString("base64")}` };
  assert.equal((await get(open, undefined, byPassword)).status, 200);
  for (const name of ["secret", "nothing"]) {
    const url = `${world.files}/models/acme/${name}/config.json`;
    const [stranger, known] = [await get(url), await get(url, reader)];
    assert.deepEqual([stranger.status, known.status], [401, 404]);
    assert.match(stranger.headers.get("www-authenticate") ?? "", /Bearer.*Basic/);
    assert.match(await known.text(), new RegExp(`no such path: .*${name}/config.json.*reader`));
  }
  const wrong = await get(open, "hp_wrong_token");
  assert.equal(wrong.status, 401);
  assert.doesNotMatch(await wrong.text(), /hp_wrong_token/);
});

test("files: different spellings of a path have the same permissions", async () => {
  for (const path of [
    "//models//acme/secret/config.json",
    "/models/acme/open/%2e%2e/secret/config.json",
    "/models/acme/open%2f..%2fsecret/config.json",
    "/models/acme/open/../secret/config.json",
    "/models/acme/%73ecret/config.json",
    "/models/acme/open\\..\\secret/config.json",
  ]) {
    const { status, body } = await sendRaw(world.files, "GET", path, bearer(reader));
    assert.ok(status === 404 || status === 400, `${path}: ${status}`);
    assert.doesNotMatch(String(body), /^acme\/secret$/);
  }
});

test("files: listings show only visible entries and their ancestors", async () => {
  const names = async (path: string, token?: string): Promise<readonly string[]> => {
    const answer = await get(`${world.files}${path}?format=json`, token);
    assert.equal(answer.status, 200, path);
    return ((await answer.json()) as { entries: { path: string }[] }).entries.map((entry) => entry.path);
  };
  assert.deepEqual(await names("/models", reader), ["/models/acme", "/models/public"]);
  assert.deepEqual(await names("/models/acme", reader), ["/models/acme/open"]);
  assert.deepEqual(await names("/models/acme", writer), ["/models/acme/open", "/models/acme/secret"]);
  assert.deepEqual(await names("/models"), ["/models/public"]);
});

test("files: writes need permission, and cross-site pages cannot write", async () => {
  const put = async (token: string | undefined, headers: Record<string, string> = {}): Promise<number> => {
    const init = { method: "PUT", body: "new", headers: { ...(token === undefined ? {} : bearer(token)), ...headers } };
    return (await fetch(`${world.files}/models/acme/open/new.txt`, init)).status;
  };
  assert.deepEqual([await put(undefined), await put(reader), await put(outsider)], [401, 403, 403]);
  assert.equal(await put(writer, { origin: "http://evil.example" }), 403);
  assert.equal((await get(`${world.files}/models/acme/open/new.txt`, reader)).status, 404);
  assert.equal(await put(writer), 201);
});

test("Hub: a repository exists for callers that may read it, and a caller without a token gets a hint", async () => {
  const config = (name: string): string => `${world.hub}/${name}/resolve/main/config.json`;
  assert.equal(await (await get(config("acme/open"), reader)).text(), "acme/open");
  for (const name of ["acme/secret", "acme/nothing"]) {
    const [stranger, known] = [await get(config(name)), await get(config(name), outsider)];
    assert.deepEqual([stranger.status, stranger.headers.get("x-error-code")], [401, "RepoNotFound"], name);
    assert.match(stranger.headers.get("x-error-message") ?? "", /HF_TOKEN/);
    assert.deepEqual([known.status, known.headers.get("x-error-code")], [404, "RepoNotFound"], name);
  }
  const models = async (token?: string): Promise<readonly string[]> =>
    ((await (await get(`${world.hub}/api/models`, token)).json()) as { id: string }[]).map(({ id }) => id);
  assert.deepEqual([await models(reader), await models()], [["acme/open", "public/demo"], ["public/demo"]]);
  // A missing revision reveals that the repository exists.
  const revision = await get(`${world.hub}/api/models/acme/secret/revision/nope`, reader);
  assert.deepEqual([revision.status, revision.headers.get("x-error-code")], [404, "RepoNotFound"]);
  const account = (await (await get(`${world.hub}/api/whoami-v2`, reader)).json()) as { name: string };
  assert.equal(account.name, "reader");
  const wrong = await get(config("acme/open"), "hp_wrong_token");
  assert.deepEqual([wrong.status, wrong.headers.get("x-error-code")], [401, null]);
});

test("Hub: ranges of a cached, pinned file cost the masters no request", async () => {
  const { sha } = (await (await get(`${world.hub}/api/models/acme/open`, reader)).json()) as { sha: string };
  const url = `${world.hub}/acme/open/resolve/${sha}/model.safetensors`;
  assert.equal((await (await get(url, reader)).arrayBuffer()).byteLength, 100_000);
  const requestCount = async (): Promise<number> => {
    const text = await (await fetch(`${world.cluster.master.http}/metrics`)).text();
    const counts = text.matchAll(
      /^headpond_rpc_requests_total\{.*method="(?!heartbeat|lease|keep|report)[a-zA-Z]+".*\} ([0-9]+)$/gm,
    );
    return [...counts].reduce((sum, [, count]) => sum + Number(count), 0);
  };
  const before = await requestCount();
  for (let i = 0; i < 20; i++) {
    const part = await get(url, reader, { range: `bytes=${i * 100}-${i * 100 + 99}` });
    assert.deepEqual([part.status, (await part.arrayBuffer()).byteLength], [206, 100]);
  }
  assert.equal(await requestCount(), before);
});

test("both Hub and cluster permissions apply on every gateway", async () => {
  const repository = (name: string): string => `/hub/models--lab--${name}`;
  const path = async (name: string): Promise<string> => {
    const commit = hub.addCommit(`lab/${name}`, { "config.json": name });
    return `${repository(name)}/snapshots/${commit}/config.json`;
  };
  const both = `${reader}+${hub.tokens.good}`;
  const config = (name: string): string => `${world.hub}/lab/${name}/resolve/main/config.json`;
  assert.equal(await (await get(config("free"), reader)).text(), "free");
  assert.equal((await get(config("free"), hub.tokens.good)).status, 401, "the Hub alone does not open this cluster");
  const refusal = (await get(config("gated"), reader)).headers;
  assert.equal(refusal.get("x-error-code"), "GatedRepo");
  assert.match(refusal.get("x-error-message") ?? "", /HF_TOKEN=hp_\.\.\.\+hf_/);
  assert.equal(await (await get(config("gated"), both)).text(), "gated");

  const [free, gated, hidden] = [await path("free"), await path("gated"), await path("private")];
  assert.equal(await (await get(world.files + free, reader)).text(), "free");
  assert.equal((await get(world.files + gated, reader)).status, 403);
  assert.equal((await get(world.files + hidden, reader)).status, 404);
  assert.equal(await (await get(config("private"), both)).text(), "private");
  const listed = await (await get(`${world.files}/hub?format=json`, reader)).text();
  assert.match(listed, /models--lab--gated/);
  assert.doesNotMatch(listed, /private/);
  const byKey = (target: string): Promise<S3Answer> => sendSigned(world.s3, "GET", target, { accessKeyId: "READER" });
  assert.equal(String((await byKey(free)).body), "free");
  assert.equal(codeOf(await byKey(gated)), "AccessDenied");
  assert.equal(await (await get(world.files + gated, both)).text(), "gated");
  assert.equal(await (await get(world.files + hidden, both)).text(), "private");
  for (const { headers } of hub.requestsOf({})) assert.doesNotMatch(headers.authorization ?? "", /hp_/);
});

test("an alias of a Hub model gives no access that the Hub denies", async () => {
  const both = `${reader}+${hub.tokens.good}`;
  // The first request mounts the Hub.
  await get(`${world.hub}/lab/free/resolve/main/config.json`, reader);
  for (const name of ["free", "closed"]) {
    const commit = hub.addCommit(`lab/${name}`, { "config.json": name });
    if (name === "closed") hub.setTraits("lab/closed", { gated: "manual" });
    const alias = `/models/acme/open@${name}`;
    await world.client.aliases.set(alias, `/hub/models--lab--${name}/snapshots/${commit}`);
    const file = `${alias}/config.json`;
    const { status } = await sendSigned(world.s3, "GET", file, { accessKeyId: "READER" });
    assert.equal(status, name === "free" ? 200 : 403, name);
    const answers = [await get(world.files + file, reader), await get(world.files + file, both)];
    assert.deepEqual(
      answers.map(({ status }) => status),
      [name === "free" ? 200 : 403, 200],
      name,
    );
    assert.equal(await answers[1]?.text(), name);
    await world.client.aliases.remove(alias);
  }
  // Its own path, cut where the Hub's begins, is that of a public repository.
  const disguised = "/abc/models--lab--free/x@y";
  const gated = hub.addCommit("lab/unasked", { "config.json": "gated" });
  hub.setTraits("lab/unasked", { gated: "manual" });
  await world.client.aliases.set(disguised, `/hub/models--lab--unasked/snapshots/${gated}`);
  assert.equal((await get(`${world.files}${disguised}/config.json`, reader)).status, 403);
  await world.client.aliases.remove(disguised);
});

test("S3: access keys have their owners' permissions, and the built-in key has none", async () => {
  const send = (accessKeyId: string, method: string, target: string, body?: string): Promise<S3Answer> =>
    sendSigned(world.s3, method, target, { accessKeyId, ...(body === undefined ? {} : { body }) });
  assert.equal(String((await send("READER", "GET", "/models/acme/open/config.json")).body), "acme/open");
  assert.equal(codeOf(await send("headpond", "GET", "/models/acme/open/config.json")), "InvalidAccessKeyId");
  for (const [method, target] of [
    ["GET", "/models/acme/secret/config.json"],
    ["GET", "/models/acme/nothing/config.json"],
    ["PUT", "/models/acme/open/config.json"],
    ["DELETE", "/models/acme/open/config.json"],
    ["POST", "/models/acme/open/large?uploads"],
    ["GET", "/models?uploads"],
    ["GET", "/datasets"],
  ] as const) {
    const answer = await send("READER", method, target, method === "PUT" ? "x" : undefined);
    assert.deepEqual([answer.status, codeOf(answer)], [403, "AccessDenied"], `${method} ${target}`);
  }
  const list = String((await send("READER", "GET", "/models?list-type=2")).body);
  assert.deepEqual(
    [...list.matchAll(/<Key>([^<]*)/g)].map(([, key]) => key).filter((key) => key?.endsWith("config.json")),
    ["acme/open/config.json", "public/demo/config.json"],
  );
  assert.match(String((await send("READER", "GET", "/")).body), /<Name>models<.*<Name>hub<|<Name>hub<.*<Name>models</);
  assert.doesNotMatch(String((await send("READER", "GET", "/")).body), /datasets/);
  const removal = "<Delete><Object><Key>acme/open/config.json</Key></Object></Delete>";
  assert.match(String((await send("READER", "POST", "/models?delete", removal)).body), /<Code>AccessDenied/);
  const copied = await sendSigned(world.s3, "PUT", "/models/acme/open/copy", {
    accessKeyId: "WRITER",
    headers: { "x-amz-copy-source": "/datasets/x" },
  });
  assert.equal(codeOf(copied), "NoSuchKey");
  assert.equal((await send("WRITER", "PUT", "/models/acme/open/by-key.txt", "x")).status, 200);
  // An unsigned request has the permissions of `everyone`.
  assert.equal((await fetch(`${world.s3}/models/public/demo/config.json`)).status, 200);
  assert.equal((await fetch(`${world.s3}/models/acme/open/config.json`)).status, 403);
});

test("S3: a presigned URL works for any client until it expires", async () => {
  const presigned = (accessKeyId: string, path: string, secret = "headpond"): string => {
    const time = new Date().toISOString().replace(/[-:]|\.[0-9]{3}/g, "");
    const scope = { date: time.slice(0, 8), region: "us-east-1", service: "s3" };
    const query = new URLSearchParams({
      "X-Amz-Algorithm": "AWS4-HMAC-SHA256",
      "X-Amz-Credential": `${accessKeyId}/${scopeText(scope)}`,
      "X-Amz-Date": time,
      "X-Amz-Expires": "60",
      "X-Amz-SignedHeaders": "host",
    }).toString();
    const headers = { host: new URL(world.s3).host };
    const request = {
      method: "GET",
      path,
      query: canonicalQuery(query),
      headers,
      signedHeaders: ["host"],
      payload: "UNSIGNED-PAYLOAD",
    };
    const signature = sign(deriveSigningKey(secret, scope), stringToSign(time, scope, canonicalRequest(request)));
    return `${world.s3}${path}?${query}&X-Amz-Signature=${signature}`;
  };
  assert.equal(await (await fetch(presigned("READER", "/models/acme/open/config.json"))).text(), "acme/open");
  assert.equal((await fetch(presigned("READER", "/models/acme/secret/config.json"))).status, 403);
  assert.match(
    await (await fetch(presigned("READER", "/models/acme/open/config.json", "guess"))).text(),
    /SignatureDoesNotMatch/,
  );
});
