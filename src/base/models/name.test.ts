import assert from "node:assert/strict";
import { test } from "node:test";
import * as fc from "fast-check";
import { testSeed } from "../../testing/seed.ts";
import { isHeadpondError } from "../errors.ts";
import {
  directoryOfRepository,
  linkOfRef,
  refOfLink,
  repositoryOfDirectory,
  snapshotOf,
  snapshotPath,
  versionOfPath,
  versionPath,
} from "./hub-layout.ts";
import { formatModelName, parseModelName } from "./name.ts";

const commit = "ab".repeat(20);
const runs = { seed: testSeed(44), numRuns: 500 };
const part = fc.stringMatching(/^[A-Za-z0-9]([._-]?[A-Za-z0-9]){0,5}$/);
const name = fc.tuple(part, part).map((parts) => parts.join("/"));

test("common spellings mean the same name", () => {
  const meant = parseModelName(`hf://acme/chat@${commit}`);
  for (const text of [` HF://acme/chat@${commit}\n`, `hf://acme/chat@${commit.toUpperCase()}/`]) {
    assert.deepEqual(parseModelName(text), meant, text);
  }
  assert.deepEqual(parseModelName("acme/chat@HEAD"), parseModelName("acme/chat@main"));
  for (const text of ["acme/chat/", "acme//chat", "acme/chat//"]) {
    assert.deepEqual(parseModelName(text), parseModelName("acme/chat"), text);
  }
});

test("a name that cannot be a repository is a path, except after hf://", () => {
  for (const path of ["acme", "acme/chat/v12", "acme/my model", "datasets/acme/data"]) {
    assert.deepEqual(parseModelName(path), { kind: "path", path });
  }
  for (const text of ["", "hf://", "hf://acme", "hf://acme/chat/v12", "s3://bucket/chat"]) {
    assert.throws(() => parseModelName(text), { code: "invalid" }, text);
  }
});

test("any text is refused as invalid, or is printed as a name with the same meaning", async () => {
  const piece = fc.constantFrom("hf://", "acme", "chat", "/", "@", ":", "Q4_K_M", "%2F", "refs/pr/1", " ", ".", commit);
  const text = fc.oneof(
    fc.array(piece, { maxLength: 7 }).map((pieces) => pieces.join("")),
    fc.tuple(name, fc.array(piece, { maxLength: 4 })).map(([start, pieces]) => start + pieces.join("")),
  );
  const survives = (written: string): void => {
    let parsed: ReturnType<typeof parseModelName>;
    try {
      parsed = parseModelName(written);
    } catch (error) {
      if (isHeadpondError(error, "invalid")) return;
      throw error;
    }
    assert.deepEqual(parseModelName(formatModelName(parsed)), parsed);
  };
  await fc.assert(fc.property(text, survives), runs);
});

test("every path in the layouts parses back to its components", async () => {
  const isReadBack = (model: string, ref: string, subset: string | undefined): void => {
    const repository = { kind: "model", name: model } as const;
    const directory = directoryOfRepository(repository);
    assert.deepEqual(repositoryOfDirectory(directory), repository);
    const snapshot = snapshotPath(`/hub/${directory}`, commit);
    assert.deepEqual(snapshotOf(`${snapshot}/a/b`), { path: snapshot, repository: `/hub/${directory}`, commit });
    const version = { name: model, commit, ...(subset === undefined ? {} : { subset }) };
    assert.deepEqual(versionOfPath(`../${versionPath(version)}`), version);
    assert.deepEqual(refOfLink(linkOfRef(model, ref)), { name: model, ref });
  };
  await fc.assert(fc.property(name, fc.oneof(part, name), fc.constantFrom(undefined, "0a1b"), isReadBack), runs);
});
