/** Permissions on everything that a master answers: what a reader may not, tricks with paths, and what listings, watches and jobs name. */

import assert from "node:assert/strict";
import { after, before, test } from "node:test";
import { anonymousCaller } from "../../base/auth/access.ts";
import type { FileVersionId, JobId, WorkerId } from "../../base/ids.ts";
import { rootPath } from "../../base/path.ts";
import { SecretKeys } from "../../io/crypto/seal.ts";
import { digestHex } from "../../io/hash/hash.ts";
import { silentLogger } from "../../io/logger.ts";
import type { RpcClient } from "../../rpc/client.ts";
import { type MasterMethods, masterService } from "../../rpc/master-service.ts";
import type { AnyMethod, ItemOf, Method, StreamMethod } from "../../rpc/method.ts";
import type { Handlers, RequestContext } from "../../rpc/server.ts";
import { policyOf } from "../../testing/fixtures/access-policy.ts";
import { FakeWorker, TestMaster } from "../../testing/fixtures/master.ts";
import { ManualClock } from "../../testing/memory/manual-clock.ts";
import { Access, Requester } from "./access.ts";
import { guarded } from "./auth-middleware.ts";
import type { IdResolver } from "./rules/rule.ts";
import { rules } from "./rules/rules.ts";

const { methods } = masterService;
let master: TestMaster;
let worker: FakeWorker;
/** By name. */
const clients = new Map<string, RpcClient>();
let jobId: JobId;

const rightsOf = {
  root: [{ right: "admin", path: "/" }],
  reader: [{ right: "read", path: "/m/open" }],
  loader: [{ right: "load", path: "/m/open" }],
  writer: [{ right: "write", path: "/m/open" }],
  owner: [{ right: "admin", path: "/m/open" }],
  stranger: [],
} as const;
type Name = keyof typeof rightsOf;

function as(name: Name): RpcClient {
  const known = clients.get(name) ?? master.connect(`hp_${name}_secret`);
  clients.set(name, known);
  return known;
}

type Item = ItemOf<typeof methods.watch>;

/** The code that a call fails with; `ok` if it does not. */
async function code(client: RpcClient, method: AnyMethod, request: object): Promise<string> {
  try {
    if (method.kind === "unary") await client.call(method as Method<unknown, unknown>, request);
    else for await (const _ of client.openStream(method as StreamMethod<unknown, unknown>, request)) break;
    return "ok";
  } catch (error) {
    return (error as { code: string }).code;
  }
}

async function names(client: RpcClient, request: { path: string; recursive?: boolean; limit?: number }) {
  const found: string[] = [];
  for await (const { entries } of client.openStream(methods.list, request))
    found.push(...entries.map(({ path }) => path));
  return found;
}

before(async () => {
  master = await TestMaster.start();
  await master.mount();
  for (const key of ["open/a/model.safetensors", "secret/b/model.safetensors", "openly/c"]) {
    master.memory.put(key, Buffer.from("weights"));
  }
  worker = await FakeWorker.attach(master, { id: "worker-1" });
  const { job } = await master.client.call(methods.load, { path: "/m/secret", to: "all" });
  jobId = job.id;
  await master.client.call(methods.changeAccess, {
    isOn: true,
    addCredentials: Object.keys(rightsOf).map((name) => ({ id: name, name, hash: digestHex("sha256", "secret") })),
    grant: Object.entries(rightsOf).flatMap(([to, grants]) => grants.map((grant) => ({ to, ...grant }))),
  });
});
after(async () => {
  for (const client of clients.values()) await client.close();
  await worker.close();
  await master.close();
});

