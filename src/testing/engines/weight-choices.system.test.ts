/** Compares the selection `auto` with what real engines take when they have all of a repository's files. */

import assert from "node:assert/strict";
import { execFile, spawn } from "node:child_process";
import { cp, mkdtempDisposable } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { createInterface } from "node:readline";
import { test } from "node:test";
import { promisify } from "node:util";
import { selectFiles } from "../../base/models/selection.ts";
import { filesBelow } from "../../io/disk/local-tree.ts";
import { startFakeHub } from "../hub/fake-hub.ts";
import { installForRelease } from "../release-check.ts";
import { installLlamaCpp, installPythonEngines, pythonSettings } from "./install.ts";

const python = await installPythonEngines();
const llama = await installForRelease(installLlamaCpp);

const shards = "model.safetensors.index.json=model-00001-of-00002.safetensors,model-00002-of-00002.safetensors";
const pickles = "pytorch_model.bin.index.json=pytorch_model-00001-of-00002.bin,pytorch_model-00002-of-00002.bin";
const layouts = {
  both: ["model.safetensors", "pytorch_model.bin"],
  sharded: [shards, pickles],
  unequal: [shards, "pytorch_model.bin"],
  pickles: [pickles, "original/consolidated.00.pth"],
  variant: ["model.safetensors", "model.fp16.safetensors"],
  "pickle-and-variant": ["pytorch_model.bin", "model.fp16.safetensors"],
  mistral: [shards, "consolidated.safetensors"],
  renamed: ["model.safetensors.index.json=layers-0.safetensors,outside.safetensors", pickles],
  nested: ["model.safetensors.index.json=tensors/a.safetensors,tensors/b.safetensors"],
  trained: ["model.safetensors", "checkpoint-10/model.safetensors", "optimizer.pt"],
};

test("transformers loads the same weights from `auto` as from all files", {
  skip: "missing" in python && python.missing,
  timeout: 300_000,
}, async (t) => {
  assert.ok("bin" in python);
  await using root = await mkdtempDisposable(join(tmpdir(), "headpond-choices-"));
  const args = [join(import.meta.dirname, "weight_choices.py"), root.path, JSON.stringify(layouts)];
  const env = { ...pythonSettings, HF_HUB_OFFLINE: "1", HF_HUB_DISABLE_PROGRESS_BARS: "1", HOME: root.path };
  const engine = spawn(`${python.bin}/python`, args, { env, stdio: ["pipe", "pipe", "inherit"] });
  t.after(() => engine.kill());
  const lines = createInterface(engine.stdout)[Symbol.asyncIterator]();
  const loadedFrom = async (directory: string): Promise<string> => {
    engine.stdin.write(`${directory}\n`);
    return String((await lines.next()).value);
  };
  assert.equal((await lines.next()).value, "saved");
  for (const [name, [preferred, ...others]] of Object.entries(layouts)) {
    const [all, chosen] = [join(root.path, name), join(root.path, `${name}-auto`)];
    const selected = selectFiles([...(await filesBelow(all)).keys()], { weights: "auto" });
    for (const file of selected) await cp(join(all, file), join(chosen, file));
    assert.deepEqual([await loadedFrom(all), await loadedFrom(chosen)], [preferred, preferred], name);
    // A program can ask for a variant by name.
    const unread = others.filter((each) => !each.includes("fp16")).flatMap((each) => each.split(/[=,]/));
    assert.deepEqual(
      selected.filter((file) => unread.includes(file)),
      [],
      name,
    );
  }
});

const listings = [
  ["m-F16.gguf", "m-Q4_K_M.gguf", "m-Q8_0.gguf"],
  ["m-BF16.gguf", "m-Q8_0.gguf", "m.imatrix.gguf"],
  ["m-IQ2_XS.gguf", "m-Q6_K.gguf"],
  ["m-q4_k_m.gguf", "m-f16.gguf"],
  ["BF16/m-BF16.gguf", "Q4_K_M/m-Q4_K_M-00001-of-00002.gguf", "Q4_K_M/m-Q4_K_M-00002-of-00002.gguf"],
  ["m-Q8_0.gguf", "m-F16.gguf", "mmproj-F16.gguf", "mmproj-Q8_0.gguf"],
  ["mmproj-Q4_K_M.gguf", "z-Q5_K_M.gguf"],
];

test("llama.cpp downloads the files that `auto` selects", {
  skip: "missing" in llama && llama.missing,
  timeout: 300_000,
}, async (t) => {
  assert.ok("bin" in llama);
  const hub = await startFakeHub();
  t.after(() => hub.close());
  hub.xet = false;
  for (const [number, listing] of listings.entries()) {
    await using home = await mkdtempDisposable(join(tmpdir(), "headpond-choices-"));
    hub.addCommit(`acme/m${number}`, Object.fromEntries(listing.map((file) => [file, file])));
    const env = { HOME: home.path, HF_ENDPOINT: `${hub.endpoint}/`, HF_HUB_CACHE: home.path };
    const args = ["-hf", `acme/m${number}`, "--host", "127.0.0.1", "--port", "0"];
    // The files are no models, so it ends after its downloads.
    await assert.rejects(promisify(execFile)(`${llama.bin}/llama-server`, args, { env }));
    const files = [...(await filesBelow(home.path)).keys()];
    const downloaded = files.flatMap((path) => /\/snapshots\/\w+\/(.*)/.exec(path)?.[1] ?? []);
    assert.deepEqual(selectFiles(listing, { weights: "auto" }).toSorted(), downloaded.sort());
  }
});
