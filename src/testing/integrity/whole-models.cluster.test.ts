/** Every surface asks the same check, so each gives a model without a policy the same verdict. */

import assert from "node:assert/strict";
import fs from "node:fs";
import { dirname, join } from "node:path";
import { type TestContext, test } from "node:test";
import type { WorkerId } from "../../base/ids.ts";
import { frozenMarker } from "../../base/models/model-files.ts";
import { wholeAttribute } from "../../base/models/published-files.ts";
import type { FileSelection } from "../../base/models/selection-schema.ts";
import type { Path } from "../../base/path.ts";
import { connect } from "../../client/connect.ts";
import { modelCatalogue } from "../../client/models/catalogue.ts";
import { VersionedTree } from "../../gateway/fuse/versioned-tree.ts";
import { NodeLinks } from "../../io/disk/links.ts";
import { NodeDisk } from "../../io/disk/node-disk.ts";
import { silentLogger } from "../../io/logger.ts";
import { NodeClock } from "../../io/node-clock.ts";
import { ModelAccess } from "../../kubernetes/csi/model-access.ts";
import { LocalUnderStore } from "../../under-store/local/local.ts";
import { mountParts } from "../fixtures/lazy-mount.ts";
import { temporaryDirectory } from "../fixtures/temporary-directory.ts";
import { startMemoryGateways } from "../memory/gateways.ts";
import { model, one, tensor, two } from "./version-table.ts";

/** `link` is one in the store, and `madeLink` one that is made through Headpond. Undefined deletes the file. */
type Files = Record<string, string | Buffer | { link: string } | { madeLink: string } | undefined>;
type Row = { readonly files: Files; readonly selection?: FileSelection; readonly refusal?: RegExp };

const worker = "w1" as WorkerId;
const root = "/models" as Path;
const single = { "model.safetensors": tensor(1), "config.json": "{}" };
const template = "chat_template.jinja";
const outside = { link: "../../../outside" };
const linkRefusal = /chat_template.jinja is a symbolic link/;
const quantized = { "m-Q4_K_M.gguf": "whole", "m-Q8_0-00001-of-00002.gguf": "half" };
const unnumbered = { "model.safetensors.index.json": '{"weight_map":{"a":"a.safetensors","b":"b.safetensors"}}' };
const pipeline = {
  "model_index.json": JSON.stringify({ unet: ["diffusers", "UNet"], safety_checker: ["diffusers", "Checker"] }),
  "unet/config.json": "{}",
  "unet/diffusion_pytorch_model.safetensors": tensor(1),
};

const table: Record<string, Row> = {
  "all shards": { files: model },
  "a missing shard": { files: { ...model, [two]: undefined }, refusal: /1 of the 2 files/ },
  "a missing shard that is not selected": { files: { ...model, [two]: undefined }, selection: { exclude: [two] } },
  "a missing shard that only the index names": {
    files: { ...unnumbered, "a.safetensors": tensor(1) },
    refusal: /b.safetensors, which model.safetensors.index.json names/,
  },
  "a truncated shard": { files: { ...model, [two]: tensor(2).subarray(0, -1) }, refusal: /00002.* is truncated/ },
  "truncated weights": { files: { "model.safetensors": tensor(1).subarray(0, -1) }, refusal: /is truncated/ },
  "a leftover file": { files: { ...model, ...single }, refusal: /would load model.safetensors instead/ },
  "a leftover file that is excluded": { files: { ...model, ...single }, selection: { exclude: ["model.safetensors"] } },
  "half of a format that no engine would choose": { files: { ...model, "pytorch_model-00001-of-00002.bin": "x" } },
  "half of a checkpoint beside it": { files: { ...single, [`checkpoint-5/${one}`]: tensor(1) } },
  "half of another quantization": { files: quantized, selection: { weights: "gguf:Q4_K_M" } },
  "half of the selected quantization": { files: quantized, selection: { weights: "gguf:Q8_0" }, refusal: /1 of the 2/ },
  "a pipeline without a component": { files: pipeline, refusal: /safety_checker\/, which model_index.json names/ },
  "a missing component that is excluded": { files: pipeline, selection: { exclude: ["safety_checker/"] } },
  "an empty configuration of Triton": { files: { "config.pbtxt": "", "1/model.onnx": "graph" } },
  "an adapter alone": { files: { "adapter_model.safetensors": tensor(1) } },
  "an unknown format": { files: { "model.safetensors": Buffer.alloc(100), "voice.bin": "x" } },
  "a link within the mount": { files: { ...single, [template]: { link: "config.json" } } },
  "a link out of the mount": { files: { ...single, [template]: outside }, refusal: linkRefusal },
  "a broken link": { files: { ...single, [template]: { link: "gone" } }, refusal: linkRefusal },
  "a link made through Headpond": { files: { ...single, [template]: { madeLink: "a" } }, refusal: linkRefusal },
  "the empty file that an unmount leaves of it": { files: { ...single, [template]: "" }, refusal: /jinja is empty/ },
  "a link that is excluded": { files: { ...single, [template]: outside }, selection: { exclude: [template] } },
  "links that no engine needs": {
    files: { ...single, "README.md": outside, "wandb/run.json": outside, best: outside },
  },
};

