import assert from "node:assert/strict";
import { posix } from "node:path";
import { test } from "node:test";
import { Header } from "tar";
import { archiveLimits } from "../../base/blobs.ts";
import { isHeadpondError } from "../../base/errors.ts";
import { Random } from "../../base/random.ts";
import { GiB } from "../../base/units.ts";
import { testSeed } from "../../testing/seed.ts";
import { type TarMember, type TarMembers, tarOf } from "../../testing/under-stores/archives.ts";
import { orderedEntries } from "../archive-parts.ts";
import { indexTar } from "../tar-index.ts";
import { modelTree, packedPart } from "./model-tree.ts";

const seed = testSeed();
const link = (linkpath: string): TarMember => ({ type: "SymbolicLink", linkpath });

async function index(tar: Buffer, directory = "models", bytesMax = tar.length) {
  const read = async (position: number, length: number) => tar.subarray(position, position + length);
  return (await indexTar({ bytesMax, read }, { directory })).entries;
}

/** The contents of /models, by path. With `isLimited`, an index has only the parts that were ordered. */
async function unpacked(members: readonly TarMembers[], isLimited = true): Promise<Record<string, string>> {
  const tars = members.map(tarOf);
  const indexes = await Promise.all(tars.map((tar) => index(tar)));
  const archives = tars.map((tar, i) => ({
    blob: { sha256: String(i).padStart(64, "0"), sizeBytes: tar.length, compression: "none" } as const,
    isExtra: false,
  }));
  const tree = await modelTree({ files: [], archives, isImage: true, createdMs: 0 }, undefined, async (orders) =>
    orders.map((order, i) => orderedEntries(indexes[i] ?? [], isLimited ? order : {})),
  ).catch((error: Error) => (/has no files/.test(error.message) ? undefined : Promise.reject(error)));
  const files: Record<string, string> = {};
  for (const [parent, { entries }] of tree?.directories ?? []) {
    for (const entry of entries.filter((each) => each.kind === "file")) {
      const { blob, offset } = packedPart(entry.etag) ?? assert.fail();
      files[posix.join(parent, entry.name)] = String(
        tars[Number(blob.sha256)]?.subarray(offset, offset + entry.sizeBytes),
      );
    }
  }
  return files;
}

function ifRefused(error: unknown): undefined {
  if (!isHeadpondError(error, "unsupported", "corrupt")) throw error;
}

test("a later layer replaces and deletes what earlier ones have, but never its own files", async () => {
  const base = { "./models/a": "1", "/models/d/b": "1", "models2/c": "1" };
  const cases: readonly (readonly [TarMembers, Record<string, string>])[] = [
    [
      { "models/": "", "models/a": "2" },
      { a: "2", "d/b": "1" },
    ],
    [{ "models/.wh.d": "" }, { a: "1" }],
    [
      { "models/a": "2", "models/.wh.a": "" },
      { a: "2", "d/b": "1" },
    ],
    [
      { "models/d/c": "2", "models/d/.wh..wh..opq": "" },
      { a: "1", "d/c": "2" },
    ],
    [
      { "models/d": "2", "models/a/": "", "models/a/e": "2" },
      { d: "2", "a/e": "2" },
    ],
    [{ "models/a": { type: "FIFO" } }, { "d/b": "1" }],
    [{ ".wh.models": "" }, {}],
    [{ ".wh..wh..opq": "" }, {}],
  ];
  for (const [upper, expected] of cases) assert.deepEqual(await unpacked([base, upper]), expected);
});

test("a symbolic link has its target's last content, and a hard link the content at its own layer", async () => {
  const long = "é".repeat(100);
  const base: TarMembers = {
    "models/d/a": "1",
    "models/hard": { type: "Link", linkpath: "./models/d/a" },
    "models/e": link("/models/d"),
    [`models/${long}`]: link("e/../e/a"),
  };
  assert.deepEqual(await unpacked([base, { "models/d/a": "2" }]), { "d/a": "2", hard: "1", "e/a": "2", [long]: "2" });
});

test("links lead anywhere in the image, and get what its last layer has there", async () => {
  const hub = { "hub/blobs/1": "one", "hub/snapshots/c/a": link("../../blobs/1") };
  assert.deepEqual(await unpacked([hub, { models: link("/hub/snapshots/c") }]), { a: "one" });
  assert.deepEqual(await unpacked([hub, { "models/a": { type: "Link", linkpath: "hub/blobs/1" } }]), { a: "one" });
  const links = { "models/a": link("../hub/snapshots/c/a"), "models/d": link("/hub/blobs") };
  assert.deepEqual(await unpacked([hub, links, { "hub/blobs/1": "two" }]), { a: "two", "d/1": "two" });
  await assert.rejects(unpacked([hub, links, { "hub/blobs/.wh.1": "" }]), /leads to no file/);
});

