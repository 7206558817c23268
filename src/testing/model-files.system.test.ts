import assert from "node:assert/strict";
import { closeSync, existsSync, openSync, readdirSync, readFileSync, realpathSync, statSync } from "node:fs";
import { statfs } from "node:fs/promises";
import { join } from "node:path";
import { test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import type { ModelStatus } from "../base/models/model-status.ts";
import { Random } from "../base/random.ts";
import { MiB } from "../base/units.ts";
import { startFakeHub } from "./hub/fake-hub.ts";
import { type TestCluster, writeModel } from "./processes/cluster.ts";
import { clientEnvironment, digestsBelow, pythonClient, run, sha256 } from "./processes/hf-clients.ts";
import { reusedCli } from "./processes/reused-cli.ts";
import { whyNoMounts, withSmallDisk } from "./processes/small-disk.ts";
import { installForRelease, isReleaseCheck } from "./release-check.ts";
import { polling } from "./until.ts";

const { withCluster } = reusedCli();

const until = polling({ timeoutMs: 90_000, intervalMs: 200 });

const weights = new Random(7).bytes(9 * MiB + 123);
const files: Readonly<Record<string, string | Uint8Array>> = {
  "config.json": '{"model_type": "bert"}',
  "model.safetensors": weights,
  "onnx/model.onnx": weights.subarray(MiB),
  "onnx/empty.txt": "",
};

async function withFiles(
  use: (cluster: TestCluster, store: string, root: string) => Promise<void>,
  {
    mountedAt = "/models",
    settings = { files: "ready" },
  }: { mountedAt?: string; settings?: Record<string, unknown> } = {},
): Promise<void> {
  await withCluster(
    1,
    async (cluster) => {
      const store = join(cluster.directory, "store");
      await writeModel(join(store, "acme/tiny"), files);
      assert.equal((await cluster.run("mount", mountedAt, `file://${store}`)).code, 0);
      await use(cluster, store, join(cluster.directory, "worker-0/files"));
    },
    { worker: () => settings },
  );
}

async function loaded({ run }: TestCluster, path = "/models/acme/tiny"): Promise<string> {
  const { code, stdout, stderr } = await run("load", path, "--path", "--lease", "0");
  assert.equal(code, 0, stderr);
  assert.match(stdout, /^\/[^\n]+\n$/, "the directory, and nothing else");
  return stdout.trim();
}

/** A name follows its directory once the files are durable. */
function named(name: string, directory: string): Promise<unknown> {
  return until(
    `${name} leads to ${directory}`,
    () => existsSync(name) && realpathSync(name) === realpathSync(directory),
  );
}

test("a READY model is an ordinary directory, and load --path says which", async () => {
  await withFiles(async (cluster, store, root) => {
    const directory = await loaded(cluster);
    assert.deepEqual(digestsBelow(directory), digestsBelow(join(store, "acme/tiny")));
    await named(join(root, "acme/tiny"), directory);
    assert.equal(statSync(join(directory, "model.safetensors")).nlink, 2, "the cache's own file, not a copy");
    const modifiedMs = (at: string): number => statSync(join(at, "model.safetensors")).mtimeMs;
    // Whole milliseconds are kept; what a file system makes of them can be a little less.
    assert.equal(Math.round(modifiedMs(directory)), Math.floor(modifiedMs(join(store, "acme/tiny"))));
    const [model] = await cluster.json<ModelStatus[]>("models", "ls");
    assert.equal(model?.places[0]?.directory, directory);
    assert.ok(directory.endsWith(`/${model?.version}`));
    const hub = join(root, ".hub/models--acme--tiny");
    await named(join(hub, "snapshots", model?.version ?? ""), directory);
    assert.equal(readFileSync(join(hub, "refs/main"), "utf8"), model?.version);
    assert.deepEqual(digestsBelow(join(hub, "snapshots", model?.version ?? "")), digestsBelow(directory));
    assert.match((await cluster.run("models", "ls", "-v")).stdout, /FILES\n.*\/acme\/tiny\//);
    const before = digestsBelow(directory);
    await writeModel(join(store, "acme/tiny"), { "onnx/model.onnx": weights.subarray(2 * MiB) });
    const next = await loaded(cluster);
    assert.notEqual(next, directory);
    assert.deepEqual(digestsBelow(next), digestsBelow(join(store, "acme/tiny")));
    await named(join(root, "acme/tiny"), next);
    assert.deepEqual(digestsBelow(directory), before, "who has begun to read the old commit finds all of it");
  });
});

test("freed files release their disk space, and an open file is kept, reported, and freed when it is closed", {
  timeout: 120_000,
  skip: whyNoMounts(),
}, async () => {
  await withSmallDisk(256, async (disk) => {
    const usedBytes = async (): Promise<number> => {
      const { blocks, bfree, bsize } = await statfs(disk);
      return (blocks - bfree) * bsize;
    };
    const settings = { files: "ready", dirs: [{ path: join(disk, "cache") }] };
    await withFiles(
      async (cluster) => {
        const before = await usedBytes();
        const directory = await loaded(cluster);
        assert.ok((await usedBytes()) - before > weights.length);
        const reader = openSync(join(directory, "model.safetensors"), "r");
        // The worker looks every ten seconds who reads.
        await until("it is known to be in use", async () => {
          const [model] = await cluster.json<ModelStatus[]>("models", "ls");
          return model?.places[0]?.inUse === "open";
        });
        assert.match(
          (await cluster.run("free", "/models/acme/tiny")).stdout,
          /4 files are open on the machines of workers/,
        );
        assert.deepEqual(digestsBelow(directory), digestsBelow(join(cluster.directory, "store/acme/tiny")));
        closeSync(reader);
        await until("its space is free", async () => (await usedBytes()) - before < MiB);
        assert.equal(existsSync(join(disk, "cache/files/acme")), false);
      },
      { settings },
    );
  });
});

test("a worker that is killed while it links shows a whole model or none, and soon the whole one", {
  timeout: 200_000,
}, async () => {
  const many = Object.fromEntries(Array.from({ length: 1500 }, (_, n) => [`part-${n % 7}/${n}.json`, `{"n":${n}}`]));
  await withFiles(async (cluster, store, root) => {
    await writeModel(join(store, "acme/many"), { ...many, "model.safetensors": weights });
    const right = digestsBelow(join(store, "acme/many"));
    const name = join(root, "acme/many");
    for (const afterMs of isReleaseCheck ? [0, 30, 90, 200] : [30]) {
      assert.equal((await cluster.run("load", "/models/acme/many", "--to", "all")).code, 0);
      await sleep(afterMs);
      await cluster.restartWorker(0);
      if (existsSync(name)) assert.deepEqual(digestsBelow(name), right);
      assert.deepEqual(existsSync(join(root, ".new")) ? readdirSync(join(root, ".new")) : [], []);
      await named(name, await loaded(cluster, "/models/acme/many"));
      assert.deepEqual(digestsBelow(name), right);
      assert.equal((await cluster.run("free", "/models/acme/many")).code, 0);
      await until("it is gone", async () => !existsSync(name));
    }
  });
});

test("load --path waits for this machine's worker while it restarts, and otherwise names it", async () => {
  await withFiles(async (cluster) => {
    await cluster.workers[0]?.process.stop("SIGKILL");
    await until("the worker is lost", async () =>
      /"state":\s*"lost"/.test((await cluster.run("status", "--json")).stdout),
    );
    const { code, stderr } = await cluster.run("load", "/models/acme/tiny", "--path", "--timeout", "3s");
    assert.equal(code, 4, stderr);
    assert.match(stderr, /worker w0 of this machine is lost/);
    await Promise.all([loaded(cluster, "/models/acme/tiny"), cluster.restartWorker(0)]);
  });
});

test("a worker that does not export files reports that before anything is loaded", async () => {
  await withFiles(
    async (cluster) => {
      const { code, stdout, stderr } = await cluster.run("load", "/models/acme/tiny", "--path");
      assert.deepEqual([code, stdout], [1, ""]);
      assert.match(stderr, /w0 does not show models as files: set worker.files: ready/);
      assert.deepEqual(await cluster.json("jobs", "ls"), []);
    },
    { settings: {} },
  );
});

/** A file of safetensors with one tensor: the length of its header, the header, the bytes. */
function tensorFile(name: string, bytes: Uint8Array): Buffer {
  const tensor = { dtype: "U8", shape: [bytes.length], data_offsets: [0, bytes.length] };
  const header = Buffer.from(JSON.stringify({ [name]: tensor }));
  const length = Buffer.alloc(8);
  length.writeBigUInt64LE(BigInt(header.length));
  return Buffer.concat([length, header, bytes]);
}

test("transformers, huggingface_hub and safetensors open a model of the Hub offline from the tree", {
  timeout: 280_000,
}, async (context) => {
  const client = await installForRelease(() => pythonClient("transformers-5.27.1", ["transformers==5.27.1"]));
  if ("missing" in client) return context.skip(client.missing);
  const hub = await startFakeHub();
  try {
    const content = {
      ...files,
      "config.json": '{"model_type": "bert", "hidden_size": 48, "num_attention_heads": 4}',
      "model.safetensors": tensorFile("water", weights),
    };
    const commit = hub.addCommit("acme/tiny", content);
    await withFiles(
      async (cluster, _store, root) => {
        const source = ["--set", `hub.endpoint=${hub.endpoint}`];
        const { code, stdout, stderr } = await cluster.run("load", "hf://acme/tiny", "--path", ...source);
        assert.equal(code, 0, stderr);
        assert.ok(stdout.endsWith(`/acme/tiny/${commit}\n`), stdout);
        await named(join(root, "acme/tiny"), stdout.trim());
        await named(join(root, ".hub/models--acme--tiny/snapshots", commit), stdout.trim());
        const env = {
          ...clientEnvironment("", cluster.directory),
          HF_HUB_CACHE: join(root, ".hub"),
          HF_HUB_OFFLINE: "1",
        };
        const script = [
          "from huggingface_hub import snapshot_download",
          "from transformers import AutoConfig",
          "print(AutoConfig.from_pretrained('acme/tiny').hidden_size)",
          "from hashlib import sha256",
          "from safetensors import safe_open",
          "path = snapshot_download('acme/tiny')",
          "print(path)",
          "with safe_open(path + '/model.safetensors', framework='np') as tensors:",
          "    print(sha256(tensors.get_tensor('water').tobytes()).hexdigest())",
        ];
        const opened = await run(join(client.bin, "python"), ["-c", script.join("\n")], { env });
        assert.equal(opened.exitCode, 0, opened.stderr);
        const [size, snapshot = "", tensor] = opened.stdout.trim().split("\n");
        assert.equal(size, "48");
        assert.equal(tensor, sha256(weights));
        const digests = Object.fromEntries(
          Object.entries(content).map(([name, bytes]) => [name, sha256(Buffer.from(bytes))]),
        );
        assert.deepEqual(digestsBelow(snapshot), digests);
      },
      { mountedAt: "/other" },
    );
  } finally {
    await hub.close();
  }
});
