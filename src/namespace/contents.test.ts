/** Files with the same bytes: under which id the caches have them, and for how long. */

import assert from "node:assert/strict";
import { describe, it } from "node:test";
import type { ListedRow } from "../base/file.ts";
import type { FileVersionId, InodeId, MountId } from "../base/ids.ts";
import type { Path } from "../base/path.ts";
import { code, NamespaceHarness, ok, Shell } from "../testing/namespace-harness.ts";
import { verifyStore } from "../testing/verify-store.ts";
import { contentsLevel, customersLevel } from "./feature-level.ts";
import { contentPrefix } from "./keys.ts";
import { RowTable } from "./row-table.ts";

const reuseLevel = 16;
const sha256 = (letter: string) => ({ algorithm: "sha256" as const, value: letter.repeat(64) });

class TestContents {
  readonly harness: NamespaceHarness;
  readonly shell: Shell;

  constructor(harness: NamespaceHarness) {
    this.harness = harness;
    this.shell = new Shell(harness);
  }

  /** With mounts at /a and /b. */
  static async open({ level = contentsLevel } = {}): Promise<TestContents> {
    const test = new TestContents(await NamespaceHarness.open("memory"));
    if (level > 1) ok(test.harness.run("set-feature-level", { level }));
    for (const path of ["/a", "/b"]) ok(test.shell.mount(path));
    return test;
  }

  get namespace() {
    return this.harness.namespace;
  }

  /** A listing shows `files` in a directory: names, with the letter of their digest. */
  list(directory: string, files: Readonly<Record<string, string>>, { etag = "" } = {}): void {
    const { inodeId, mount } = this.namespace.stat(directory as Path);
    const mountId = this.namespace.mounts().find(({ path }) => path === mount)?.id as MountId;
    const rows = Object.entries(files).map(
      ([name, letter]): ListedRow => ({
        name,
        kind: "file",
        sizeBytes: 100,
        etag: `${etag}${letter}`,
        modifiedMs: 1,
        ...(letter === "" ? {} : { digest: sha256(letter) }),
      }),
    );
    const listingBeganVersion = this.namespace.version;
    ok(this.harness.run("sync-rows", { mountId, directoryInodeId: inodeId, listingBeganVersion, rows }));
  }

  directory(path: string): void {
    const slash = path.lastIndexOf("/");
    const { inodeId, mount } = this.namespace.stat(path.slice(0, slash) as Path);
    const mountId = this.namespace.mounts().find((each) => each.path === mount)?.id as MountId;
    const row = { name: path.slice(slash + 1), kind: "directory" as const, sizeBytes: 0, etag: "", modifiedMs: 0 };
    const listingBeganVersion = this.namespace.version;
    ok(this.harness.run("sync-rows", { mountId, directoryInodeId: inodeId, listingBeganVersion, rows: [row] }));
  }

  gone(directory: string, ...goneNames: string[]): void {
    const { inodeId: directoryInodeId } = this.namespace.stat(directory as Path);
    const listingBeganVersion = this.namespace.version;
    ok(this.harness.run("sync-end", { directoryInodeId, listingBeganVersion, goneNames, finished: true }));
  }

  /** The id under which a file is cached. */
  id(path: string): FileVersionId {
    const { cachedAs, inodeId, contentVersion } = this.namespace.stat(path as Path);
    return cachedAs ?? (`${inodeId}-${contentVersion}` as FileVersionId);
  }

  share(path: string, as: FileVersionId): number {
    return ok(this.harness.run("share-contents", { files: [{ path: path as Path, id: this.id(path), as }] })).shared;
  }

  revision(directory: string, ...names: string[]): void {
    const { inodeId } = this.namespace.stat(directory as Path);
    const files = names.map((name) => {
      const { mountId, key, sizeBytes, etag, modifiedMs, digest, ...id } = this.namespace.describe(
        this.id(`${directory}/${name}`),
      );
      const { inodeId: fileId, contentVersion } = id;
      const reported = digest === undefined ? {} : { digest };
      return { path: name, inodeId: fileId, contentVersion, sizeBytes, mountId, key, etag, modifiedMs, ...reported };
    });
    const commit = `${this.harness.log.length}`.padStart(40, "0");
    ok(this.harness.run("record-revision", { directoryInodeId: inodeId, commit, files, metadata: "" }));
  }

  /** Nothing is left over, and a restart changes nothing. */
  async close(): Promise<void> {
    const digest = this.namespace.digest();
    await this.harness.crash();
    assert.equal(this.namespace.digest(), digest);
    await this.namespace.flush();
    assert.deepEqual(verifyStore(this.harness.store), []);
    await this.harness.close();
  }
}

