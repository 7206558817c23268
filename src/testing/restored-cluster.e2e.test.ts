/** What becomes of the caches when the masters are restored from a backup: real processes, an origin that counts. */

import assert from "node:assert/strict";
import { once } from "node:events";
import { mkdir, readFile, rm, stat, writeFile } from "node:fs/promises";
import { createServer } from "node:http";
import type { AddressInfo } from "node:net";
import { join } from "node:path";
import { test } from "node:test";
import type { ClusterStatus } from "../base/cluster.ts";
import { Random } from "../base/random.ts";
import { MiB } from "../base/units.ts";
import { connect, type HeadpondClient } from "../client/connect.ts";
import { assertDiagnosedByCli } from "./diagnosed.ts";
import { eventually } from "./kubernetes/cluster.ts";
import { type TestCluster, writeModel } from "./processes/cluster.ts";
import { reusedCli } from "./processes/reused-cli.ts";
import { sendSigned } from "./signed-s3-requests.ts";

const { withCluster } = reusedCli();

const random = new Random(7);
const weights = random.bytes(9 * MiB + 5);
const config = random.bytes(700);

async function read(client: HeadpondClient, path: string): Promise<Buffer> {
  const file = await client.open(path);
  const parts: Uint8Array[] = [];
  for await (const part of file.stream()) parts.push(Uint8Array.from(part));
  return Buffer.concat(parts);
}

test("workers keep their caches after a restore, and set aside files that the backup does not know", {
  timeout: 300_000,
}, async () => {
  let originReads = 0;
  const contents = new Map([
    ["/", new Uint8Array(0)],
    ["/weights.bin", weights],
    ["/config.json", config],
  ]);
  const origin = createServer((request, response) => {
    const content = contents.get(request.url ?? "");
    if (content === undefined) return void response.writeHead(404).end();
    const [, from = "0", to = String(content.length - 1)] =
      /^bytes=(\d+)-(\d+)/.exec(request.headers.range ?? "") ?? [];
    const body = content.subarray(Number(from), Number(to) + 1);
    response.writeHead(request.headers.range === undefined ? 200 : 206, {
      "content-length": body.length,
      "content-range": `bytes ${from}-${Number(from) + body.length - 1}/${content.length}`,
      "accept-ranges": "bytes",
      etag: `"${content.length}"`,
    });
    if (request.method === "GET" && content.length > 0) originReads++;
    response.end(request.method === "HEAD" ? undefined : body);
  });
  await new Promise<void>((resolve) => origin.listen(0, "127.0.0.1", resolve));
  try {
    await withCluster(
      2,
      async (cluster) => {
        const { directory, masterAddress, workers, json } = cluster;
        const put = async (path: string, body: Uint8Array): Promise<void> => {
          const s3 = workers[0]?.ready.endpoints["s3"] ?? assert.fail("there is no S3 door");
          const answer = await sendSigned(`http://${s3.replace(/^http:\/\//, "").replace(/\/$/, "")}`, "PUT", path, {
            body,
          });
          assert.equal(answer.status, 200, String(answer.body));
        };
        const backup = join(directory, "backup");
        {
          await using client = connect({ masters: masterAddress });
          await client.mount("/models", `http://127.0.0.1:${(origin.address() as AddressInfo).port}/`, {
            readOnly: true,
          });
          await mkdir(join(directory, "store"));
          await client.mount("/store", `file://${join(directory, "store")}`);
          await client.mount("/runs", "workers://", { options: { copies: "2", archive: "/store/runs" } });
          // A file in the way holds up the archive, so the backup has a backlog.
          await writeFile(join(directory, "store/runs"), "");
          for (const name of ["/weights.bin", "/config.json"]) {
            const done = await (await client.load(`/models${name}`, { to: "all" })).done();
            assert.equal(done.state, "succeeded");
          }
          await put("/runs/one.bin", weights);
          await json("journal", "backup", backup);
          await put("/runs/two.bin", config);
        }
        const readsBefore = originReads;
        await cluster.master.process.stop("SIGKILL");
        await rm(join(directory, "master"), { recursive: true });
        await json("journal", "restore", backup, "--dir", join(directory, "master"));
        await cluster.restartMaster();
        // Whoever watches over them starts them again.
        await Promise.all(workers.map(async ({ process: { child } }) => child.exitCode ?? once(child, "exit")));
        assert.deepEqual(
          workers.map(({ process: { child } }) => child.exitCode),
          [70, 70],
        );
        for (const index of workers.keys()) await cluster.restartWorker(index);

        await using client = connect({ masters: masterAddress });
        assert.ok((await read(client, "/models/weights.bin")).equals(weights));
        assert.ok((await read(client, "/models/config.json")).equals(config));
        assert.ok((await read(client, "/runs/one.bin")).equals(weights));
        assert.equal(originReads, readsBefore);
        await rm(join(directory, "store/runs"));
        for await (const _ of client.sync("/store"));
        await client.persist("/runs");
        assert.ok((await readFile(join(directory, "store/runs/one.bin"))).equals(weights));
        // Its name is gone with the masters, its bytes are not.
        await assert.rejects(client.stat("/runs/two.bin"), /no such path/);
        for (const index of workers.keys()) {
          const file = join(directory, `worker-${index}`, "set-aside/runs/two.bin");
          assert.ok((await readFile(file)).equals(config), file);
        }
        await put("/runs/two.bin", weights);
        assert.ok((await read(client, "/runs/two.bin")).equals(weights));
      },
      { s3: true },
    );
  } finally {
    origin.closeAllConnections();
    origin.close();
  }
});

