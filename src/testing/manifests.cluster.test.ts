/** A published version in clusters that did not publish it: complete in any order, and verified as it arrives. */

import assert from "node:assert/strict";
import { type TestContext, test } from "node:test";
import { HeadpondError } from "../base/errors.ts";
import { type WorkerId } from "../base/ids.ts";
import { manifestName, uploadMarker } from "../base/models/model-files.ts";
import { MiB } from "../base/units.ts";
import { modelCatalogue } from "../client/models/catalogue.ts";
import { BlockChecksums } from "../io/hash/block-checksums.ts";
import { encodeManifest, manifestBlockBytes } from "../io/hash/version-manifest.ts";
import { Metrics } from "../io/metrics.ts";
import { Manifests } from "../master/models/manifests.ts";
import { RpcMaster } from "../worker/masters/rpc-master.ts";
import {
  clusterWithClient,
  localModel,
  manifestOf,
  modelFiles,
  versionKey,
  versionPath,
  weights,
} from "./fixtures/published.ts";
import type { MemoryClusterOptions, MemoryWorkerOptions } from "./memory/cluster.ts";
import { MemoryDisk } from "./memory/memory-disk.ts";

const key = `${versionKey}/model.onnx`;
const flip = (atByte = 7) =>
  ({ operation: "read", key, position: 4 * MiB, times: 1, fault: { kind: "flip", atByte } }) as const;
const down = { kind: "error", error: new HeadpondError("under-store", "the store is down") } as const;

