import assert from "node:assert/strict";
import { test } from "node:test";
import type { JobId } from "../base/ids.ts";
import type { Place } from "../base/place.ts";
import { Random } from "../base/random.ts";
import { testBlockBytes, testLimits, withCluster } from "../testing/fixtures/workers.ts";
import { testSeed } from "../testing/seed.ts";
import { peerLimits } from "./fetch/peer-client.ts";

const domains = ["aws/east", "aws/west", "gcp/north"];

/** All workers share this process: one that gets no turn for a while is not dead. */
const patient = { ...peerLimits, connectTimeoutMs: 10_000, quietMs: 10_000, probeTimeoutMs: 10_000 };

test("readers and loads of the same files in three regions never deadlock, however few slots there are", async () => {
  const seed = testSeed();
  console.log(`SEED=${seed}`);
  const random = new Random(seed);
  await withCluster(async (cluster) => {
    cluster.master.prices = { version: 1, links: [{ from: "*", to: "*", dollarsPerGb: 0.02 }] };
    const slots = random.between(1, 3);
    const fetcher = { ...testLimits.fetcher, peerReadsMax: slots, originReadsMax: slots };
    for (let i = 0; i < 6; i++) {
      const place = `${domains[i % domains.length]}/a/h${i}` as Place;
      await cluster.addWorker(`w${i}`, { place, limits: { peer: patient, fetcher } });
    }
    await cluster.until("all know each other, and the prices", () =>
      cluster.workers.every(
        ({ members, prices }) => members.version === cluster.master.list.version && prices.current.version === 1,
      ),
    );
    const files = Array.from({ length: 6 }, () => cluster.addFile(random.between(1, 10 * testBlockBytes)));
    const loaded = files.map(({ file }) => file).filter(() => random.chance(0.7));
    const work: Promise<void>[] = [];
    for (let jobId = 1; jobId <= 2; jobId++) {
      cluster.master.push({ kind: "load", jobId: jobId as JobId, priority: 5, files: loaded, domains });
      for (let i = 0; i < 8; i++) {
        const { file, bytes } = random.pick(files);
        const reading = cluster.getBytes(random.pick(cluster.workers), file.id);
        work.push(reading.then((read) => assert.ok(read.equals(bytes))));
      }
      await cluster.clock.sleep(random.between(0, 50));
    }
    await Promise.all(work);
    await cluster.until("all files are loaded", () =>
      cluster.workers.every(({ cache }) => loaded.every(({ id }) => cache.get(id)?.isComplete === true)),
    );
  });
});
