import assert from "node:assert/strict";
import { test } from "node:test";
import { belongsToModel } from "./model-files.ts";

test("a model's files include the Git files that the Hub shows", () => {
  for (const path of [
    "model.safetensors",
    "/models/acme/tiny/onnx/model.onnx",
    ".gitattributes",
    ".gitignore",
    ".github/workflows/ci.yml",
    "poetry.lock",
    "package-lock.json",
    "requirements.txt.lock",
    "blobs/readme.txt",
    ".cache/notes.txt",
    ".dvc/config",
    "git/config",
    "model.safetensors.index.json",
    "weights.part1",
    ".model.safetensors",
  ]) {
    assert.ok(belongsToModel(path), path);
  }
});

test("files left by clients, version control and unfinished copies are not part of a model", () => {
  const digest = "72b987fd805cfa2b58c4c8c952b274a11bfd5a00";
  for (const path of [
    ".git",
    ".git/config",
    "/models/acme/tiny/.git/lfs/objects/ab/cd/abcd",
    "sub/module/.git/HEAD",
    ".cache/huggingface",
    ".cache/huggingface/download/model.safetensors.metadata",
    "sub/.cache/huggingface/.gitignore",
    ".huggingface/download/x.lock",
    `models--acme--tiny/blobs/${digest}`,
    `blobs/${digest}${digest.slice(0, 24)}`,
    `blobs/${digest}.incomplete`,
    ".locks/models--acme--tiny/x.lock",
    ".no_exist/abc/tokenizer.model",
    "model.safetensors.lock",
    "config.json.lock",
    "model.gguf.downloadInProgress",
    "model.safetensors.aria2",
    "model.safetensors.part",
    "model.safetensors.a1b2c3.partial",
    ".model.safetensors.Xy12Zz",
    ".dvc/cache/files/md5/ab/cd",
  ]) {
    assert.ok(!belongsToModel(path), path);
  }
});
