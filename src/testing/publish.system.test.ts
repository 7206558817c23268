/** A trainer's publishes, as readers see them on every gateway of every worker, with real processes and kills. */

import assert from "node:assert/strict";
import { mkdir, readFile } from "node:fs/promises";
import { join } from "node:path";
import { test } from "node:test";
import { Random } from "../base/random.ts";
import { MiB } from "../base/units.ts";
import { connect, type HeadpondClient } from "../client/connect.ts";
import { type TestCluster, withCluster } from "./processes/cluster.ts";
import { testSeed } from "./seed.ts";
import { sendSigned } from "./signed-s3-requests.ts";
import { polling } from "./until.ts";

const until = polling({ timeoutMs: 60_000, intervalMs: 50 });

const seed = testSeed();
const random = new Random(seed);
console.log(`seed ${seed}`);
const name = "acme/live/model.safetensors";
const sizeBytes = 9 * MiB + 5;

type Gateway = { readonly name: string; readonly read: () => Promise<Uint8Array> };

/** Each worker's interfaces: the SDK on its host, S3, plain files and the Hub mirror. */
function gatewaysOf({ workers, masterAddress }: TestCluster, clients: readonly HeadpondClient[]): Gateway[] {
  assert.ok(masterAddress !== "");
  return workers.flatMap(({ ready: { endpoints } }, index): Gateway[] => [
    {
      name: `SDK ${index}`,
      read: async () => {
        const file = await (clients[index] as HeadpondClient).open(`/models/${name}`);
        const parts: Uint8Array[] = [];
        for await (const part of file.stream()) parts.push(Uint8Array.from(part));
        return Buffer.concat(parts);
      },
    },
    {
      name: `S3 ${index}`,
      read: async () => {
        const { status, body } = await sendSigned(`http://${gateway(endpoints, "s3")}`, "GET", `/models/${name}`);
        assert.equal(status, 200, String(body.subarray(0, 500)));
        return body;
      },
    },
    { name: `files ${index}`, read: () => get(`http://${gateway(endpoints, "files")}/models/${name}`) },
    {
      name: `Hub ${index}`,
      read: () => get(`http://${gateway(endpoints, "hf")}/acme/live/resolve/main/model.safetensors`),
    },
  ]);
}

function gateway(endpoints: Readonly<Record<string, string>>, kind: string): string {
  return (endpoints[kind] ?? assert.fail(`no ${kind}`)).replace(/^http:\/\//, "").replace(/\/$/, "");
}

async function get(url: string): Promise<Uint8Array> {
  const response = await fetch(url);
  const body = Buffer.from(await response.arrayBuffer());
  assert.equal(response.status, 200, `${url}: ${String(body.subarray(0, 500))}`);
  return body;
}

async function originBytes({ workers }: TestCluster): Promise<number> {
  let sum = 0;
  for (const { ready } of workers) {
    const text = String(await get(`http://${gateway(ready.endpoints, "http")}/metrics`));
    for (const [, bytes] of text.matchAll(/headpond_worker_origin_bytes_total\{[^}]*\} ([0-9.e+]+)/g))
      sum += Number(bytes);
  }
  return sum;
}

type Status = { readonly peerReceivedBytes: number; readonly reservedBytes: number };

async function statusOf({ workers }: TestCluster, index: number): Promise<Status> {
  const { endpoints = {} } = workers[index]?.ready ?? {};
  return JSON.parse(String(await get(`http://${gateway(endpoints, "http")}/v1/status`))) as Status;
}

