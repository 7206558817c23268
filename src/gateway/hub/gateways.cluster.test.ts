/**
 * Stock Hub client behaviour beyond downloading `main`: pinned names, quantizations, browsers, and a model that changes
 * meanwhile.
 */

import assert from "node:assert/strict";
import { after, before, test } from "node:test";
import { HeadpondError } from "../../base/errors.ts";
import type { HeadpondClient } from "../../client/client.ts";
import { digestHex } from "../../io/hash/hash.ts";
import { HttpServer } from "../../io/http/server.ts";
import { silentLogger } from "../../io/logger.ts";
import { NodeClock } from "../../io/node-clock.ts";
import { type MemoryGateways, startMemoryGateways } from "../../testing/memory/gateways.ts";
import { GatewayCallers } from "../gateway-callers.ts";
import { HuggingFaceGateway } from "./hugging-face.ts";

let world: MemoryGateways;
before(async () => {
  world = await startMemoryGateways({ workers: [{}], isOpen: true });
});
after(() => world.close());

const commit = "1110a243fdf4706b3f48f1d95db1a4f5529b4d41";

type HubResponse = {
  readonly status: number;
  readonly code: string | null;
  readonly body: string;
  readonly headers: Headers;
};

async function get(target: string, init: RequestInit = {}): Promise<HubResponse> {
  const answer = await fetch(world.hub + target, init);
  const { status, headers } = answer;
  return { status, code: headers.get("x-error-code"), body: await answer.text(), headers };
}

async function files(repository: string, revision = "main"): Promise<readonly string[]> {
  const { body } = await get(`/api/models/${repository}/tree/${revision}?recursive=true`);
  return (JSON.parse(body) as { type: string; path: string }[])
    .filter(({ type }) => type === "file")
    .map((file) => file.path);
}

/** The notes that `hf download --local-dir` keeps of a file. */
function note(directory: string, name: string, lines: readonly (string | number)[]): void {
  world.cluster.put(`${directory}/.cache/huggingface/download/${name}.metadata`, `${lines.join("\n")}\n`);
}

test("a listing is sent in one response so that no proxy can misdirect a client, and is paged only on request", async () => {
  for (let i = 0; i < 2500; i++) world.cluster.put(`/models/acme/many/f${i}`, "");
  const whole = await get("/api/models/acme/many/tree/main?recursive=true");
  assert.equal((JSON.parse(whole.body) as unknown[]).length, 2500);
  assert.equal(whole.headers.get("link"), null);
  const headers = { "x-forwarded-host": "hub.example", "x-forwarded-proto": "https", "x-forwarded-prefix": "/hf" };
  const page = await get("/api/models/acme/many/tree/main?limit=100", { headers });
  assert.equal((JSON.parse(page.body) as unknown[]).length, 100);
  assert.match(
    page.headers.get("link") ?? "",
    /^<https:\/\/hub\.example\/hf\/api\/models\/acme\/many\/tree\/[0-9a-f]{40}\?/,
  );
});

test("each repository name is listed once, whatever the page", async () => {
  for (const name of ["pages/x", "pages/y", "pages-b/z", "pages.c/w"])
    world.cluster.put(`/models/${name}/config.json`, "{}");
  const reported: string[] = [];
  let target: string | undefined = "/api/models?search=page&limit=1";
  while (target !== undefined) {
    const { body, headers } = await get(target);
    reported.push(...(JSON.parse(body) as { id: string }[]).map(({ id }) => id));
    target = /<http:\/\/[^/]+([^>]+)>/.exec(headers.get("link") ?? "")?.[1];
  }
  assert.deepEqual(reported.sort(), ["pages-b/z", "pages.c/w", "pages/x", "pages/y"]);
});

test("files that tools have left in a directory are neither listed nor served", async () => {
  const { cluster } = world;
  cluster.put("/models/acme/cloned/model.safetensors", "weights");
  cluster.put("/models/acme/cloned/.gitattributes", "x");
  cluster.put("/models/acme/cloned/.git/config", "url = https://user:SECRET@hub.invalid/");
  cluster.put("/models/acme/cloned/.cache/huggingface/download/model.safetensors.lock", "");
  cluster.put("/models/acme/.git/config", "SECRET");
  assert.deepEqual(await files("acme/cloned"), [".gitattributes", "model.safetensors"]);
  for (const target of [
    "/acme/cloned/resolve/main/.git/config",
    "/acme/resolve/main/cloned/.git/config",
    "/acme/.git/resolve/main/config",
    "/api/models/acme/.git",
  ]) {
    const { status, body } = await get(target);
    assert.equal(status, 404, target);
    assert.doesNotMatch(body, /SECRET/);
  }
  const asFile = await fetch(`${world.files}/models/acme/cloned/.git/config`);
  assert.equal(asFile.status, 200, "who names the path itself gets it");
});

