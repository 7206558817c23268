import assert from "node:assert/strict";
import { test } from "node:test";
import { type ArtifactManifest, linkStaysInside, parseManifest } from "./manifest.ts";

const file = { kind: "file", path: "a", mode: 0o644, sizeBytes: 1, modifiedMs: 0, sha256: "0".repeat(64) };

function parsed(entries: readonly unknown[], changes: object = {}): ArtifactManifest {
  const manifest = {
    format: 1,
    model: "/models/a",
    commit: "c",
    key: "vllm,h100,tp1",
    id: crypto.randomUUID(),
    sizeBytes: 1,
    savedMs: 1,
    savedBy: "h1",
    facts: {},
    trees: [{ savedFrom: "/cache", entries }],
    ...changes,
  };
  return parseManifest(Buffer.from(JSON.stringify(manifest)), "the set");
}

test("a manifest that could write, link or run outside of its directory is refused", () => {
  const directory = { kind: "directory", path: "d", mode: 0o755 };
  assert.equal(parsed([directory, { ...file, path: "d/a" }]).trees[0]?.entries.length, 2);
  const refused: readonly (readonly [object, RegExp])[] = [
    [{ ...file, path: "../a" }, /leads out/],
    [{ ...file, path: "/etc/passwd" }, /leads out/],
    [{ ...file, path: "d/./a" }, /leads out/],
    [{ ...file, path: "a\0b" }, /leads out/],
    [{ ...file, path: "missing/a" }, /lies in no directory/],
    [{ ...file, path: "l/a" }, /lies in no directory/],
    [{ ...file, path: "d" }, /is there twice/],
    [{ ...file, mode: 0o4755 }, /rights of its owner/],
    [{ ...file, kind: "device" }, /neither a file, a directory nor a link/],
    [{ ...file, sizeBytes: -1 }, /no size/],
    [{ kind: "link", path: "out", target: "/etc" }, /link out of the directory/],
    [{ kind: "link", path: "out", target: "d/../../x" }, /link out of the directory/],
  ];
  for (const [entry, message] of refused) {
    assert.throws(() => parsed([directory, { kind: "link", path: "l", target: "d" }, entry]), {
      code: "denied",
      message,
    });
  }
});

test("a link may have .. only at its start, and never leaves the directory", () => {
  const links: readonly (readonly [string, string, boolean])[] = [
    ["l", "a", true],
    ["d/l", "../a/b", true],
    ["d/e/l", "../..", true],
    ["l", "..", false],
    ["d/l", "../../a", false],
    ["d/l", "x/../../..", false],
    ["l", "", false],
    ["l", "/a", false],
  ];
  for (const [path, target, isInside] of links)
    assert.equal(linkStaysInside(path, target), isInside, `${path} ${target}`);
});

test("an invalid or newer manifest is distinguished from a refused read", () => {
  assert.throws(() => parseManifest(Buffer.from("{"), "the set"), { code: "corrupt" });
  assert.throws(() => parseManifest(Buffer.from("null"), "the set"), { code: "corrupt" });
  assert.throws(() => parsed([file], { format: 2 }), { code: "unsupported", message: /upgrade Headpond/ });
  assert.throws(() => parsed([file], { sizeBytes: 2 }), { code: "corrupt", message: /add up/ });
  assert.throws(() => parsed([file], { id: "../x" }), { code: "corrupt" });
  assert.throws(() => parsed([null]), { code: "denied" });
});