async function start(t: TestContext) {
  const top = temporaryDirectory("whole-models");
  for (const name of ["models", "cache"]) fs.mkdirSync(join(top, name));
  fs.writeFileSync(join(top, "outside"), "outside");
  const gateways = await startMemoryGateways({
    ...{ mounts: [], disk: new NodeDisk() },
    workers: [{ disk: new NodeDisk(), links: new NodeLinks(), showsModels: true, directories: [join(top, "cache")] }],
  });
  t.after(gateways.close);
  const { cluster, client } = gateways;
  cluster.workers[0]?.worker.showModels(modelCatalogue(client, worker));
  await client.mount(root, `file://${top}/models`);
  const clock = new NodeClock();
  const driver = new ModelAccess({
    ...{ node: client, connectAs: () => connect({ masters: cluster.masters }), worker: async () => worker },
    ...{ hubRoot: root, clock, logger: silentLogger },
  });
  const tree = () =>
    new VersionedTree({
      ...{ ...mountParts(client, clock, new Map()), root, hubRoot: root, cacheMs: 1 },
      ...{ isInUse: () => false, exported: async () => undefined },
    });
  /** `second` is the time of the write, long ago. */
  const write = async (directory: string, files: Files, second = 0): Promise<void> => {
    for (const [name, content] of Object.entries(files)) {
      const path = join(top, root, directory, name);
      fs.mkdirSync(dirname(path), { recursive: true });
      fs.rmSync(path, { force: true });
      if (typeof content === "string" || Buffer.isBuffer(content)) {
        fs.writeFileSync(path, content);
        fs.utimesSync(path, second, second);
      } else if (content !== undefined && "link" in content) fs.symlinkSync(content.link, path);
      else if (content !== undefined) await client.symlink(content.madeLink, `${root}/${directory}/${name}`);
    }
  };
  const sync = () => Array.fromAsync(client.sync(root, { recursive: true }));
  const acquire = async (name: string, selection?: FileSelection): Promise<string> => {
    await using acquired = await client.acquireModel(name, { worker, holder: "engine", selection });
    return acquired.commit;
  };
  /** Each returns the commit that it gives. */
  const starts: Record<string, (name: string, selection?: FileSelection) => Promise<string | undefined>> = {
    "a start by name": acquire,
    "a start by path": (name, selection) => acquire(`${root}/${name.replace("@", "/")}`, selection),
    "a volume": async (name, selection) => {
      const spec = { model: name, layout: "flat", waits: true, ...(selection && { selection }) } as const;
      return (await driver.admit(spec, {}, t.signal)).cached?.version;
    },
  };
  const withoutSelection: typeof starts = {
    "the Hub mirror": async (name) => {
      const [repository, revision = "main"] = name.split("@");
      const text = await (await fetch(`${gateways.hub}/api/models/${repository}/revision/${revision}`)).text();
      return /"sha":"(\w+)"/.exec(text)?.[1] ?? assert.fail(text);
    },
    "a FUSE mount": async (name) => (await tree().readLink(`/${name.replace("@", "/")}` as Path, t.signal)).slice(-40),
  };
  return { cluster, client, write, sync, acquire, starts, withoutSelection, cache: join(top, "cache") };
}