test("a Hub commit is served where download metadata names it, and only for the bytes that the metadata describes", async () => {
  const { cluster } = world;
  const directory = "/models/acme/pinned";
  const content = '{"model_type":"bert"}';
  const gitId = digestHex("sha1", `blob ${content.length}\0${content}`);
  cluster.put(`${directory}/config.json`, content, { modifiedMs: 1_700_000_000_000 });
  note(directory, "config.json", [commit, "0".repeat(40), 1_700_000_000.5]);
  const served = await get(`/acme/pinned/resolve/${commit}/config.json`);
  assert.deepEqual([served.status, served.body, served.headers.get("x-repo-commit")], [200, content, commit]);
  assert.deepEqual(await files("acme/pinned", commit), ["config.json"]);
  assert.equal((await get(`/acme/pinned/resolve/${"a".repeat(40)}/config.json`)).code, "RevisionNotFound");

  // A copy of the directory has new times: then the digest decides.
  const copy = "/models/acme/copied";
  cluster.put(`${copy}/config.json`, content, { modifiedMs: 1_800_000_000_000 });
  note(copy, "config.json", [commit, gitId, 1_700_000_000.5]);
  assert.equal((await get(`/acme/copied/resolve/${commit}/config.json`)).body, content);

  const edited = "/models/acme/edited";
  cluster.put(`${edited}/config.json`, "{}", { modifiedMs: 1_800_000_000_000 });
  note(edited, "config.json", [commit, gitId, 1_700_000_000.5]);
  assert.equal((await get(`/acme/edited/resolve/${commit}/config.json`)).code, "RevisionNotFound");
});

test("a Hub client cache is served under its repository names", async () => {
  const { cluster } = world;
  const [older, newer] = ["b".repeat(40), "c".repeat(40)];
  for (const cache of ["/models/models--acme--cached", "/models/acme/mounted"]) {
    cluster.put(`${cache}/refs/main`, newer);
    cluster.put(`${cache}/refs/v1.0`, older);
    cluster.put(`${cache}/blobs/${commit}`, "twice");
    cluster.put(`${cache}/snapshots/${older}/config.json`, "older");
    cluster.put(`${cache}/snapshots/${newer}/config.json`, "newer");
  }
  for (const name of ["acme/cached", "acme/mounted"]) {
    for (const [revision, wanted] of [
      ["main", "newer"],
      ["v1.0", "older"],
      [older, "older"],
    ] as const) {
      const { body, headers } = await get(`/${name}/resolve/${revision}/config.json`);
      assert.equal(body, wanted, `${name} ${revision}`);
      assert.equal(headers.get("x-repo-commit"), wanted === "newer" ? newer : older);
    }
    assert.deepEqual(await files(name), ["config.json"]);
    assert.equal((await get(`/${name}/resolve/v2/config.json`)).code, "RevisionNotFound");
  }
  const listed = JSON.parse((await get("/api/models?search=cached")).body) as { id: string }[];
  assert.deepEqual(
    listed.map(({ id }) => id),
    ["acme/cached"],
  );
});

test("an attribute can name a revision of a directory", async () => {
  const { cluster, client } = world;
  cluster.put("/models/acme/tagged/config.json", "one");
  const { sha } = JSON.parse((await get("/api/models/acme/tagged")).body) as { sha: string };
  await client.setAttributes("/models/acme/tagged", { set: { "revision.v1": sha, [`revision.${commit}`]: "main" } });
  assert.equal((await get("/acme/tagged/resolve/v1/config.json")).body, "one");
  assert.equal((await get(`/acme/tagged/resolve/${commit}/config.json`)).headers.get("x-repo-commit"), commit);
  const refs = JSON.parse((await get("/api/models/acme/tagged/refs")).body) as { tags: unknown };
  assert.deepEqual(refs.tags, [{ name: "v1", ref: "refs/tags/v1", targetCommit: sha }]);
});