test("a publish is seen at once at every gateway of every worker, and outlives its worker", {
  timeout: 280_000,
}, async (t) => {
  await withCluster(
    3,
    async (cluster) => {
      const store = join(cluster.directory, "store");
      await mkdir(store);
      await using open = new AsyncDisposableStack();
      const clients = cluster.workers.map((_, index) =>
        open.use(connect({ masters: cluster.masterAddress, place: `local/local/local/host-${index}` })),
      );
      const [client = assert.fail()] = clients;
      await client.mount("/models", `file://${store}`);
      const everybodyReads = async (bytes: Uint8Array, runtime = gatewaysOf(cluster, clients)): Promise<void> => {
        await Promise.all(
          runtime.map(async (each) =>
            assert.ok(Buffer.compare(await each.read(), bytes) === 0, `${each.name} has other bytes`),
          ),
        );
      };

      await t.test("a read after the response gets the new bytes, and the store sends none of them", async () => {
        for (const writer of clients) {
          const bytes = random.bytes(sizeBytes);
          await writer.write(`/models/${name}`, bytes);
          await everybodyReads(bytes);
        }
        const bytes = random.bytes(sizeBytes);
        const s3 = `http://${gateway(cluster.workers[1]?.ready.endpoints ?? {}, "s3")}`;
        const { status, body } = await sendSigned(s3, "PUT", `/models/${name}`, { body: bytes });
        assert.equal(status, 200, String(body));
        await everybodyReads(bytes);
        assert.equal(await originBytes(cluster), 0);
      });

      await t.test("of two writers at once, all readers see the same one", async () => {
        const writing = clients
          .slice(0, 2)
          .map(async (writer) => writer.write(`/models/${name}`, random.bytes(sizeBytes)));
        const ends = await Promise.allSettled(writing);
        assert.ok(ends.some(({ status }) => status === "fulfilled"));
        for await (const _ of client.sync(`/models/${name}`));
        await everybodyReads(await readFile(join(store, name)));
      });

      await t.test("a worker that is killed right after the answer loses no data", async () => {
        const bytes = random.bytes(sizeBytes);
        await clients[2]?.write(`/models/${name}`, bytes);
        await cluster.workers[2]?.process.stop("SIGKILL");
        await everybodyReads(bytes, gatewaysOf(cluster, clients).slice(0, 8));
        await cluster.restartWorker(2);
        await everybodyReads(bytes);
      });

      await t.test("requested replicas are transferred while the file is written", async () => {
        await client.replicas("/models/acme/live", { min: 3, max: 3 });
        const copyBytes = 4 * sizeBytes;
        const someRead = (bytes: Uint8Array): Promise<void> =>
          everybodyReads(bytes, gatewaysOf(cluster, clients).slice(4, 8));
        /** The rest follows when others have most of it. */
        const awaited = async function* (bytes: Uint8Array, then: () => Promise<void>): AsyncGenerator<Uint8Array> {
          const before = await Promise.all([1, 2].map((index) => statusOf(cluster, index)));
          yield bytes.subarray(0, 3 * sizeBytes);
          await until("others have most of it", async () => {
            const now = await Promise.all([1, 2].map((index) => statusOf(cluster, index)));
            return now.every(
              (status, i) => status.peerReceivedBytes - (before[i]?.peerReceivedBytes ?? 0) > copyBytes / 2,
            );
          });
          await then();
          yield bytes.subarray(3 * sizeBytes);
        };
        const first = random.bytes(copyBytes);
        const old = await readFile(join(store, name));
        const sent = await originBytes(cluster);
        const unread = (): Promise<void> => someRead(old);
        await client.write(`/models/${name}`, awaited(first, unread), { sizeBytes: copyBytes });
        await someRead(first);
        await until("all have it", async () => {
          const { holders } = await client.location(`/models/${name}`);
          return holders.filter(({ complete }) => complete).length === 3;
        });
        assert.equal(await originBytes(cluster), sent);

        const reserved = async (): Promise<number[]> =>
          Promise.all([1, 2].map(async (index) => (await statusOf(cluster, index)).reservedBytes));
        const before = await reserved();
        const killed = async (): Promise<void> => {
          assert.ok((await reserved()).every((bytes, i) => bytes >= (before[i] ?? 0) + copyBytes));
          await cluster.workers[0]?.process.stop("SIGKILL");
        };
        await assert.rejects(
          client.write(`/models/${name}`, awaited(random.bytes(copyBytes), killed), { sizeBytes: copyBytes }),
        );
        await until("nothing is left of it", async () =>
          (await reserved()).every((bytes, i) => bytes < (before[i] ?? 0) + copyBytes),
        );
        await cluster.restartWorker(0);
        await someRead(first);
      });

      await t.test("a writer that dies in the middle leaves the previous content", async () => {
        const before = await readFile(join(store, name));
        const dying = async function* (): AsyncGenerator<Uint8Array> {
          yield random.bytes(5 * MiB);
          throw new Error("the trainer died");
        };
        await assert.rejects(client.write(`/models/${name}`, dying(), { sizeBytes }));
        await everybodyReads(before);
      });
    },
    { s3: true },
  );
});