/** What each method is asked for: inside of what the four have been given. */
const requests: { readonly [K in keyof typeof methods]?: { readonly takes: Name; readonly request: object } } = {
  stat: { takes: "reader", request: { path: "/m/open/a" } },
  open: { takes: "reader", request: { path: "/m/open/a/model.safetensors" } },
  checkManifest: { takes: "reader", request: { path: "/m/open/a" } },
  location: { takes: "reader", request: { path: "/m/open/a/model.safetensors" } },
  authorize: { takes: "reader", request: { path: "/m/open/a", to: "bytes" } },
  revision: { takes: "reader", request: { path: "/m/open/a", revision: "main" } },
  sync: { takes: "loader", request: { path: "/m/open" } },
  planLoad: { takes: "loader", request: { path: "/m/open/a", to: "all" } },
  load: { takes: "loader", request: { path: "/m/open/a", to: "all" } },
  free: { takes: "loader", request: { path: "/m/open/a" } },
  pin: { takes: "loader", request: { path: "/m/open/a", pinned: true } },
  replicas: { takes: "loader", request: { path: "/m/open/a", min: 0, max: 1 } },
  setAttributes: { takes: "writer", request: { path: "/m/open/a", set: { k: "v" } } },
  ttl: { takes: "writer", request: { path: "/m/open/a" } },
  mkdir: { takes: "writer", request: { path: "/m/open/new/dir", recursive: true } },
  symlink: { takes: "writer", request: { path: "/m/open/new/link", linkTarget: "../secret" } },
  create: { takes: "writer", request: { path: "/m/open/new/file" } },
  rename: { takes: "writer", request: { from: "/m/open/new/file", to: "/m/open/new/other" } },
  remove: { takes: "writer", request: { path: "/m/open/new", recursive: true } },
  mount: { takes: "root", request: { path: "/m2", uri: "memory://test" } },
  unmount: { takes: "root", request: { path: "/m2" } },
  forgetWorker: { takes: "root", request: { worker: "worker-0" } },
  drain: { takes: "root", request: { worker: "worker-1", cancel: true } },
  journalVerify: { takes: "root", request: {} },
  journalBackup: { takes: "root", request: {} },
  cancelJob: { takes: "root", request: { id: 1 } },
};

test("each method requires its permission, and callers with less are refused", async () => {
  const order: readonly Name[] = ["stranger", "reader", "loader", "writer", "owner", "root"];
  for (const [key, { takes, request }] of Object.entries(requests)) {
    const method = methods[key as keyof typeof methods];
    for (const name of order) {
      const wanted = order.indexOf(name) >= order.indexOf(takes) ? "ok" : "denied";
      // Each changes it once only.
      if (wanted === "ok" && name !== takes) continue;
      assert.equal(await code(as(name), method, request), wanted, `${name}: ${key}`);
    }
    const { client } = master;
    assert.equal(await code(client, method, request), "unauthenticated", `nobody: ${key}`);
  }
});

test("no path spelling, rename or id reveals what a caller may not see", async () => {
  const writer = as("writer");
  for (const path of [
    "/m/secret",
    "/m/open/../secret",
    "//m//secret/",
    "/m/./secret",
    "/m/openly/c",
    "/m/open%2f..%2fsecret",
    "m/secret",
  ]) {
    for (const method of [methods.stat, methods.open, methods.remove, methods.mkdir, methods.load, methods.free]) {
      const got = await code(writer, method, { path, to: "all", recursive: true });
      assert.match(got, /^(denied|invalid)$/, `${method.name} ${path}`);
    }
  }
  assert.equal(await code(writer, methods.rename, { from: "/m/secret/b", to: "/m/open/b" }), "denied");
  assert.equal(await code(writer, methods.rename, { from: "/m/open/a", to: "/m/secret/a" }), "denied");
  assert.equal(await code(writer, methods.mount, { path: "/m/open/alias", uri: "memory://test" }), "denied");
  const { file } = await as("root").call(methods.open, { path: "/m/secret/b/model.safetensors" });
  assert.equal(await code(writer, methods.describe, { id: file.id }), "denied");
  const made = await as("root").call(methods.create, { path: "/m/secret/new", forWriting: true });
  const written = { inodeId: made.inodeId, contentVersion: made.contentVersion };
  assert.equal(await code(writer, methods.abandon, written), "denied");
  const whole = { ...written, sizeBytes: 1, etag: "mine", modifiedMs: 1 };
  assert.equal(await code(writer, methods.complete, whole), "denied");
  assert.equal(await code(as("root"), methods.abandon, written), "ok");
});