test("every surface refuses a model that is not whole, and no other", async (t) => {
  const { client, write, sync, starts, withoutSelection } = await start(t);
  for (const [at, [situation, { files, selection, refusal }]] of Object.entries(table).entries()) {
    await t.test(situation, async () => {
      const name = `acme/chat${at}`;
      await write(name, files);
      const others = {
        "an alias": () => client.aliases.set(`${root}/${name}@prod`, `${root}/${name}`),
      };
      const surfaces = {
        // First, so that it meets a directory that was never listed.
        "a load": async () => (await client.load(`${root}/${name}`, { selection })).done().finally(sync),
        ...starts,
        ...(selection === undefined && withoutSelection),
        ...(selection === undefined && refusal !== undefined && others),
      };
      for (const [surface, ask] of Object.entries<(typeof starts)[string] | (() => Promise<unknown>)>(surfaces)) {
        if (refusal === undefined) assert.ok(await ask(name, selection), surface);
        else await assert.rejects(ask(name, selection), refusal, surface);
      }
    });
  }
});

test("every surface refuses a model that a load of the whole store has cached", async (t) => {
  const { client, write, starts, withoutSelection } = await start(t);
  const commit = "a".repeat(40);
  await write("acme/chat", { ...model, [two]: undefined });
  await write(`models--team--cache/snapshots/${commit}`, { ...model, [two]: undefined });
  await write("models--team--cache", { "refs/main": commit });
  await (await client.load(root)).done();
  const { "a start by path": _, ...surfaces } = { ...starts, ...withoutSelection };
  for (const name of ["acme/chat", "team/cache"]) {
    for (const [surface, ask] of Object.entries(surfaces))
      await assert.rejects(ask(name), /1 of the 2 files/, `${name} by ${surface}`);
  }
});

test("only a whole model gets a name among the worker's files", async (t) => {
  const { cluster, client, write, cache } = await start(t);
  // Workers export models in the order of their paths.
  await write("acme/half", { ...model, [two]: undefined });
  await write("acme/whole", model);
  await (await client.load(root)).done();
  await cluster.until("the whole one is there", async () => fs.existsSync(`${cache}/files/acme/whole`));
  assert.deepEqual(fs.readdirSync(`${cache}/files/.versions/acme`), ["whole"]);
});

/** Each step is a change in the store, its time in seconds, and whether the directory is then whole. */
const copies: Record<string, readonly (readonly [Files, number, boolean])[]> = {
  "shards are replaced one by one": [
    [model, 0, true],
    [{ [one]: tensor(3) }, 100, false],
    [{ [two]: tensor(4).subarray(0, -1) }, 101, false],
    [{ [two]: tensor(4) }, 102, true],
    [{ [one]: tensor(5) }, 200, false],
  ],
  "shards are deleted first": [
    [model, 0, true],
    [{ [one]: tensor(3), [two]: undefined }, 100, false],
    [{ [two]: tensor(4) }, 101, true],
  ],
  "a single file grows in place": [
    [single, 0, true],
    [{ "model.safetensors": tensor(2).subarray(0, -1) }, 100, false],
    [{ "model.safetensors": tensor(2) }, 101, true],
  ],
  "layers are frozen": [
    [model, 0, true],
    [{ [two]: tensor(3) }, 100, false],
    [{ [frozenMarker]: "1" }, 101, true],
    [{ [frozenMarker]: undefined }, 102, true],
  ],
};