test("manifests", async (suite) => {
  const publisher = await clusterWithClient(suite);
  await publisher.client.publish(localModel(suite).directory, "acme/chat");
  const objects = { ...modelFiles, [manifestName]: publisher.stored(manifestName), [uploadMarker]: "" };

  /** Deletes are not replicated, and every object has another etag. */
  async function replica(context: TestContext, worker: MemoryWorkerOptions = {}, options: MemoryClusterOptions = {}) {
    const metrics = new Metrics();
    const made = await clusterWithClient(context, { workers: [{ metrics, ...worker }], ...options });
    const put = (name: string, content: string | Uint8Array) => made.cluster.put(`${versionPath}/${name}`, content);
    for (const [name, content] of Object.entries(objects)) put(name, content);
    return { ...made, put, count: (series: string) => countOf(metrics, series) };
  }

  for (const [last, content] of Object.entries(objects).filter(
    ([name]) => name !== uploadMarker && name !== "model.onnx",
  )) {
    await suite.test(
      `a replica gives the version to no engine, alias or policy until ${last} has arrived`,
      async (context) => {
        const { cluster, client, store, put, load, admit } = await replica(
          context,
          {},
          { limits: { publishing: { quietMs: 10, retryMs: 10 } } },
        );
        await store.remove(`${versionKey}/${last}`);
        const cause = last === manifestName ? /upload/ : new RegExp(`lacks 1 of the 3 files.*${last}`);
        await load();
        await assert.rejects(admit(), cause);
        await assert.rejects(client.revision("/models/acme/chat", "v1"), cause);
        await assert.rejects(client.aliases.set("/models/acme/chat@test", versionPath), cause);
        await client.policies.set("chat", { match: ["/models/acme/chat"], to: "all", alias: "prod" });
        await cluster.until("the policy waits", async () =>
          cause.test((await client.policies.versions({ path: versionPath }))[0]?.reason ?? ""),
        );
        put(last, content);
        assert.equal((await admit()).files, 3);
        await cluster.until("prod is set", async () => (await client.aliases.list()).length > 0);
      },
    );
  }

  type Replica = Awaited<ReturnType<typeof replica>>;
  const fileCounts = {
    "a start": async ({ admit }: Replica) => (await admit()).files,
    "a revision": async ({ client }: Replica) => (await client.revision("/models/acme/chat", "v1")).files.length,
  };
  const voiced = { ...modelFiles, "voices.json": "[]" };
  const voicedManifest = manifestOf(
    Object.fromEntries(Object.entries(voiced).map(([name, content]) => [name, Buffer.from(content)])),
  );
  for (const [asker, countFiles] of Object.entries(fileCounts)) {
    // The second is of an unknown kind, so it does not change the version's contents.
    for (const last of ["config.json", "voices.json"] as const) {
      await suite.test(`${asker} gets ${last} also if it arrives last, during the check`, async (context) => {
        const made = await replica(context);
        for (const [name, content] of Object.entries({ ...voiced, ...voicedManifest })) made.put(name, content);
        await made.store.remove(`${versionKey}/${last}`);
        await made.load();
        const compare = context.mock.method(Manifests.prototype, "compareBriefly");
        compare.mock.mockImplementation(async function (this: Manifests, ...args) {
          made.put(last, voiced[last]);
          for await (const _ of made.client.sync(versionPath));
          compare.mock.restore();
          return this.compareBriefly(...args);
        });
        assert.equal(await countFiles(made), 4);
      });
    }
  }

  await suite.test("a revision of a directory is answered while files keep arriving", async (context) => {
    const { cluster, client } = await clusterWithClient(context);
    cluster.put("/models/data/0.csv", "0");
    let count = 0;
    context.mock.method(Manifests.prototype, "compareBriefly", async () => {
      if (++count < 10) cluster.put(`/models/data/${count}.csv`, "1");
      for await (const _ of client.sync("/models/data"));
      return {};
    });
    assert.equal((await client.revision("/models/data")).files.length, 2);
  });

  await suite.test("the manifest is in no commit", async (context) => {
    const { client, store } = await replica(context);
    const before = await client.revision(versionPath);
    await store.remove(`${versionKey}/${manifestName}`);
    assert.deepEqual(await client.revision(versionPath), before);
  });

  await suite.test(
    "a damaged block is fetched again alone, and no file is read back for its SHA-256",
    async (context) => {
      const { cluster, store, load, read, count } = await replica(context);
      cluster.put(`/models/${key}`, weights, { sha256: true });
      store.inject(flip());
      store.inject({ ...flip(0), key: `${versionKey}/tokenizer/vocab.txt`, position: 0 });
      store.inject({ ...flip(120), key: `${versionKey}/${manifestName}`, position: 0 });
      assert.equal((await load()).state, "succeeded");
      assert.ok((await read("model.onnx")).equals(weights));
      assert.equal(String(await read("tokenizer/vocab.txt")), "a b");
      assert.equal(store.originBytes(key), weights.length + 4 * MiB);
      assert.deepEqual([await count('damaged_total{where="origin"}'), await count("digest_read_bytes_total")], [2, 0]);
      assert.equal(await count('digest_checks_total{method="manifest"}'), 3);
    },
  );

  for (const [cache, capacityBytes] of Object.entries({ "with space": 64 * MiB, full: MiB })) {
    await suite.test(`the reader of a part of a cold file gets the right bytes (cache ${cache})`, async (context) => {
      const { store, read } = await replica(context, { capacityBytes });
      for (const atByte of [1, 2, 3, 4]) store.inject(flip(atByte));
      assert.deepEqual(await read("model.onnx", 4 * MiB, 20), weights.subarray(4 * MiB, 4 * MiB + 20));
    });
  }

  /** Its worker caches a wrong block, as one of an earlier release would. */
  async function withWrongCopy(context: TestContext) {
    const made = await replica(context);
    const older = context.mock.method(RpcMaster.prototype, "manifestEntries", async () => ({ answers: [] }));
    made.cluster.put(`/models/${key}`, weights, { sha256: true });
    made.store.inject(flip());
    assert.notDeepEqual(await made.read("model.onnx", 4 * MiB, 20), weights.subarray(4 * MiB, 4 * MiB + 20));
    older.mock.restore();
    return made;
  }

  await suite.test("a peer's wrong block is not taken", async (context) => {
    const { cluster, client } = await withWrongCopy(context);
    const metrics = new Metrics();
    await cluster.addWorker({ metrics });
    assert.equal((await (await client.load(versionPath, { to: "worker=w2" })).done()).state, "succeeded");
    assert.ok((await countOf(metrics, 'damaged_total{where="peer"}')) > 0);
    assert.equal(await countOf(metrics, 'damaged_total{where="file"}'), 0);
  });

  await suite.test("a wrong block from another cluster is not taken", async (context) => {
    const home = await withWrongCopy(context);
    const { client, read, load, count } = await replica(context, {}, { mounts: [], clusterId: "other" });
    await client.mount("/models", `headpond://${home.cluster.masters[0]}/models`);
    assert.deepEqual(await read("model.onnx", 4 * MiB, 20), weights.subarray(4 * MiB, 4 * MiB + 20));
    assert.equal((await load()).state, "succeeded");
    assert.equal(await count("digest_read_bytes_total"), 0);
  });

  const retrained = Buffer.from(weights.map((byte) => byte ^ 1));
  const damaged = [/model.onnx is damaged in the store/, /a published file is damaged/] as const;
  const replaced = [
    /model.onnx was replaced in the store after it was published/,
    /a published file was replaced/,
  ] as const;
  const refusals = {
    "a lone wrong block": [Buffer.concat([retrained.subarray(0, 1), weights.subarray(1)]), "accept", ...damaged],
    "a hole across two blocks": [Buffer.from(weights).fill(0, MiB, 6 * MiB), "accept", ...damaged],
    "a truncated file": [weights.subarray(0, 5 * MiB), "accept", ...damaged],
    "other weights": [retrained, "refuse", ...replaced],
    "other weights of another size": [retrained.subarray(1), "refuse", ...replaced],
  } as const;
  for (const [what, [bytes, changes, message, why]] of Object.entries(refusals)) {
    await suite.test(`changes=${changes} reports ${what}, and the remedy works`, async (context) => {
      const { client, store, put, load, read } = await replica(context, { digests: "local" }, { mounts: [] });
      await client.mount("/models", "memory://models", { options: { changes, sync: "always" } });
      put("model.onnx", bytes);
      await assert.rejects(read("model.onnx", 0, 10), message);
      assert.match(JSON.stringify(await load().catch(String)), message);
      const waits = JSON.stringify(await client.why({ path: versionPath }));
      assert.match(waits, why);
      assert.doesNotMatch(waits, /its checksum|disks/);
      await store.remove(`${versionKey}/${manifestName}`);
      assert.equal((await load()).state, "succeeded");
    });
  }

  await suite.test("a read that waits for the digest of a damaged file fails", { timeout: 60_000 }, async (context) => {
    const { cluster, read } = await replica(context, { digests: "local" });
    cluster.put(`${versionPath}/tokenizer/vocab.txt`, "a b", { sha256: true });
    cluster.memory(versionPath).peek(`${versionKey}/tokenizer/vocab.txt`)?.reverse();
    await assert.rejects(read("tokenizer/vocab.txt"), /vocab.txt is damaged in the store/);
  });

  for (const worker of [{}, { digests: "local" }, { capacityBytes: MiB }] as const) {
    await suite.test(`changed files are served, with a warning (${JSON.stringify(worker)})`, async (context) => {
      const { client, put, read } = await replica(context, worker);
      put("model.onnx", retrained);
      put("tokenizer/vocab.txt", "a c");
      assert.ok((await read("model.onnx")).equals(retrained));
      assert.equal(String(await read("tokenizer/vocab.txt")), "a c");
      assert.match(
        (await client.resolveModel("acme/chat@v1")).warning ?? "",
        /model.onnx, tokenizer\/vocab.txt changed/,
      );
    });
  }

  await suite.test("a new leader takes no changed file from a worker, and lets it spread", async (context) => {
    const metrics = new Metrics();
    const { cluster, client, put, load, read } = await replica(context, { metrics });
    const fetched = async () =>
      (await metrics.text()).match(/^headpond_worker_origin_bytes_total.*/gm) ?? assert.fail();
    put("model.onnx", retrained);
    assert.equal((await load()).state, "succeeded");
    const before = await fetched();
    await cluster.master.restart({ samePort: true });
    await cluster.addWorker();
    assert.equal((await (await client.load(versionPath, { to: "all" })).done()).state, "succeeded");
    assert.ok((await read("model.onnx")).equals(retrained));
    assert.deepEqual(await fetched(), before);
  });

  /** One worker has `content`, a new leader knows no verdict, and the store has given these objects other etags. */
  async function reencrypted(context: TestContext, content: Buffer, names: readonly string[]) {
    const { cluster, client, put, load, stored } = await replica(context);
    put("model.onnx", content);
    assert.equal((await load()).state, "succeeded");
    const { files } = await client.revision(versionPath);
    const { id } = files.find(({ file }) => file.path.endsWith(key))?.file ?? assert.fail();
    await cluster.master.restart({ samePort: true });
    const { wire } = await cluster.addWorker();
    await cluster.until(
      "the new leader knows the first worker's copy",
      async () => (await client.stat(`/models/${key}`)).cachedBytes === content.length,
    );
    for (const name of names) cluster.put(`${versionPath}/${name}`, stored(name), { etag: "another key" });
    const readCold = async (): Promise<void> => {
      const response = await fetch(`http://${wire.address}/v1/files/${id}`);
      const bytes = Buffer.from(await response.arrayBuffer());
      assert.ok(bytes.equals(content), response.ok ? "other bytes" : String(bytes));
    };
    return { cluster, client, readCold };
  }

  await suite.test("a peer supplies a changed file that the store has replaced unnoticed", async (context) => {
    await (await reencrypted(context, retrained, ["model.onnx"])).readCold();
  });

  await suite.test("a peer supplies a changed file whose replacement is noticed meanwhile", async (context) => {
    const { client, readCold } = await reencrypted(context, retrained, ["model.onnx"]);
    const ask = context.mock.method(RpcMaster.prototype, "manifestEntries");
    ask.mock.mockImplementation(async function (this: RpcMaster, request) {
      ask.mock.restore();
      const answer = await this.manifestEntries(request);
      for await (const _ of client.sync(versionPath));
      return answer;
    });
    await readCold();
  });

  await suite.test("a peer supplies a changed file after the store has replaced its manifest too", async (context) => {
    await (await reencrypted(context, retrained, ["model.onnx", manifestName])).readCold();
  });

  await suite.test("a peer's unchanged file is still compared after the store has replaced all", async (context) => {
    const { cluster, readCold } = await reencrypted(context, weights, ["model.onnx", manifestName]);
    const ask = context.mock.method(RpcMaster.prototype, "manifestEntries");
    await readCold();
    const states = () => Promise.all(ask.mock.calls.map(async ({ result }) => (await result)?.answers[0]?.state));
    await cluster.until("the leader has answered", async () => (await states()).at(-1) !== "unreadable");
    assert.equal((await states()).at(-1), "published");
  });

  await suite.test("a damaged version is refused by its commit too", async (context) => {
    const { client, store, put } = await replica(context);
    await store.remove(`${versionKey}/config.json`);
    const { commit } = await client.revision(versionPath);
    await assert.rejects(client.load(`${versionPath}@${commit}`), /lacks.*config.json/);
    await assert.rejects(client.resolveModel(`acme/chat@${commit}`), /lacks.*config.json/);
    await assert.rejects(
      modelCatalogue(client, "w1" as WorkerId).files(versionPath, commit),
      /add a file named _SUCCESS/,
    );
    put("_SUCCESS", "");
    assert.match((await client.resolveModel("acme/chat@v1")).warning ?? "", /config.json changed/);
  });

  await suite.test("a commit stays loadable through more housekeeping than commits are retained", async (context) => {
    const { client, put } = await replica(context);
    const { commit } = await client.revision(versionPath);
    for (let edit = 0; edit < 10; edit++) {
      put(["README.md", "eval/mmlu.json", "optimizer_0/__0_0.distcp"][edit % 3] ?? "", `edit ${edit}`);
      assert.equal((await client.resolveModel("acme/chat@v1")).equivalents?.[0], commit);
    }
    const { path } = await client.resolveModel(`acme/chat@${commit}`);
    assert.equal((await (await client.load(path)).done()).state, "succeeded");
    put("config.json", "{ }");
    assert.equal((await client.resolveModel("acme/chat@v1")).equivalents, undefined);
  });

  const strict: Record<string, readonly [MemoryWorkerOptions, Record<string, string>]> = {
    "worker.digests: local": [{ digests: "local" }, {}],
    "verify=before-read": [{}, { verify: "before-read" }],
    "verify=before-read and a full cache": [{ capacityBytes: MiB }, { verify: "before-read" }],
  };
  for (const [name, [worker, options]] of Object.entries(strict)) {
    await suite.test(`with ${name}, matching block checksums do not replace the SHA-256`, async (context) => {
      const blocks = new BlockChecksums(manifestBlockBytes);
      blocks.add(weights);
      const entry = {
        name: "model.onnx",
        sizeBytes: weights.length,
        sha256: "0".repeat(64),
        checksums: blocks.bytes(),
      };
      for (const isRight of [true, false]) {
        const { client, put, read } = await replica(context, worker, { mounts: [] });
        if (!isRight) put(manifestName, encodeManifest([entry]));
        await client.mount("/models", "memory://models", { options });
        const length = "verify" in options ? 10 : weights.length;
        if (isRight) assert.ok((await read("model.onnx", 0, length)).equals(weights.subarray(0, length)));
        else await assert.rejects(read("model.onnx", 0, length), /do not have the sha256/);
      }
    });
  }

  await suite.test("a damaged manifest is named, and nothing is read without it", async (context) => {
    const { client, store, put, read } = await replica(context);
    put(manifestName, objects[manifestName].subarray(0, -5));
    await assert.rejects(client.revision("/models/acme/chat", "v1"), /json.lock is damaged/);
    await assert.rejects(read("model.onnx"), /json.lock is damaged/);
    assert.equal(store.originBytes(key), 0);
  });

  await suite.test(
    "while the manifest cannot be read, peers supply the version but the store does not",
    async (context) => {
      const { cluster, client, store, load, admit, read } = await replica(context);
      const unreadable = { operation: "read", key: `${versionKey}/${manifestName}`, fault: down } as const;
      const repair = store.inject(unreadable);
      await assert.rejects(read("model.onnx"), /not read without the manifest/);
      repair();
      await load();
      cluster.put(`${versionPath}/${manifestName}`, objects[manifestName], { etag: "not in the leader's memory" });
      store.inject(unreadable);
      await cluster.addWorker();
      await (await client.load(versionPath, { to: "all" })).done();
      assert.deepEqual(
        (await admit()).places.map(({ state }) => state),
        ["READY", "READY"],
      );
      const { wire } = await cluster.addWorker({ digests: "local" });
      const [first] = (await client.revision(versionPath)).files;
      const response = await fetch(`http://${wire.address}/v1/files/${first?.file.id}`);
      assert.match(await response.text(), /not read without the manifest/);
    },
  );

  await suite.test(
    "a file that was cached before its manifest arrived is compared by the next load",
    async (context) => {
      const { store, put, load, read } = await replica(context);
      await store.remove(`${versionKey}/${manifestName}`);
      store.inject(flip());
      await load();
      put(manifestName, objects[manifestName]);
      assert.equal((await load()).state, "succeeded");
      assert.ok((await read("model.onnx")).equals(weights));
    },
  );

  await suite.test("a worker that restarts compares the files that it has not verified", async (context) => {
    const disk = new MemoryDisk();
    const { cluster, store, put, load, admit, read } = await replica(context, { disk });
    await store.remove(`${versionKey}/${manifestName}`);
    store.inject(flip());
    await load();
    const stopped = cluster.workers.pop();
    await stopped?.worker.close();
    await stopped?.wire.close();
    put(manifestName, objects[manifestName]);
    await admit();
    await cluster.addWorker({ id: "w1", disk });
    await cluster.until("the wrong block has been replaced", async () =>
      (await read("model.onnx", 4 * MiB, 20)).equals(weights.subarray(4 * MiB, 4 * MiB + 20)),
    );
  });

  await suite.test("the first cold read after an outage of the masters waits for the manifest", async (context) => {
    const { cluster, store, read } = await replica(context, { capacityBytes: MiB });
    const manifestEntries = Reflect.get(RpcMaster.prototype, "manifestEntries");
    const leader = context.mock.method(RpcMaster.prototype, "manifestEntries", manifestEntries);
    leader.mock.mockImplementation(() => Promise.reject(new HeadpondError("unavailable", "election")));
    await read("model.onnx", 0, 20);
    leader.mock.mockImplementation(async function (this: RpcMaster, request) {
      await cluster.master.clock.sleep(1000);
      return manifestEntries.call(this, request);
    });
    store.inject({ ...flip(0), key: `${versionKey}/tokenizer/vocab.txt`, position: 0 });
    assert.equal(String(await read("tokenizer/vocab.txt", 0, 1)), "a");
  });

  await suite.test("blocks that arrived without a leader are compared before the load ends", async (context) => {
    const { cluster, client, store, load, read } = await replica(context);
    const outage = context.mock.method(RpcMaster.prototype, "manifestEntries", () =>
      Promise.reject(new HeadpondError("unavailable", "election")),
    );
    store.inject(flip());
    const loading = load();
    await cluster.until(
      "all blocks are cached",
      async () => (await client.stat(`/models/${key}`)).cachedBytes === weights.length,
    );
    assert.notEqual((await client.models())[0]?.places[0]?.state, "READY");
    outage.mock.restore();
    assert.equal((await loading).state, "succeeded");
    assert.ok((await read("model.onnx")).equals(weights));
  });
});

async function countOf(metrics: Metrics, series: string): Promise<number> {
  const line = (await metrics.text()).split("\n").find((each) => each.startsWith(`headpond_worker_${series} `));
  return Number(line?.split(" ").at(-1) ?? 0);
}
