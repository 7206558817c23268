import assert from "node:assert/strict";
import { test } from "node:test";
import { manifestBlockBytes } from "../../io/hash/version-manifest.ts";
import { type ComparedFile, judgeBlock, judgeListed, lackedFiles } from "./manifest-differences.ts";

/** One character per block: `.` as published, `x` other bytes, `0` zeros. */
function file(blocks: string, more: Partial<ComparedFile> = {}): ComparedFile {
  const sizeBytes = blocks.length * manifestBlockBytes;
  return {
    name: "model.onnx",
    sizeBytes,
    publishedBytes: sizeBytes,
    isNeeded: true,
    hasSameDigest: undefined,
    block: async (at) => (blocks[at] === "." ? "same" : blocks[at] === "0" ? "zeros" : "other"),
    withOriginal: async () => undefined,
    defect: async () => undefined,
    ...more,
  };
}

function beside(bytes: string, original: string): Partial<ComparedFile> {
  const both = { bytes: Buffer.from(bytes), original: Buffer.from(original) };
  return { sizeBytes: bytes.length, publishedBytes: original.length, withOriginal: async () => both };
}

test("whichever wrong block a worker meets first, the verdict is the same", async () => {
  const verdicts = {
    xxxx: "changed",
    "..xx": "changed",
    "x......x": "changed",
    "..x.": "damaged",
    ".00x.": "damaged",
    x0xx: "changed",
  };
  for (const [blocks, kind] of Object.entries(verdicts)) {
    for (let at = 0; at < blocks.length; at++)
      assert.equal(
        (await judgeBlock(file(blocks), at, [])).kind,
        blocks[at] === "." ? "same" : kind,
        `${blocks} ${at}`,
      );
  }
});

test("weights of one block are judged with the other weights, and other files are not", async () => {
  const kindOf = async (one: ComparedFile, ...others: string[]) =>
    (
      await judgeBlock(
        one,
        0,
        others.map((each) => file(each)),
      )
    ).kind;
  assert.equal(await kindOf(file("x")), "changed");
  assert.equal(await kindOf(file("x", beside("Published", "published"))), "damaged");
  assert.equal(await kindOf(file("x"), "x"), "changed");
  assert.equal(await kindOf(file("x"), "."), "damaged");
  assert.equal(await kindOf(file("x", beside("retrained", "published")), "."), "changed");
  assert.equal(await kindOf(file("x", { name: "config.json" }), "."), "changed");
  assert.equal(await kindOf(file("x", { name: "config.json", defect: async () => "is not JSON" })), "damaged");
});

test("an object that its store says is unchanged is damaged, however much of it differs", async () => {
  assert.equal((await judgeBlock(file("xx", { hasSameDigest: true }), 0, [])).kind, "damaged");
});

test("shorter weights are truncated if what is left matches", async () => {
  for (const [bytes, kind] of Object.entries({ pub: "damaged", new: "changed" }))
    assert.equal((await judgeListed(file("x", { name: "tokenizer.model", ...beside(bytes, "published") }))).kind, kind);
  const shorter = { publishedBytes: 5 * manifestBlockBytes };
  assert.equal((await judgeListed(file("..", shorter))).kind, "damaged");
  assert.equal((await judgeListed(file("xx", shorter))).kind, "changed");
  assert.equal((await judgeListed(file("..", { ...shorter, isNeeded: false }))).kind, "changed");
});

test("a model lacks its configuration and shards, but not its training state or a second format", () => {
  const shards = ["model-00001-of-00002.safetensors", "model-00002-of-00002.safetensors"];
  const spare = [
    "README.md",
    "optimizer.pt",
    "pytorch_model.bin",
    "optimizer_0/__0_0.distcp",
    "original/tokenizer.model",
    "train.py",
    "checkpoint-5/model.safetensors",
  ];
  const names = [...shards, "config.json", ...spare];
  const lacked = (gone: readonly string[]) =>
    lackedFiles(new Map(names.map((name) => [name, 1])), new Set(names.filter((name) => !gone.includes(name))));
  assert.deepEqual([lacked(spare), lacked(shards)], [[], []]);
  for (const gone of [["config.json"], shards.slice(1)]) assert.deepEqual(lacked(gone), gone);
  assert.deepEqual(lacked([...shards, ...spare]), shards);
});