test("a symbolic link gives no access to its target", async () => {
  const writer = as("writer");
  await writer.call(methods.symlink, { path: "/m/open/door", linkTarget: "../secret/b" });
  assert.equal(await code(writer, methods.open, { path: "/m/open/door" }), "invalid");
  assert.equal(await code(writer, methods.open, { path: "/m/open/door/model.safetensors" }), "not-a-directory");
  assert.equal(await code(writer, methods.stat, { path: "/m/open/door/model.safetensors" }), "not-a-directory");
  assert.deepEqual(await names(writer, { path: "/m/open/door", recursive: true }), ["/m/open/door"]);
  await writer.call(methods.remove, { path: "/m/open/door" });
});

test("a user whose first use of the Hub cannot mount it is not advised to become an administrator", async () => {
  await assert.rejects(as("loader").call(methods.mount, { path: "/hub", uri: "hf://", readOnly: true }), {
    code: "denied",
    message: /^loader may not mount the Hub at \/hub: an administrator's first use .* `load` below \/hub/,
  });
  await assert.rejects(as("loader").call(methods.mount, { path: "/m2", uri: "memory://test" }), /may not admin \/:/);
});

test("listings, mounts, models and jobs show only visible paths and their ancestors", async () => {
  const reader = as("reader");
  assert.deepEqual(await names(reader, { path: "/" }), ["/m"]);
  assert.deepEqual(await names(reader, { path: "/m" }), ["/m/open"]);
  assert.deepEqual(await names(reader, { path: "/m", limit: 1 }), ["/m/open"], "what is left out does not count");
  assert.deepEqual(await names(reader, { path: "/", recursive: true }), [
    "/m",
    "/m/open",
    "/m/open/a",
    "/m/open/a/model.safetensors",
  ]);
  await assert.rejects(names(reader, { path: "/m/secret" }), { code: "denied" });
  const { models } = await reader.call(methods.models, {});
  assert.deepEqual(
    models.map(({ path }) => path),
    ["/m/open/a"],
  );
  assert.equal((await as("root").call(methods.models, {})).models.length, 2);
  const { jobs } = await reader.call(methods.jobs, {});
  assert.ok(jobs.every(({ path }) => path.startsWith("/m/open")));
  assert.equal(await code(reader, methods.job, { id: jobId }), "denied");
  assert.equal(await code(reader, methods.watchJob, { id: jobId }), "denied");
  assert.equal((await reader.call(methods.mounts, {})).mounts.length, 1);
  assert.equal((await as("stranger").call(methods.identify, {})).grants.length, 0);
  assert.equal(await code(as("stranger"), methods.mounts, {}), "denied");
});

test("a watcher receives only visible changes, and none after its grant is revoked", async () => {
  const root = as("root");
  await root.call(methods.mkdir, { path: "/watched/in", recursive: true });
  await root.call(methods.mkdir, { path: "/watched/out" });
  await root.call(methods.changeAccess, { grant: [{ to: "stranger", right: "read", path: "/watched/in" }] });
  const stream = as("stranger").openStream(methods.watch, { path: "/" })[Symbol.asyncIterator]() as AsyncIterator<
    Item,
    void
  >;
  await stream.next();
  await root.call(methods.create, { path: "/watched/out/a" });
  await root.call(methods.rename, { from: "/watched/out/a", to: "/watched/in/a" });
  await root.call(methods.rename, { from: "/watched/in/a", to: "/watched/out/b" });
  const received = [await stream.next(), await stream.next()].flatMap(({ value }) =>
    (value?.events ?? []).map(({ kind, path, to }) => [kind, path, to]),
  );
  assert.deepEqual(received, [
    ["created", "/watched/in/a", undefined],
    ["removed", "/watched/in/a", undefined],
  ]);
  await root.call(methods.changeAccess, { revoke: [{ to: "stranger", path: "/watched/in" }] });
  const next = assert.rejects(stream.next(), { code: "denied" });
  await root.call(methods.create, { path: "/watched/in/c" });
  await next;
});

