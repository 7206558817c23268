import assert from "node:assert/strict";
import { afterEach, describe, it } from "node:test";
import { HeadpondError } from "../../base/errors.ts";
import type { FileStatus } from "../../base/file.ts";
import type { SyncProgress } from "../../rpc/master/namespace-reads.ts";
import { masterService } from "../../rpc/master-service.ts";
import { TestMaster } from "../../testing/fixtures/master.ts";

const { methods } = masterService;
const bytes = (n: number): Uint8Array => new Uint8Array(n);

describe("metadata sync", () => {
  let test: TestMaster;
  afterEach(() => test.close());

  const stat = async (path: string): Promise<FileStatus> => (await test.client.call(methods.stat, { path })).status;
  const list = async (path: string, recursive = false): Promise<string[]> => {
    const names: string[] = [];
    for await (const { entries } of test.client.openStream(methods.list, { path, recursive })) {
      names.push(...entries.map((entry) => entry.path));
    }
    return names;
  };
  const sync = async (path: string, recursive = true): Promise<SyncProgress> => {
    let last: SyncProgress | undefined;
    for await (const progress of test.client.openStream(methods.sync, { path, recursive })) last = progress;
    assert.equal(last?.done, true);
    return last as SyncProgress;
  };

  it("a hundred thousand objects in one directory are synced while stats and creates continue", async () => {
    test = await TestMaster.start({ virtual: true });
    const count = 100_000;
    for (let n = 0; n < count; n++) test.memory.put(`big/${String(n).padStart(6, "0")}`, bytes(1));
    await test.mount();
    await test.client.call(methods.create, { path: "/outside" });
    let isOver = false;
    const synced = sync("/m").finally(() => {
      isOver = true;
    });
    let asked = 0;
    let created = 0;
    while (!isOver) {
      assert.equal((await stat("/outside")).kind, "file");
      await test.client.call(methods.create, { path: `/made-${created++}` });
      asked++;
    }
    const progress = await synced;
    assert.deepEqual([progress.files, progress.added, progress.directories], [count, count + 1, 2]);
    assert.ok(asked > 20, `${asked} stats were answered meanwhile`);
    assert.equal((await stat("/m/big")).childCount, count);
    const again = await sync("/m");
    assert.deepEqual([again.added, again.changed, again.removed], [0, 0, 0]);
  });

  it("the next sync applies the store's additions, changes and removals", async () => {
    test = await TestMaster.start({ virtual: true });
    for (const name of ["keep", "change", "go"]) test.memory.put(`d/${name}`, bytes(1));
    test.memory.put("gone/sub/file", bytes(1));
    await test.mount({ sync: "never" });
    await sync("/m");
    const before = await stat("/m/d/change");
    test.memory.put("d/change", bytes(2));
    test.memory.put("d/new", bytes(1));
    await test.memory.remove("d/go");
    await test.memory.remove("gone/sub/file");
    await test.memory.removeDirectory("gone/sub");
    await test.memory.removeDirectory("gone");
    const progress = await sync("/m");
    assert.deepEqual([progress.added, progress.changed, progress.removed], [1, 1, 2]);
    const after = await stat("/m/d/change");
    assert.equal(after.inodeId, before.inodeId);
    assert.ok(after.contentVersion > before.contentVersion, "new bytes are a new content");
    assert.equal(after.sizeBytes, 2);
    assert.deepEqual(await list("/m", true), ["/m/d", "/m/d/change", "/m/d/keep", "/m/d/new"]);
  });

  it("a name is found while those beside it are removed", async () => {
    test = await TestMaster.start({ virtual: true });
    const names = Array.from({ length: 1500 }, (_, n) => `/m/d/${n}`);
    for (const name of names) test.memory.put(name.slice("/m/".length), bytes(1));
    await test.mount({ sync: "always" });
    const waiting = [...names];
    const loop = async (): Promise<void> => {
      for (let path = waiting.pop(); path !== undefined; path = waiting.pop()) {
        assert.equal((await stat(path)).kind, "file");
        await test.client.call(methods.remove, { path });
      }
    };
    await Promise.all(Array.from({ length: 200 }, loop));
    assert.deepEqual(await list("/m/d"), []);
  });

  it("the target of a pending rename does not exist yet", async () => {
    test = await TestMaster.start({ virtual: true });
    test.memory.put("from/file", bytes(1));
    await test.mount({ sync: "always" });
    await stat("/m/from/file");
    test.store.inject({ operation: "rename", fault: { kind: "hang" } });
    test.client.call(methods.rename, { from: "/m/from", to: "/m/to" }).catch(() => {});
    await test.until("the rename is under way", () => test.namespace.counters.openIntents === 1 || undefined);
    test.memory.put("to/file", bytes(1));
    await assert.rejects(stat("/m/to/file"), { code: "not-found" });
  });

  it("names that a store does not list are found by asking for them, and stay when it is listed", async () => {
    test = await TestMaster.start({ virtual: true });
    for (const name of ["told", "silent"]) test.memory.put(`d/${name}`, bytes(1));
    const whole = test.memory.list.bind(test.memory);
    test.memory.list = async (key, options) => {
      const page = await whole(key, options);
      const reported = page.entries.filter((entry) => entry.kind === "directory" || !entry.info.key.endsWith("silent"));
      return { ...page, entries: reported, partial: true };
    };
    await test.mount();
    assert.deepEqual(await list("/m/d"), ["/m/d/told"]);
    assert.equal((await stat("/m/d/silent")).sizeBytes, 1);
    assert.equal((await sync("/m")).removed, 0);
    assert.deepEqual(await list("/m/d"), ["/m/d/silent", "/m/d/told"]);
    test.memory.put("d/late-silent", bytes(2));
    assert.equal((await stat("/m/d/late-silent")).sizeBytes, 2);
  });

  it("a mount inside another one is synced, listed and shown from its own store", async () => {
    test = await TestMaster.start({ virtual: true });
    test.memory.put("file", bytes(1));
    await test.mount();
    const all = ["/m/file", "/m/in", "/m/in/deep", "/m/in/deep/file"];
    await list("/m", true);
    await test.client.call(methods.mount, { path: "/m/in/deep", uri: "memory://test" });
    assert.deepEqual(await list("/m", true), all);
    const before = await stat("/m/in/deep/file");
    assert.deepEqual(pick(await sync("/m")), { files: 2, added: 0, removed: 0 });
    assert.deepEqual(await list("/m", true), all);
    assert.equal((await stat("/m/in/deep/file")).inodeId, before.inodeId);
    assert.equal((await sync("/m", false)).files, 1);
  });

  it("where a mount was, the directory of the store around it is seen again", async () => {
    test = await TestMaster.start({ virtual: true });
    test.memory.put("in/file", bytes(1));
    await test.mount();
    await test.client.call(methods.mount, { path: "/m/in", uri: "memory://test" });
    assert.deepEqual(await list("/m"), ["/m/in"]);
    await test.client.call(methods.unmount, { path: "/m/in" });
    await test.until("the directory", async () => (await list("/m")).includes("/m/in") || undefined);
    assert.deepEqual(await list("/m", true), ["/m/in", "/m/in/file"]);
  });

  it("a missing name costs one HEAD for a while, not one for each request", async () => {
    test = await TestMaster.start({ virtual: true, limits: { sync: { absentMs: 60_000 } } });
    await test.mount();
    for (let n = 0; n < 5; n++) await assert.rejects(stat("/m/nothing"), { code: "not-found" });
    assert.equal(test.store.requests("head"), 1);
    await sync("/m");
    test.memory.put("nothing", bytes(3));
    await sync("/m");
    assert.equal((await stat("/m/nothing")).sizeBytes, 3);
  });

  it("many concurrent requests for one unknown name cost one HEAD", async () => {
    test = await TestMaster.start({ virtual: true });
    test.memory.put("a/b/c/file", bytes(7));
    await test.mount();
    test.store.inject({ operation: "head", times: 1, fault: { kind: "delay", durationMs: 50 } });
    const all = await Promise.all(Array.from({ length: 20 }, () => stat("/m/a/b/c/file")));
    assert.deepEqual(new Set(all.map(({ sizeBytes }) => sizeBytes)), new Set([7]));
    assert.equal(test.store.requests("head"), 1);
  });

  const revision = (path: string) => test.client.call(methods.revision, { path, revision: "main" });
  for (const [name, policy, operation, request] of [
    ["a sync of a directory", "never", "list", () => sync("/m/d")],
    ["a sync of a file", "never", "head", () => sync("/m/d/file")],
    ["a listing with sync=always", "always", "list", () => list("/m/d")],
    ["a lookup with sync=always", "always", "head", () => stat("/m/d/file")],
    ["a revision with sync=always", "always", "list", () => revision("/m/d")],
  ] as const) {
    it(`${name} sees a change that an earlier request, which is still running, has missed`, async (t) => {
      test = await TestMaster.start({ virtual: true });
      test.memory.put("d/file", bytes(1));
      await test.mount({ sync: policy });
      await sync("/m");
      const answered = Promise.withResolvers<void>();
      const ask = test.memory[operation].bind(test.memory);
      const { mock } = t.mock.method(test.memory, operation, async (key: string, options: never) => {
        const answer = await ask(key, options);
        answered.resolve();
        await test.clock.sleep(1000);
        return answer;
      });
      const earlier = request();
      await answered.promise;
      test.memory.put("d/file", bytes(2));
      await Promise.all([earlier, ...Array.from({ length: 20 }, () => request())]);
      const { status } = await test.client.call(methods.stat, { path: "/m/d/file", consistency: "local" });
      assert.equal(status.sizeBytes, 2);
      assert.equal(mock.callCount(), 2, "the later requests share one");
    });
  }

  it("with the store down, known entries are served, and lookups of others report the cause", async () => {
    test = await TestMaster.start({ virtual: true });
    test.memory.put("d/known", bytes(5));
    await test.mount();
    await list("/m/d");
    const error = new HeadpondError("under-store", "connection refused");
    for (const operation of ["head", "list"] as const)
      test.store.inject({ operation, fault: { kind: "error", error } });
    assert.equal((await stat("/m/d/known")).sizeBytes, 5);
    assert.deepEqual(await list("/m/d"), ["/m/d/known"]);
    await assert.rejects(stat("/m/d/unknown"), (thrown: HeadpondError) => {
      assert.equal(thrown.code, "under-store");
      assert.match(thrown.message, /\/m\/d\/unknown.*memory:\/\/test.*\/m.*connection refused/);
      return true;
    });
  });

  it("sync=always sees a change at once, sync=10ms soon, sync=never only on request", async () => {
    for (const [policy, sees] of [
      ["always", "at once"],
      ["10ms", "soon"],
      ["never", "told"],
    ] as const) {
      test = await TestMaster.start({ virtual: true });
      test.memory.put("d/file", bytes(1));
      await test.mount({ sync: policy });
      await list("/m/d");
      test.memory.put("d/file", bytes(2));
      if (sees === "at once") assert.equal((await stat("/m/d/file")).sizeBytes, 2);
      if (sees === "soon") {
        await test.until("the new size", async () => ((await stat("/m/d/file")).sizeBytes === 2 ? true : undefined));
      }
      if (sees === "told") {
        assert.equal((await stat("/m/d/file")).sizeBytes, 1);
        await sync("/m/d");
        assert.equal((await stat("/m/d/file")).sizeBytes, 2);
      }
      if (policy !== "never") await test.close();
    }
  });

  it("a sync whose callers have all left stops listing", async () => {
    test = await TestMaster.start({ virtual: true, listPageMax: 10 });
    for (let n = 0; n < 1000; n++) test.memory.put(`d/${n}`, bytes(1));
    await test.mount();
    test.store.inject({ operation: "list", fault: { kind: "delay", durationMs: 5 } });
    for await (const progress of test.client.openStream(methods.sync, { path: "/m/d" })) {
      if (progress.files > 0) break;
    }
    let seen = -1;
    await test.until("the listing rests", async () => {
      const now = test.store.requests("list");
      const rests = now === seen;
      seen = now;
      if (!rests) await test.clock.sleep(50);
      return rests || undefined;
    });
    assert.ok(seen < 100, `${seen} of 100 pages were read`);
  });

  it("a mount of a store that cannot be reached is refused with a remedy, and leaves nothing", async () => {
    test = await TestMaster.start({ virtual: true });
    const error = new HeadpondError("not-found", "no bucket of that name");
    test.store.inject({ operation: "list", times: 1, fault: { kind: "error", error } });
    await assert.rejects(test.mount(), (thrown: HeadpondError) => {
      assert.equal(thrown.code, "not-found");
      assert.match(thrown.message, /cannot mount memory:\/\/test at \/m: no bucket/);
      return true;
    });
    await assert.rejects(test.mount({ sync: "often" }), { code: "invalid" });
    assert.deepEqual((await test.client.call(methods.mounts, {})).mounts, []);
  });

  it("a bucket that has vanished does not look like an empty one", async () => {
    test = await TestMaster.start({ virtual: true });
    test.memory.put("file", bytes(1));
    await test.mount();
    await sync("/m");
    const error = new HeadpondError("not-found", "no such bucket");
    test.store.inject({ operation: "list", fault: { kind: "error", error } });
    await assert.rejects(sync("/m"), { code: "not-found" });
    assert.deepEqual(await list("/m"), ["/m/file"]);
  });
});

function pick({ files, added, removed }: SyncProgress): Partial<SyncProgress> {
  return { files, added, removed };
}