describe("files with the same bytes", () => {
  it("of one mount are cached under the id of the first, and describe themselves with their own path", async () => {
    const test = await TestContents.open();
    test.list("/a", { one: "a", two: "b" });
    test.list("/a", { three: "a" });
    assert.equal(test.id("/a/three"), test.id("/a/one"));
    assert.notEqual(test.id("/a/two"), test.id("/a/one"));
    const places = test.namespace.places(test.id("/a/one"), 10);
    assert.deepEqual(
      places.map(({ key, path }) => [key, path]),
      [
        ["one", "/a/one"],
        ["three", "/a/three"],
      ],
    );
    await test.close();
  });

  it("keep their id when the first file has gone or has other bytes", async () => {
    const test = await TestContents.open();
    test.list("/a", { one: "a", two: "a", three: "a" });
    const id = test.id("/a/one");
    test.list("/a", { one: "b" });
    assert.equal(test.id("/a/two"), id);
    assert.equal(test.namespace.describe(id).path, "/a/two");
    test.gone("/a", "one", "two");
    assert.equal(test.id("/a/three"), id);
    assert.equal(test.namespace.isUsed(id), true);
    test.list("/a", { four: "a" });
    assert.equal(test.id("/a/four"), id);
    test.gone("/a", "three", "four");
    assert.equal(test.namespace.isUsed(id), false);
    assert.throws(() => test.namespace.describe(id), { code: "not-found" });
    test.list("/a", { five: "a" });
    assert.notEqual(test.id("/a/five"), id);
    await test.close();
  });

  it("find a content that only a retained revision names", async () => {
    const test = await TestContents.open();
    test.directory("/a/model");
    test.list("/a/model", { weights: "a" });
    const id = test.id("/a/model/weights");
    test.revision("/a/model", "weights");
    test.list("/a/model", { weights: "b" });
    assert.equal(test.namespace.describe(id).key, "model/weights");
    test.list("/a", { copy: "a" });
    assert.equal(test.id("/a/copy"), id);
    test.gone("/a", "copy");
    for (let i = 0; i < 8; i++) test.revision("/a/model", "weights");
    assert.equal(test.namespace.isUsed(id), false);
    await test.close();
  });

  it("of a tree that was removed are shared until it is reclaimed", async () => {
    const test = await TestContents.open();
    test.directory("/a/old");
    test.list("/a/old", { weights: "a" });
    const id = test.id("/a/old/weights");
    test.gone("/a", "old");
    test.directory("/a/new");
    test.list("/a/new", { weights: "a" });
    assert.equal(test.id("/a/new/weights"), id);
    ok(test.harness.run("reclaim", { limit: 100 }));
    assert.equal(test.namespace.describe(id).path, "/a/new/weights");
    await test.close();
  });

  it("of two mounts are apart until the leader joins them", async () => {
    const test = await TestContents.open();
    test.list("/a", { one: "a" });
    test.list("/b", { one: "a" });
    const [id, other] = [test.id("/a/one"), test.id("/b/one")];
    assert.notEqual(id, other);
    const [known] = test.namespace.contentsLike(test.namespace.describe(other));
    assert.deepEqual(known, { mountId: 1, directoryId: 0, id });
    assert.equal(test.share("/b/one", id), 1);
    assert.equal(test.id("/b/one"), id);
    // A caller that got the other id can still use it.
    assert.equal(test.namespace.describe(other).path, "/b/one");
    assert.equal(test.namespace.isUsed(other), false);
    test.list("/b", { two: "a" });
    assert.equal(test.id("/b/two"), id);
    await test.close();
  });

  it("of two repositories in one mount are apart, too", async () => {
    const test = await TestContents.open();
    ok(test.shell.mount("/hub", { repositoryDepth: 1 }));
    for (const path of ["/hub/one", "/hub/two", "/hub/one/old", "/hub/one/new"]) test.directory(path);
    test.list("/hub", { beside: "a", besides: "a" });
    for (const path of ["/hub/one/old", "/hub/one/new", "/hub/two"]) test.list(path, { weights: "a" });
    assert.equal(test.id("/hub/one/new/weights"), test.id("/hub/one/old/weights"));
    const others = ["/hub/one/new/weights", "/hub/two/weights", "/hub/beside", "/hub/besides"];
    assert.equal(new Set(others.map((path) => test.id(path))).size, 4);
    await test.close();
  });

  it("are not joined with what has another digest, has changed, or has gone", async () => {
    const test = await TestContents.open();
    test.list("/a", { one: "a", two: "b" });
    test.list("/b", { one: "a" });
    assert.equal(test.share("/b/one", test.id("/a/two")), 0);
    const [before, id] = [test.id("/b/one"), test.id("/a/one")];
    test.list("/b", { one: "c" });
    const files = [{ path: "/b/one" as Path, id: before, as: id }];
    assert.equal(ok(test.harness.run("share-contents", { files })).shared, 0);
    test.list("/b", { one: "a" });
    test.gone("/a", "one");
    assert.equal(test.share("/b/one", id), 0);
    await test.close();
  });

  it("keep an id under which they may be cached when their digest arrives later", async () => {
    const test = await TestContents.open();
    test.list("/a", { one: "a" });
    const row = { name: "late", kind: "file" as const, sizeBytes: 100, etag: "x", modifiedMs: 1 };
    const { inodeId: directoryInodeId } = test.namespace.stat("/a" as Path);
    for (const rows of [[row], [{ ...row, digest: sha256("a") }]]) {
      const listingBeganVersion = test.namespace.version;
      ok(test.harness.run("sync-rows", { mountId: 1 as MountId, directoryInodeId, listingBeganVersion, rows }));
    }
    assert.notEqual(test.id("/a/late"), test.id("/a/one"));
    assert.equal(test.share("/a/late", test.id("/a/one")), 1);
    await test.close();
  });

  it("that are empty, or whose digests do not identify them, share no content", async () => {
    const test = await TestContents.open();
    const { inodeId: directoryInodeId } = test.namespace.stat("/a" as Path);
    const short = { algorithm: "crc32" as const, value: "12345678" };
    const rows = ["e1", "e2", "s1", "s2"].map((name) => ({
      name,
      kind: "file" as const,
      sizeBytes: name.startsWith("e") ? 0 : 5,
      etag: "x",
      modifiedMs: 1,
      digest: name.startsWith("e") ? sha256("e") : short,
    }));
    const listingBeganVersion = test.namespace.version;
    ok(test.harness.run("sync-rows", { mountId: 1 as MountId, directoryInodeId, listingBeganVersion, rows }));
    assert.equal(new Set(["e1", "e2", "s1", "s2"].map((name) => test.id(`/a/${name}`))).size, 4);
    await test.close();
  });

  it("are counted from the new feature level on, with those that were there before", async () => {
    const test = await TestContents.open({ level: 1 });
    test.list("/a", { one: "a", two: "a", three: "b" });
    assert.notEqual(test.id("/a/one"), test.id("/a/two"));
    ok(test.harness.run("set-feature-level", { level: contentsLevel }));
    let slices = 0;
    while (ok(test.harness.run("reclaim", { limit: 1 })).more) slices++;
    assert.ok(slices > 2, "in slices");
    assert.notEqual(test.id("/a/one"), test.id("/a/two"), "what may be cached stays");
    test.list("/a", { four: "a", five: "b" });
    assert.equal(test.id("/a/four"), test.id("/a/one"));
    assert.equal(test.id("/a/five"), test.id("/a/three"));
    await test.close();
  });

  it("can be named by no more than a thousand at once", async () => {
    const test = await TestContents.open();
    const files = Array.from({ length: 1001 }, () => ({ path: "/a/x" as Path, id: "5-1", as: "6-1" }) as never);
    assert.equal(code(test.harness.run("share-contents", { files })), "invalid");
    assert.equal(test.namespace.get(9 as InodeId), undefined);
    await test.close();
  });
});