test("a sparse file is refused under its real name, and one elsewhere hides no later file", async () => {
  const record = "28 GNU.sparse.name=models/a\n10 size=0\n";
  const pax = tarOf({ header: record }).subarray(0, 1024);
  new Header({ path: "header", type: "ExtendedHeader", size: record.length }).encode(pax);
  await assert.rejects(index(Buffer.concat([pax, tarOf({ "GNUSparseFile.0/a": "" })])), /models\/a.*regular file/);
  // A header whose map continues in one block, then a block of data.
  const gnu = Buffer.alloc(3 * 512);
  new Header({ path: "var/log/lastlog", type: "SparseFile", size: 512 }).encode(gnu);
  gnu.fill(1, 482, 483).fill(" ", 148, 156);
  gnu.write(
    `${gnu
      .reduce((sum, byte) => sum + byte)
      .toString(8)
      .padStart(6, "0")}\0`,
    148,
  );
  assert.partialDeepStrictEqual(await index(Buffer.concat([gnu, tarOf({ "models/a": "" })])), [{ path: "models/a" }]);
});

test("a name or a link that leaves the image refuses it", async () => {
  const cases: readonly (readonly [TarMembers, RegExp])[] = [
    [{ "models/../x": "" }, /leaves the archive/],
    [{ x: "", "models/a": link("../../x") }, /link "a" leads to no file/],
    [{ x: "", "models/a": { type: "Link", linkpath: "../x" } }, /link "a" leads to no file/],
    [{ "models/a": link("/") }, /loop of links/],
    [{ "models/a": link("a") }, /leads to no file/],
    [{ "models/a": link(".") }, /loop of links/],
    [{ "models/a": link("/opt"), "models/a/b": "" }, /not a directory/],
    [Object.fromEntries(Array.from({ length: 17 }, (_, i) => [`models/${i}`, link(`/${i}/a`)])), /16 directories/],
    [{ "models/a": { type: "SparseFile" } }, /regular file/],
  ];
  for (const [members, message] of cases) await assert.rejects(unpacked([members]), { code: "unsupported", message });
});

test("a header is enough to refuse a size, and entries are counted", async () => {
  const large = tarOf({ "models/a": { type: "File", size: 100 * GiB } });
  assert.partialDeepStrictEqual(await index(large, "models", 101 * GiB), [{ sizeBytes: 100 * GiB }]);
  await assert.rejects(index(large, "models", GiB), /ends after 1.* GiB/);
  const header = tarOf({ "models/a": "" }).subarray(0, 512);
  const endless = { bytesMax: archiveLimits.unpackedBytesMax, read: async () => header };
  await assert.rejects(indexTar(endless, { directory: "models" }), /more than 20000 entries/);
});

test(`random layers show nothing from outside the model without a link, and a limited index loses nothing (seed ${seed})`, async () => {
  const random = new Random(seed);
  const names = (parts: readonly string[]): string =>
    Array.from({ length: random.between(1, 2) }, () => random.pick(parts)).join("/");
  const member = (): [string, TarMember] => {
    const path =
      random.pick(["models/", "models/", ""]) + names(["a", "b", "c", ".wh.a", ".wh..wh..opq", ".wh.models"]);
    return [path, random.chance(0.15) ? link(names(["a", "b", "..", "/models"])) : path];
  };
  let fileCount = 0;
  for (let round = 0; round < 500; round++) {
    const layers = [1, 2, 3].map(() => Object.fromEntries([member(), member()]));
    const files = await unpacked(layers).catch(ifRefused);
    if (files === undefined) continue;
    assert.deepEqual((await unpacked(layers, false).catch(ifRefused)) ?? files, files);
    const hasLink = layers.flatMap(Object.values).some((each) => typeof each !== "string");
    for (const [path, content] of Object.entries(files)) {
      assert.equal(posix.resolve("/m", path), `/m/${path}`);
      assert.ok((hasLink || content.startsWith("models/")) && !path.includes(".wh."), path);
      fileCount++;
    }
  }
  assert.ok(fileCount > 0);
});

test(`a damaged archive is refused, or has its files inside it (seed ${seed})`, async () => {
  const random = new Random(seed);
  const sound = tarOf({ [`models/${"n".repeat(200)}`]: "content", "models/b": link("a") });
  for (let round = 0; round < 1000; round++) {
    const tar = Buffer.from(sound.subarray(0, random.between(1, sound.length)));
    tar[random.between(0, tar.length - 1)] = random.between(0, 255);
    for (const entry of (await index(tar).catch(ifRefused)) ?? [])
      assert.ok(entry.kind !== "file" || entry.offset + entry.sizeBytes <= tar.length);
  }
});