test("restored masters reuse no id, and a file that stays open reads no other file", async () => {
  await withCluster(1, async (cluster) => {
    const { directory, masterAddress, workers, json } = cluster;
    const [store, backup] = [join(directory, "store"), join(directory, "backup")];
    await mkdir(store);
    await using earlier = connect({ masters: masterAddress, timeoutMs: 2000 });
    await json("mount", "/models", `file://${store}`, "--option", "sync=always");
    await json("journal", "backup", backup);
    await writeFile(join(store, "lost"), Buffer.alloc(MiB, "a"));
    const [small, streamed] = [await earlier.open("/models/lost"), await earlier.open("/models/lost")];
    await rm(join(store, "lost"));

    await cluster.master.process.stop("SIGKILL");
    await rm(join(directory, "master"), { recursive: true });
    await json("journal", "restore", backup, "--dir", join(directory, "master"));
    await cluster.restartMaster();
    await Promise.all(workers.map(async ({ process: { child } }) => child.exitCode ?? once(child, "exit")));
    await cluster.restartWorker(0);
    await writeFile(join(store, "new"), Buffer.alloc(MiB, "b"));
    await using later = connect({ masters: masterAddress });
    assert.equal((await read(later, "/models/new")).length, MiB);
    const { descriptor } = await later.open("/models/new");
    await later.mount("/runs", "workers://", { options: { copies: "1" } });
    await json("fs", "cp", "./store/new", "/runs/new");
    const job = await later.load("/models/new");
    assert.equal((await job.done()).state, "succeeded");
    const { mountId } = (await later.open("/runs/new")).descriptor;
    for (const id of [descriptor.inodeId, descriptor.contentVersion, mountId, job.id]) assert.ok(id > 2 ** 40, `${id}`);

    const gone = { code: "compacted", message: /no longer available/ };
    await Promise.all([
      assert.rejects(small.read({ position: 0, length: 4 }), gone),
      assert.rejects(streamed.stream().next(), gone),
    ]);
  });
});

/** Leases a model, replaces the master with an empty one, and after `rejoin` expects the very same file again. */
async function survivesNewCluster(cluster: TestCluster, rejoin: () => Promise<void>): Promise<void> {
  const { directory, json, run } = cluster;
  const store = join(directory, "store");
  await writeModel(join(store, "acme/chat"), { "config.json": "{}", "model.bin": weights });
  const lease = async (): Promise<readonly [string, number]> => {
    await json("mount", "/models", `file://${store}`);
    const { code, stdout, stderr } = await run("load", "acme/chat", "--path", "--lease", "1h");
    assert.equal(code, 0, stderr);
    const file = join(stdout.trim(), "model.bin");
    assert.ok((await readFile(file)).equals(weights));
    return [file, (await stat(file)).ino];
  };
  const before = await lease();
  await cluster.master.process.stop("SIGKILL");
  await rm(join(directory, "master"), { recursive: true });
  await cluster.restartMaster();
  // The files get other ids than before.
  await json("fs", "mkdir", "/other");
  await rejoin();
  assert.ok((await readFile(before[0])).equals(weights));
  assert.deepEqual(await lease(), before);
  assert.deepEqual((await json<ClusterStatus>("cluster", "status")).workers[0]?.problems, []);
}

const exporting = () => ({ files: "ready" });

test("a worker takes its cache and leases to a new cluster whose masters it has authenticated", () =>
  withCluster(
    1,
    (cluster) =>
      survivesNewCluster(cluster, async () => {
        await Promise.all(cluster.workers.map(async ({ process: { child } }) => child.exitCode ?? once(child, "exit")));
        await cluster.restartWorker(0);
      }),
    { secure: true, worker: exporting },
  ));

test("without TLS a worker refuses a new cluster, doctor and why say so, and cluster.id resolves it", () => {
  const environment: Record<string, string> = {};
  const rejoin = async (cluster: TestCluster): Promise<void> => {
    const { run, json } = cluster;
    const { clusterId } = await json<ClusterStatus>("cluster", "status");
    const headpond = async (command: string): Promise<string> => {
      const { code, stdout } = await run(command);
      return code === 0 ? stdout : assert.fail(stdout);
    };
    const remedy = new RegExp(`does not join this cluster: .*--set cluster.id=${clusterId}`, "s");
    await eventually("the refusal is known", () => assertDiagnosedByCli(headpond, remedy));
    environment["HEADPOND_CLUSTER_ID"] = clusterId;
    await cluster.restartWorker(0);
  };
  return withCluster(1, (cluster) => survivesNewCluster(cluster, () => rejoin(cluster)), {
    environment,
    worker: exporting,
  });
});
