import assert from "node:assert/strict";
import { after, before, describe, it } from "node:test";
import { Compile } from "typebox/schema";
import type { ErrorDocument } from "../../base/errors.ts";
import { digestHex } from "../../io/hash/hash.ts";
import { masterService } from "../../rpc/master-service.ts";
import { eventually, FakeWorker, TestMaster } from "../../testing/fixtures/master.ts";

const json = { "content-type": "application/json" };

describe("a master over HTTP", () => {
  let test: TestMaster;
  let worker: FakeWorker;
  before(async () => {
    test = await TestMaster.start();
    test.memory.put("org/model/x.safetensors", new Uint8Array(12));
    worker = await FakeWorker.attach(test, { id: "w1" });
  });
  after(async () => {
    await worker.close();
    await test.close();
  });

  const post = (method: string, body: unknown, headers: Record<string, string> = {}): Promise<Response> =>
    fetch(`${test.http}/api/v1/rpc/${method}`, {
      method: "POST",
      headers: { ...json, ...headers },
      body: JSON.stringify(body),
    });
  const get = (path: string): Promise<Response> => fetch(`${test.http}${path}`);

  it("is live, ready, and measured", async () => {
    assert.equal((await get("/healthz")).status, 200);
    const ready = await get("/readyz");
    assert.deepEqual([ready.status, await ready.text()], [200, "ready\n"]);
    assert.match(await (await get("/metrics")).text(), /headpond_master_workers\{state="live"\} 1/);
  });

  it("answers each method of the service by POST, with one behaviour", async () => {
    const mounted = await post("mount", { path: "/m", uri: "memory://test" });
    assert.deepEqual([mounted.status, ((await mounted.json()) as { path: string }).path], [200, "/m"]);
    const made = await post("create", { path: "/file" });
    assert.equal(((await made.json()) as { created: boolean }).created, true);
    const again = await post("create", { path: "/file", exclusive: true });
    const error = (await again.json()) as ErrorDocument;
    assert.deepEqual(
      [again.status, error.code, error.retryable, error.outcome],
      [409, "already-exists", false, "none"],
    );
  });

  it("answers streams as one document a line", async () => {
    const response = await post("sync", { path: "/m", recursive: true });
    assert.equal(response.headers.get("content-type"), "application/x-ndjson");
    const lines = (await response.text()).trim().split("\n");
    const last = JSON.parse(lines.at(-1) ?? "") as { done: boolean; files: number };
    assert.deepEqual([last.done, last.files], [true, 1]);
    const failed = await post("sync", { path: "/file" });
    assert.deepEqual([failed.status, ((await failed.json()) as ErrorDocument).code], [409, "no-mount"]);
  });

  it("says when a listing is cut, and only then", async () => {
    const read = async (reply: Promise<Response>) => (await (await reply).json()) as Record<string, unknown[]>;
    const other = await TestMaster.start();
    const holder = await FakeWorker.attach(other, { id: "w1" });
    try {
      await other.mount();
      for (const name of ["a", "b"]) {
        other.memory.put(`${name}/model.safetensors`, new Uint8Array(12));
        await other.client.call(masterService.methods.load, { path: `/m/${name}`, to: "all" });
      }
      for (const [method, rows, request] of [
        ["jobs", "jobs", {}],
        ["why", "waits", { path: "/m" }],
      ] as const) {
        for (const limit of [1, 2]) {
          const body = JSON.stringify({ ...request, limit });
          const reply = await read(
            fetch(`${other.http}/api/v1/rpc/${method}`, { method: "POST", headers: json, body }),
          );
          assert.deepEqual([reply[rows]?.length, reply["isTruncated"]], [limit, limit === 1 || undefined], method);
        }
      }
      const page = `${other.http}/api/v1/fs/list?path=/m&limit=1`;
      assert.equal((await read(fetch(page)))["next"], "a");
      assert.equal((await read(fetch(`${page}&after=a`)))["next"], undefined);
    } finally {
      await holder.close();
      await other.close();
    }
  });

  it("reads by GET", async () => {
    const stat = (await (await get("/api/v1/fs/stat?path=/m/org/model/x.safetensors")).json()) as object;
    assert.equal((stat as { status: { sizeBytes: number } }).status.sizeBytes, 12);
    const list = (await (await get("/api/v1/fs/list?path=/m/org")).json()) as { entries: { path: string }[] };
    assert.deepEqual(
      list.entries.map(({ path }) => path),
      ["/m/org/model"],
    );
    assert.equal((await get("/api/v1/fs/stat?path=/nothing")).status, 404);
    assert.equal((await get("/api/v1/fs/stat")).status, 400);
    assert.equal((await get("/api/v1/nothing")).status, 404);
    for (const path of ["cluster", "workers", "mounts", "models", "jobs", "journal"]) {
      assert.equal((await get(`/api/v1/${path}`)).status, 200, path);
    }
  });

  it("refuses cross-site requests, invalid requests, and methods reserved for workers", async () => {
    const foreign = await post("create", { path: "/evil" }, { origin: "http://evil.example" });
    assert.equal(foreign.status, 403);
    const form = await fetch(`${test.http}/api/v1/rpc/create`, { method: "POST", body: '{"path":"/evil"}' });
    assert.equal(form.status, 400);
    assert.equal((await post("create", { path: 7 })).status, 400);
    assert.equal((await post("heartbeat", {})).status, 404);
    assert.equal((await post("create", { path: "/x/../y" })).status, 400);
    assert.equal((await get("/api/v1/rpc/create")).status, 501);
    assert.equal((await get("/api/v1/fs/stat?path=/evil")).status, 404);
  });

  it("describes itself: every method is in the OpenAPI document", async () => {
    const document = (await (await get("/api/v1/openapi.json")).json()) as {
      readonly paths: Record<string, unknown>;
      readonly servers: readonly { readonly url: string }[];
    };
    const behindProxy = new URL(document.servers[0]?.url ?? "none", "https://h/pre/fix/api/v1/openapi.json").href;
    assert.equal(behindProxy, "https://h/pre/fix/");
    for (const name of Object.keys(masterService.methods)) {
      const isWorkers = [
        "attachWorker",
        "reportHoldings",
        "heartbeat",
        "reportLoad",
        "reportDrop",
        "leaseOrigins",
        "copiers",
        "keepers",
        "admitLease",
        "admitSite",
        "announceSite",
        "checkRelayPass",
        "admitRelayPass",
        "renewCertificate",
        "reportEgress",
        "signpost",
        "mayFollowLink",
        "manifestEntries",
        "secretKeys",
        "workerChanges",
        "readLeaseRecalls",
        "releaseReadLeases",
        "lookAtStores",
        "reportEngine",
        "reportStart",
        "awaitAlias",
      ].includes(name);
      assert.equal(Object.hasOwn(document.paths, `/api/v1/rpc/${name}`), !isWorkers, name);
    }
  });

  it("describes every route fully, and answers as it describes", async () => {
    type Content = Record<string, { readonly schema: object }>;
    type Operation = {
      readonly operationId: string;
      readonly summary: string;
      readonly parameters: readonly { readonly required: boolean }[];
      readonly requestBody?: { readonly content: Content };
      readonly responses: Record<string, { readonly content: Content }>;
    };
    const { paths } = (await (await get("/api/v1/openapi.json")).json()) as {
      readonly paths: Record<string, Record<string, Operation>>;
    };
    const ids = new Set<string>();
    for (const [path, operations] of Object.entries(paths)) {
      for (const [method, { operationId, summary, parameters, requestBody, responses }] of Object.entries(operations)) {
        assert.match(summary, /^[A-Z][^\n]{5,120}\.$/, path);
        assert.ok(!ids.has(operationId), `${operationId} names two operations`);
        ids.add(operationId);
        assert.equal(requestBody?.content["application/json"]?.schema !== undefined, method === "post", path);
        const [[type, { schema }] = ["", { schema: undefined }]] = Object.entries(responses["200"]?.content ?? {});
        assert.ok(schema !== undefined && responses["default"] !== undefined, path);
        if (method !== "get" || type !== "application/json" || parameters.some(({ required }) => required)) continue;
        const response = await get(path);
        if (response.status !== 501) assert.ok(Compile(schema).Check(await response.json()), path);
      }
    }
    const others = ["/healthz", "/readyz", "/metrics", "/hooks/{name}", "/api/v1/resolve", "/api/v1/leases/acquire"];
    for (const path of others) assert.ok(Object.hasOwn(paths, path), path);
  });

  it("shows a page that escapes what it shows and needs nothing from elsewhere", async () => {
    test.memory.put("<script>alert(1)/w.gguf", new Uint8Array(1));
    await (await post("sync", { path: "/m", recursive: true })).text();
    const policy = (await get("/")).headers.get("content-security-policy") ?? "";
    assert.match(policy, /default-src 'none'/);
    // A recent result is cached for a while.
    const text = await eventually("the page shows the model", async () => {
      const page = await (await get("/models")).text();
      return page.includes("&lt;script&gt;") ? page : undefined;
    });
    assert.doesNotMatch(text.replace(/<script defer src="console\.js[^>]*>|xmlns="[^"]*"/g, ""), /<script|https?:\/\//);
    assert.match(await (await get("/workers")).text(), /w1/);
  });

  it("streams changes as server-sent events, from an index on", async () => {
    const stop = new AbortController();
    const response = await fetch(`${test.http}/api/v1/events?path=/seen`, { signal: stop.signal });
    await post("mkdir", { path: "/seen" });
    await post("create", { path: "/unseen" });
    await post("create", { path: "/seen/file" });
    const reader = (response.body as ReadableStream<Uint8Array>).getReader();
    let text = "";
    while (!text.includes("/seen/file")) text += Buffer.from((await reader.read()).value ?? []).toString();
    stop.abort();
    assert.match(text, /event: created\ndata: .*"path":"\/seen"/);
    assert.doesNotMatch(text, /unseen/);
    const first = /id: ([0-9]+)/.exec(text)?.[1];
    const later = new AbortController();
    const replay = await fetch(`${test.http}/api/v1/events?path=/seen&from=${first}`, { signal: later.signal });
    const replayed = Buffer.from((await (replay.body as ReadableStream<Uint8Array>).getReader().read()).value ?? []);
    later.abort();
    assert.match(replayed.toString(), /"path":"\/seen"/);
  });
});

describe("a master over HTTP while access is on", () => {
  const [admin, reader] = ["hp_admin_secret", "hp_reader_secret"];
  const bearer = (token: string): Record<string, string> => ({ authorization: `Bearer ${token}` });
  let test: TestMaster;
  before(async () => {
    test = await TestMaster.start();
    const made = (id: string): object => ({ id, name: id, hash: digestHex("sha256", "secret") });
    const first = await fetch(`${test.http}/api/v1/rpc/changeAccess`, {
      method: "POST",
      headers: json,
      body: JSON.stringify({
        isOn: true,
        addCredentials: [made("admin"), made("reader")],
        grant: [
          { to: "admin", right: "admin", path: "/" },
          { to: "reader", right: "read", path: "/open" },
        ],
      }),
    });
    assert.equal(first.status, 200);
  });
  after(() => test.close());

  const make = (path: string, headers: Record<string, string>): Promise<Response> =>
    fetch(`${test.http}/api/v1/rpc/mkdir`, {
      method: "POST",
      headers: { ...json, ...headers },
      body: JSON.stringify({ path }),
    });
  const signIn = (token: string, headers: Record<string, string> = {}): Promise<Response> =>
    fetch(`${test.http}/sign-in`, {
      method: "POST",
      headers,
      body: new URLSearchParams({ token }),
      redirect: "manual",
    });

  it("serves each caller by its permissions, and asks anonymous callers for a token", async () => {
    assert.deepEqual(
      [(await make("/open", bearer(admin))).status, (await make("/closed", bearer(admin))).status],
      [200, 200],
    );
    assert.equal((await make("/open/x", bearer(reader))).status, 403);
    const nobody = await make("/open/x", {});
    assert.deepEqual([nobody.status, nobody.headers.get("www-authenticate")], [401, 'Bearer realm="headpond"']);
    const stat = (path: string, token: string): Promise<Response> =>
      fetch(`${test.http}/api/v1/fs/stat?path=${path}`, { headers: bearer(token) });
    assert.equal((await stat("/open", reader)).status, 200);
    assert.notEqual((await stat("/closed", reader)).status, 200);
    assert.equal((await fetch(`${test.http}/healthz`)).status, 200);
  });

  it("lets a browser sign in with a token, and never lets its cookie change anything through the API", async () => {
    const asked = await fetch(`${test.http}/`);
    assert.equal(asked.status, 401);
    assert.match(await asked.text(), /<form[^>]*action="sign-in"/);
    const wrong = await signIn("hp_reader_guess");
    assert.deepEqual([wrong.status, wrong.headers.get("set-cookie")], [401, null]);
    assert.equal((await signIn(reader, { origin: "http://evil.example" })).status, 403);
    const entered = await signIn(reader);
    const set = entered.headers.get("set-cookie") ?? "";
    assert.equal(entered.status, 303);
    assert.match(set, /HttpOnly; SameSite=Strict/);
    assert.ok(!set.includes("secret"), "the browser does not get the token");
    const cookie = set.split(";")[0] ?? "";
    const page = await fetch(`${test.http}/`, { headers: { cookie } });
    assert.equal(page.status, 200);
    assert.match(await page.text(), /reader <button>Sign out/);
    const asAdmin = (await signIn(admin)).headers.get("set-cookie")?.split(";")[0] ?? "";
    assert.equal((await make("/by-cookie", { cookie: asAdmin })).status, 401);
    await fetch(`${test.http}/sign-out`, { method: "POST", headers: { cookie }, redirect: "manual" });
    assert.equal((await fetch(`${test.http}/`, { headers: { cookie } })).status, 401);
  });
});
