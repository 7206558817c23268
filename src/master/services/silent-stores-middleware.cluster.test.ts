import assert from "node:assert/strict";
import { type TestContext, test } from "node:test";
import { isSilentStore } from "../../base/silent-store.ts";
import { masterService } from "../../rpc/master-service.ts";
import { TestMaster } from "../../testing/fixtures/master.ts";

const { methods } = masterService;
const call = { timeoutMs: 10_000 };

async function start(t: TestContext) {
  const master = await TestMaster.start({ virtual: true });
  const recovery = Promise.withResolvers<void>();
  t.after(() => {
    recovery.resolve();
    return master.close();
  });
  master.memory.put("chat/config.json", Buffer.from("{}"));
  await master.mount({ sync: "1h" });
  return { master, client: master.client, recovery };
}

test("a mount names the address of a silent store, and has not taken effect", async (t) => {
  const { master, client } = await start(t);
  master.store.inject({ operation: "list", fault: { kind: "hang" } });
  const request = { path: "/new", uri: "memory://new", options: { endpoint: "https://ann:secret@store.test:9000" } };
  await assert.rejects(client.call(methods.mount, request, call), {
    outcome: "none",
    message: /\(store.test:9000\) at \/new: the store does not respond/,
  });
});

test("reads and changes that wait for a lookup name the store, and succeed once it responds", async (t) => {
  const { master, client, recovery } = await start(t);
  for (const operation of ["head", "list"] as const)
    master.store.inject({ operation, fault: { kind: "wait", until: recovery.promise } });
  const path = "/m/chat";
  const named = { code: "timeout", outcome: "unknown", message: /the under store memory:.* does not respond/ };
  await assert.rejects(client.call(methods.stat, { path }, call), named);
  await assert.rejects(client.call(methods.revision, { path, revision: "main" }, call), named);
  await assert.rejects(client.call(methods.rename, { from: "/m/a", to: "/m/b" }, call), named);
  recovery.resolve();
  await client.call(methods.stat, { path }, call);
});

test("changes of known files name the store too", async (t) => {
  const { master, client, recovery } = await start(t);
  const path = "/m/chat/config.json";
  await client.call(methods.stat, { path });
  t.mock.method(master.store.staging ?? assert.fail(), "begin", () => recovery.promise.then(() => "handle"));
  master.store.inject({ operation: "remove", fault: { kind: "wait", until: recovery.promise } });
  await assert.rejects(client.call(methods.remove, { path }, call), isSilentStore);
  await assert.rejects(client.call(methods.beginWrite, { path }, call), isSilentStore);
});

test("a store is not blamed for a journal that hangs", async (t) => {
  const { master, client, recovery } = await start(t);
  const propose = master.journal.propose.bind(master.journal);
  t.mock.method(master.journal, "propose", (payload: Uint8Array) => recovery.promise.then(() => propose(payload)));
  await assert.rejects(client.call(methods.pin, { path: "/m/chat", pinned: true }, call), /deadline/);
});

test("listings give up on a silent store only if they state a timeout", async (t) => {
  const { master, client, recovery } = await start(t);
  master.store.inject({ operation: "list", fault: { kind: "wait", until: recovery.promise } });
  const list = async (asked: { readonly path: string }): Promise<string[]> => {
    const paths: string[] = [];
    for await (const { entries } of client.openStream(methods.list, asked))
      paths.push(...entries.map(({ path }) => path));
    return paths;
  };
  const patient = list({ path: "/m" });
  const request = { path: "/", recursive: true, storeTimeoutMs: 40_000 };
  await assert.rejects(list(request), isSilentStore);
  recovery.resolve();
  assert.deepEqual(await patient, ["/m/chat"]);
});