for (const name of ["acme/chat", "acme/chat@v1"]) {
  test(`while ${name} is overwritten, every start gets its last whole commit`, async (t) => {
    const { cluster, client, write, sync, acquire, starts, withoutSelection } = await start(t);
    for (const [at, [situation, steps]] of Object.entries(copies).entries()) {
      await t.test(situation, async () => {
        const own = name.replace("chat", `chat${at}`);
        const directory = own.replace("@", "/");
        const recorded = async () => (await client.stat(`${root}/${directory}`)).attributes[wholeAttribute];
        let whole: string | undefined;
        for (const [files, second, isWhole] of steps) {
          await write(directory, files, second);
          if (isWhole) {
            await sync();
            const before = whole;
            whole = await acquire(own);
            assert.notEqual(whole, before);
            if (!(frozenMarker in files) || files[frozenMarker] !== undefined)
              await cluster.until("it is recorded", async () => (await recorded()) === whole);
          }
          for (const [surface, ask] of Object.entries({ ...starts, ...withoutSelection }))
            assert.equal(await ask(own), whole, `${surface} after ${second} s`);
        }
      });
    }
  });
}

test("a start during a copy is refused if the last whole commit is not cached", async (t) => {
  const { cluster, client, write, acquire } = await start(t);
  await write("acme/chat", model);
  await client.resolveModel("acme/chat");
  await cluster.until(
    "it is recorded",
    async () => wholeAttribute in (await client.stat("/models/acme/chat")).attributes,
  );
  await write("acme/chat", { [one]: tensor(3) }, 100);
  await assert.rejects(acquire("acme/chat"), /do not belong together/);
});

test("the record of a whole commit does not keep the directory of a deleted model", async (t) => {
  const { cluster, client, write } = await start(t);
  const path = "/models/acme/chat";
  await write("acme/chat", model);
  await client.resolveModel("acme/chat");
  await cluster.until("it is recorded", async () => wholeAttribute in (await client.stat(path)).attributes);
  for (const name of Object.keys(model)) await client.remove(`${path}/${name}`);
  // As the S3 gateway does after the last object.
  await client.remove(path, { expect: "directory", ifImplicit: true });
  await assert.rejects(client.stat(path), { code: "not-found" });
});

test("mixed shards are found although every start leaves out files that no engine needs", async (t) => {
  const { cluster, client, write, acquire } = await start(t);
  const [path, selection] = ["/models/acme/chat", { exclude: ["*.md", "original/"] }];
  await write("acme/chat", { ...model, "README.md": "text", "original/tokenizer.model": "words" });
  const whole = await acquire(path, selection);
  await cluster.until("it is recorded", async () => wholeAttribute in (await client.stat(path)).attributes);
  await write("acme/chat", { [one]: tensor(3) }, 100);
  assert.equal(await acquire(path, selection), whole);
});

test("a directory that is first seen during a copy starts when that copy has finished", async (t) => {
  const { cluster, client, write, acquire } = await start(t);
  await write("acme/chat", model);
  await write("acme/chat", { [one]: tensor(3) }, 100);
  const mixed = await acquire("acme/chat");
  await cluster.until(
    "it is recorded",
    async () => wholeAttribute in (await client.stat("/models/acme/chat")).attributes,
  );
  await write("acme/chat", { [two]: tensor(4) }, 101);
  assert.notEqual(await acquire("acme/chat"), mixed);
});

test("a warm start reads no file of the store, and looks for no links", async (t) => {
  const { cluster, client, write, acquire } = await start(t);
  await write("acme/chat", model);
  await acquire("acme/chat");
  await cluster.until(
    "it is recorded",
    async () => wholeAttribute in (await client.stat("/models/acme/chat")).attributes,
  );
  await acquire("acme/chat");
  const calls = (["read", "linksOfModel"] as const).map((method) => t.mock.method(LocalUnderStore.prototype, method));
  await acquire("acme/chat");
  assert.deepEqual(
    calls.map(({ mock }) => mock.callCount()),
    [0, 0],
  );
});
