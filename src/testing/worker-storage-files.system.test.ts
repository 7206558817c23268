/** Files that are nowhere but on workers (`workers://`), through real processes and kills. */

import assert from "node:assert/strict";
import { test } from "node:test";
import { isHeadpondError } from "../base/errors.ts";
import { Random } from "../base/random.ts";
import { KiB, MiB } from "../base/units.ts";
import { connect, type HeadpondClient } from "../client/connect.ts";
import { type TestCluster } from "./processes/cluster.ts";
import { reusedCli } from "./processes/reused-cli.ts";
import { testSeed } from "./seed.ts";
import { sendSigned } from "./signed-s3-requests.ts";
import { polling } from "./until.ts";

const { withCluster } = reusedCli();

const until = polling({ timeoutMs: 90_000, intervalMs: 100 });

const seed = testSeed();
const random = new Random(seed);
console.log(`seed ${seed}`);
const sizeBytes = 9 * MiB + 5;

function gatewayOf({ workers }: TestCluster, index: number, kind = "s3"): string {
  const address = workers[index]?.ready.endpoints[kind] ?? assert.fail(`worker ${index} has no ${kind}`);
  return `http://${address.replace(/^http:\/\//, "").replace(/\/$/, "")}`;
}

async function put(cluster: TestCluster, index: number, target: string, body: Uint8Array): Promise<void> {
  const answer = await sendSigned(gatewayOf(cluster, index), "PUT", target, { body });
  assert.equal(answer.status, 200, String(answer.body.subarray(0, 500)));
}

/** Bytes that a worker has got from others. */
async function receivedBytes(cluster: TestCluster, index: number): Promise<number> {
  const response = await fetch(`${gatewayOf(cluster, index, "http")}/v1/status`);
  return ((await response.json()) as { readonly peerReceivedBytes: number }).peerReceivedBytes;
}

async function read(client: HeadpondClient, path: string): Promise<Buffer> {
  const file = await client.open(path);
  const parts: Uint8Array[] = [];
  for await (const part of file.stream()) parts.push(Uint8Array.from(part));
  return Buffer.concat(parts);
}

async function holdersOf(client: HeadpondClient, path: string): Promise<number[]> {
  const { holders } = await client.location(path);
  return holders
    .filter(({ complete }) => complete)
    .map(({ worker }) => Number(worker.id.slice(1)))
    .sort((a, b) => a - b);
}

/** All that was acknowledged, and must be there. */
class Written {
  readonly files = new Map<string, Uint8Array>();

  note(path: string, bytes: Uint8Array): void {
    this.files.set(path, bytes);
  }

  async check(client: HeadpondClient): Promise<void> {
    for (const [path, bytes] of this.files) {
      assert.ok((await read(client, path)).equals(bytes), `${path} has other bytes`);
    }
  }
}