test("a watcher that may see none of the changes still gets the log's position", () => {
  const requester = new Requester(anonymousCaller, policyOf({ version: 1, isOn: true }));
  const view = rules.watch.view?.(requester, { path: "/" });
  const event = { kind: "created", path: "/secret", index: 1, timeMs: 0, inodeId: 1 } as const;
  const events = Array.from({ length: 7 }, () => event) as unknown as Item["events"];
  const received = Array.from({ length: 200 }, (_, index) => view?.show({ events, index })).filter((item) => item);
  assert.deepEqual(
    received.map((item) => item?.events),
    [[], []],
    "at the start, and after a thousand hidden changes",
  );
});

test("a watcher receives nothing after its token has expired", async () => {
  const clock = new ManualClock();
  const hash = digestHex("sha256", "secret");
  const ann = {
    id: "ann",
    name: "ann",
    groups: [],
    hash,
    expiresMs: clock.wallMs() + 60_000,
    madeMs: 0,
    madeBy: "root",
  };
  const grants = [{ to: "ann", right: "read", path: rootPath } as const];
  const policy = policyOf({ version: 1, isOn: true }, grants, [ann]);
  const access = new Access({
    namespace: { policy },
    secrets: new SecretKeys(),
    clock,
    logger: silentLogger,
    hasCaughtUp: () => true,
    asLeader: () => "m1",
  });
  const watch = async function* (): AsyncGenerator<Item> {
    for (;;) yield { events: [], index: 1 };
  };
  const handlers = guarded({ watch } as unknown as Handlers<MasterMethods>, {
    access,
    where: {} as IdResolver,
    catchUp: () => undefined,
  });
  const context = { peer: { token: "hp_ann_secret" }, remote: "" } as unknown as RequestContext;
  const received = handlers.watch({ path: "/" }, context)[Symbol.asyncIterator]();
  assert.equal((await received.next()).done, false);
  await clock.advance(60_000);
  await assert.rejects(async () => received.next(), { code: "unauthenticated", message: /expired/ });
});

test("a client that calls the methods of workers is refused, an administrator, too", async () => {
  const life = { workerId: "worker-1" as WorkerId, incarnation: worker.incarnation };
  for (const client of [as("root"), as("writer"), master.client]) {
    const refused = client === master.client ? "unauthenticated" : "denied";
    for (const [method, request] of [
      [methods.reportHoldings, { ...life, sequence: 9, full: true, last: true, holdings: [] }],
      [methods.reportLoad, { ...life, jobId, files: [] }],
      [methods.reportDrop, { ...life, order: 0, held: [] }],
      [methods.leaseOrigins, { ...life, demands: [] }],
      [methods.copiers, { ...life, id: "1-1" as FileVersionId, sizeBytes: 1 }],
      [methods.keepers, { ...life, id: "1-1" as FileVersionId, sizeBytes: 1 }],
      [methods.holders, { ids: [] }],
    ] as const) {
      assert.equal(await code(client, method, request), refused, method.name);
    }
  }
});

test("a worker reports only for itself, and cannot replace another live worker", async () => {
  const hash = digestHex("sha256", "secret");
  await as("root").call(methods.changeAccess, {
    addCredentials: [{ id: "part-2", name: "gpu-2", hash, isPart: true }],
  });
  const other = master.connect("hp_part-2_secret");
  const life = { workerId: worker.id, incarnation: worker.incarnation };
  const address = { id: worker.id, place: "a/b/c/d", data: "127.0.0.1:1", http: "127.0.0.1:1", gateways: {} };
  try {
    assert.equal(await code(other, methods.holders, { ids: [] }), "ok", "it is a part of the cluster");
    for (const [method, request] of [
      [methods.reportHoldings, { ...life, sequence: 9, full: true, last: true, holdings: [] }],
      [methods.reportLoad, { ...life, jobId, files: [] }],
      [methods.reportDrop, { ...life, order: 0, held: [] }],
      [methods.leaseOrigins, { ...life, demands: [] }],
      [methods.copiers, { ...life, id: "1-1" as FileVersionId, sizeBytes: 1 }],
      [methods.keepers, { ...life, id: "1-1" as FileVersionId, sizeBytes: 1 }],
      [methods.attachWorker, { address, incarnation: "another-life", capacityBytes: 1, version: "x" }],
    ] as const) {
      assert.equal(await code(other, method, request), "denied", method.name);
    }
  } finally {
    await other.close();
  }
});