for (const letter of ["", "a"]) {
  it(`a reused content ${letter === "" ? "without" : "with"} a digest outlives its first file, and no digest leads to it`, async () => {
    const contents = await TestContents.open({ level: reuseLevel });
    const sameAs = letter === "" ? "etag" : sha256(letter).value;
    const reuse = (path: string, as: FileVersionId): number =>
      ok(contents.harness.run("share-contents", { files: [{ path: path as Path, id: contents.id(path), as, sameAs }] }))
        .shared;
    contents.list("/a", { first: letter, second: "", third: "" });
    const id = contents.id("/a/first");
    assert.equal(reuse("/a/second", id), 1);
    contents.list("/a", { stranger: "a" });
    assert.notEqual(contents.id("/a/stranger"), id);
    contents.gone("/a", "first");
    assert.partialDeepStrictEqual(contents.namespace.describe(id), { path: "/a/second", sameAs });
    contents.list("/a", { second: "" }, { etag: "replaced" });
    assert.notEqual(contents.id("/a/second"), id);
    assert.equal(reuse("/a/third", id), 0);
    await contents.close();
  });
}

for (const level of [customersLevel - 1, customersLevel]) {
  const isSearched = level < customersLevel;
  it(`at level ${level}, a revision ${isSearched ? "reads" : "skips"} the other repositories' rows of a digest`, async (t) => {
    const contents = await TestContents.open({ level });
    contents.directory("/a/m");
    contents.list("/a/m", { first: "a" });
    // A file whose digest is learned later keeps its own id.
    contents.list("/a/m", { later: "" }, { etag: "a" });
    contents.list("/a/m", { later: "a" });
    assert.notEqual(contents.id("/a/m/later"), contents.id("/a/m/first"));
    const { mock } = t.mock.method(RowTable.prototype, "list");
    contents.revision("/a/m", "first", "later");
    const searches = mock.calls.filter(({ arguments: [prefix] }) => prefix[0] === contentPrefix[0]);
    assert.equal(searches.length, isSearched ? 2 : 0);
    await contents.close();
  });
}