test("a workers:// file survives the loss of all but one of its replicas", {
  timeout: 600_000,
}, async (t) => {
  await withCluster(
    4,
    async (cluster) => {
      await using client = connect({ masters: cluster.masterAddress });
      await client.mount("/runs", "workers://", { options: { copies: "2" } });
      const written = new Written();

      await t.test("the writer's worker is killed right after its answer", async () => {
        for (const [index, length] of [sizeBytes, 100, 64 * KiB].entries()) {
          const bytes = random.bytes(length);
          await put(cluster, index, `/runs/step-${index}/weights.bin`, bytes);
          await cluster.workers[index]?.process.stop("SIGKILL");
          written.note(`/runs/step-${index}/weights.bin`, bytes);
          await written.check(client);
          const other = await sendSigned(gatewayOf(cluster, 3), "GET", `/runs/step-${index}/weights.bin`);
          assert.ok(other.body.equals(bytes));
          await cluster.restartWorker(index);
        }
      });

      await t.test("all replicas receive the file while it is written", async () => {
        await client.mkdir("/runs/all");
        await client.replicas("/runs/all", { min: 4, max: 4 });
        const bytes = random.bytes(4 * sizeBytes);
        const counts = (): Promise<number[]> => Promise.all([0, 1, 2, 3].map((index) => receivedBytes(cluster, index)));
        const before = await counts();
        const body = async function* (): AsyncGenerator<Uint8Array> {
          yield bytes.subarray(0, 3 * sizeBytes);
          await until("three others have most of it", async () => {
            const now = await counts();
            return now.filter((count, i) => count - (before[i] ?? 0) > 2 * sizeBytes).length === 3;
          });
          yield bytes.subarray(3 * sizeBytes);
        };
        await client.write("/runs/all/weights.bin", body(), { sizeBytes: bytes.length });
        written.note("/runs/all/weights.bin", bytes);
        await until("all have it", async () => (await holdersOf(client, "/runs/all/weights.bin")).length === 4);
        const after = await counts();
        const copied = after.reduce((sum, count, i) => sum + count - (before[i] ?? 0), 0);
        assert.ok(copied < 3.1 * bytes.length, `${copied} bytes moved for three copies of ${bytes.length}`);
      });

      await t.test("a worker that copies the file is killed midway", async () => {
        const bytes = random.bytes(4 * sizeBytes);
        const receiving = (index: number): Promise<number> => receivedBytes(cluster, index);
        const before = await Promise.all([0, 1, 2, 3].map(receiving));
        let killed = -1;
        const body = async function* (): AsyncGenerator<Uint8Array> {
          yield bytes.subarray(0, 3 * sizeBytes);
          await until("a worker copies it", async () => {
            const now = await Promise.all([0, 1, 2, 3].map(receiving));
            killed = now.findIndex((count, i) => count - (before[i] ?? 0) > sizeBytes);
            return killed >= 0;
          });
          await cluster.workers[killed]?.process.stop("SIGKILL");
          yield bytes.subarray(3 * sizeBytes);
        };
        await client.write("/runs/long.bin", body(), { sizeBytes: bytes.length });
        written.note("/runs/long.bin", bytes);
        const holders = await holdersOf(client, "/runs/long.bin");
        assert.equal(holders.length, 2);
        assert.ok(!holders.includes(killed));
        await written.check(client);
        await cluster.restartWorker(killed);
      });

      await t.test("everything is killed, and started again", async () => {
        await Promise.all(cluster.workers.map((worker) => worker.process.stop("SIGKILL")));
        await cluster.restartMaster();
        for (const index of cluster.workers.keys()) await cluster.restartWorker(index);
        await written.check(client);
      });

      await t.test("a worker is drained, and taken away", async () => {
        const [leaving = assert.fail()] = await holdersOf(client, "/runs/long.bin");
        const drained = await cluster.run("cluster", "drain", `w${leaving}`, "--timeout", "2m");
        assert.equal(drained.code, 0, drained.stderr);
        for (const path of written.files.keys()) {
          const others = (await holdersOf(client, path)).filter((index) => index !== leaving);
          assert.ok(others.length >= 2, `${path} has two copies elsewhere, not ${others}`);
        }
        await cluster.workers[leaving]?.process.stop("SIGKILL");
        await written.check(client);
        await cluster.restartWorker(leaving);
        assert.equal((await cluster.run("cluster", "drain", `w${leaving}`, "--cancel")).code, 0);
      });

      await t.test("files whose workers are all away are named, stay, and come back", async () => {
        const path = "/runs/long.bin";
        const holders = await holdersOf(client, path);
        await Promise.all(holders.map(async (index) => cluster.workers[index]?.process.stop("SIGKILL")));
        // A surplus copy, as after the drain, is only cached, and its worker is not named.
        const names = await until("it is lost", () =>
          client.open(path).then(
            () => undefined,
            (error: unknown) => {
              assert.ok(isHeadpondError(error, "unavailable"), String(error));
              const named = /long.bin is stored only on workers that are offline; (.*) had it last/.exec(error.message);
              return named?.[1]?.split(", ") ?? assert.fail(error);
            },
          ),
        );
        assert.ok(names.length >= 2 && names.every((id) => holders.includes(Number(id.slice(1)))), String(names));
        await until("an operator sees it", async () => {
          const { stdout } = await cluster.run("doctor");
          return /on no live worker, and nowhere else/.test(stdout) && names.every((id) => stdout.includes(id));
        });
        const metrics = await (await fetch(`${cluster.master.ready.endpoints["http"]}/metrics`)).text();
        assert.match(metrics, /headpond_master_lost_files [1-9]/);
        assert.equal((await client.stat(path)).sizeBytes, 4 * sizeBytes);
        for (const index of holders) await cluster.restartWorker(index);
        await written.check(client);
      });
    },
    { s3: true },
  );
});

test("a full cluster refuses new files, and loses none", {
  timeout: 300_000,
}, async () => {
  const dirs = (index: number, directory: string) => [{ path: `${directory}/worker-${index}`, capacity: "40MiB" }];
  await withCluster(
    3,
    async (cluster) => {
      await using client = connect({ masters: cluster.masterAddress });
      await client.mount("/runs", "workers://");
      const written = new Written();
      let refused: unknown;
      for (let step = 0; refused === undefined && step < 30; step++) {
        const [path, bytes] = [`/runs/step-${step}`, random.bytes(7 * MiB)];
        await client.write(path, bytes).then(
          () => written.note(path, bytes),
          (error: unknown) => (refused = error),
        );
      }
      assert.ok(isHeadpondError(refused, "unavailable", "no-space", "under-store"), String(refused));
      assert.ok(written.files.size >= 4, `${written.files.size} files of 7 MiB, twice each, in 120 MiB`);
      // Reads need space too, and must take none from these files.
      await written.check(client);
      await Promise.all(cluster.workers.map((worker) => worker.process.stop("SIGKILL")));
      for (const index of cluster.workers.keys()) await cluster.restartWorker(index);
      await written.check(client);
      const [first = assert.fail(), second = assert.fail()] = written.files.keys();
      for (const path of [first, second]) {
        await client.remove(path);
        written.files.delete(path);
      }
      const bytes = random.bytes(7 * MiB);
      await polling({ timeoutMs: 150_000, intervalMs: 100 })("there is space again", () =>
        client.write("/runs/new", bytes).then(
          () => true,
          () => false,
        ),
      );
      written.note("/runs/new", bytes);
      await written.check(client);
    },
    { worker: (index, directory) => ({ dirs: dirs(index, directory) }) },
  );
});