test("a quantization names its GGUF file, as llama.cpp asks", async () => {
  const names = [
    "t-Q4_K_M.gguf",
    "t-Q4_K_S.gguf",
    "t-Q8_0-00001-of-00002.gguf",
    "t-Q8_0-00002-of-00002.gguf",
    "UD/t-UD-Q4_K_M.gguf",
  ];
  for (const name of [...names, "mmproj-F16.gguf", "README.md"]) world.cluster.put(`/models/acme/t-GGUF/${name}`, name);
  const named = async (tag: string): Promise<unknown> => {
    const { status, body } = await get(`/v2/acme/t-GGUF/manifests/${tag}`, { headers: { "user-agent": "llama-cpp" } });
    if (status !== 200) return status;
    const { ggufFile, mmprojFile } = JSON.parse(body) as Record<string, { rfilename: string }>;
    assert.equal(mmprojFile?.rfilename, "mmproj-F16.gguf");
    return ggufFile?.rfilename;
  };
  assert.equal(await named("Q4_K_M"), "t-Q4_K_M.gguf");
  assert.equal(await named("q8_0"), "t-Q8_0-00001-of-00002.gguf");
  assert.equal(await named("UD-Q4_K_M"), "UD/t-UD-Q4_K_M.gguf");
  assert.equal(await named("t-Q4_K_S.gguf"), "t-Q4_K_S.gguf");
  assert.equal(await named("latest"), "t-Q4_K_M.gguf");
  assert.equal(await named("Q4_K"), 404);
});

test("a page in a browser may read the mirror, errors too", async () => {
  world.cluster.put("/models/acme/web/config.json", "{}");
  const headers = { origin: "https://app.example", "access-control-request-headers": "authorization, range" };
  const asked = await get("/acme/web/resolve/main/config.json", { method: "OPTIONS", headers });
  assert.equal(asked.status, 204);
  assert.equal(asked.headers.get("access-control-allow-headers"), "authorization, range");
  for (const path of ["config.json", "none"]) {
    const answer = await get(`/acme/web/resolve/main/${path}`, { headers: { origin: "https://app.example" } });
    assert.equal(answer.headers.get("access-control-allow-origin"), "*");
    assert.match(answer.headers.get("access-control-expose-headers") ?? "", /etag.*x-error-code/);
  }
});

test("HEAD is answered as GET is, with a range too", async () => {
  world.cluster.put("/models/acme/heads/x.bin", "0123456789");
  const target = "/acme/heads/resolve/main/x.bin";
  for (const range of ["bytes=2-4", "bytes=20-", undefined]) {
    const reported = await Promise.all(
      ["GET", "HEAD"].map(async (method) => {
        const { status, headers } = await get(target, {
          method,
          headers: new Headers(range === undefined ? {} : { range }),
        });
        return [
          status,
          ...["content-length", "content-range", "etag", "x-linked-size"].map((name) => headers.get(name)),
        ];
      }),
    );
    if (range !== "bytes=20-") assert.deepEqual(reported[0], reported[1], String(range));
    assert.equal(reported[0]?.[0], reported[1]?.[0]);
  }
});

test("a request for main during its replacement gets the new version, not a gone error", async () => {
  const { cluster, client } = world;
  await client.unmount("/models");
  // The store would not be synced for an hour.
  await client.mount("/models", "memory://models", { options: { sync: "never" } });
  cluster.put("/models/acme/live/config.json", "one");
  cluster.put("/models/acme/live/other.json", "stays");
  await files("acme/live");
  const { sha } = JSON.parse((await get("/api/models/acme/live")).body) as { sha: string };
  cluster.put("/models/acme/live/config.json", "the next");
  assert.equal((await get("/acme/live/resolve/main/config.json")).body, "the next");
  assert.equal((await get(`/acme/live/resolve/${sha}/config.json`)).code, "RevisionNotFound");
});

test("a repository that cannot be shown gets its reason, and is not reported as missing", async () => {
  const clock = new NodeClock();
  const refuse = async (): Promise<never> => {
    throw new HeadpondError("invalid", "/models/acme/huge has more than 150000 files: take its directories one by one");
  };
  const identify = async (): Promise<object> => ({ isOn: false });
  const client = { revision: refuse, stat: refuse, identify } as unknown as HeadpondClient;
  const callers = new GatewayCallers({ client, clock });
  const { handle } = new HuggingFaceGateway({ client, callers, clock, logger: silentLogger });
  const server = new HttpServer({ handler: handle, clock, logger: silentLogger });
  const { port } = await server.listen({ host: "127.0.0.1", port: 0 });
  try {
    const answer = await fetch(`http://127.0.0.1:${port}/api/models/acme/huge`);
    assert.equal(answer.status, 400);
    assert.match(answer.headers.get("x-error-message") ?? "", /more than 150000 files/);
  } finally {
    await server.close(10);
  }
});
