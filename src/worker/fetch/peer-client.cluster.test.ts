import assert from "node:assert/strict";
import { test } from "node:test";
import type { BlockIndex, ClusterId, WorkerId } from "../../base/ids.ts";
import type { HttpClient, HttpClientRequest } from "../../io/http/client.ts";
import { HttpClientResponse } from "../../io/http/client-response.ts";
import { answeredByHeader, checksumHeader } from "../../rpc/worker-service.ts";
import { withCluster } from "../../testing/fixtures/workers.ts";
import { ManualClock } from "../../testing/memory/manual-clock.ts";
import type { CachedFile } from "../cache/cached-file.ts";
import { Fill } from "../fill/fill.ts";
import { PeerClient, peerLimits } from "./peer-client.ts";

test("a holder is not blamed while the requester has no buffer for its block", async () => {
  const clock = new ManualClock();
  const bytes = Buffer.from("a block");
  const response: HttpClientResponse = new HttpClientResponse(
    { status: 200, headers: { [checksumHeader]: "00".repeat(8) } },
    {
      resume: () => {
        response.deliver(bytes);
        response.finish(undefined);
      },
      destroy: () => {},
    },
  );
  const request = async ({ signal }: HttpClientRequest): Promise<HttpClientResponse> => {
    signal?.addEventListener("abort", () => response.finish(signal.reason as Error));
    return response;
  };
  const http = { request } as unknown as HttpClient;
  const control = {
    request: async () => ({ headers: {}, bytes: async () => Buffer.alloc(0) }),
  } as unknown as HttpClient;
  const client = new PeerClient({
    http,
    control,
    clock,
    limits: peerLimits,
    onBytes: () => {},
    cache: { clusterId: undefined },
  });
  const file = { id: "1-1", descriptor: {}, blockLength: () => bytes.length } as unknown as CachedFile;
  const fill = new Fill({ file, block: 0 as BlockIndex, priority: 0 });
  const buffer = Promise.withResolvers<void>();
  const asked = { address: "w2:7080", worker: "w2" as WorkerId, by: "w1" as WorkerId, isSlow: false, skipped: [] };
  const reading = client.readBlocks(
    { ...asked, heldOnly: true, workersVersion: 1, waiting: ["aws/us-east-1"] },
    [fill],
    new AbortController().signal,
    async (answer) => {
      fill.awaitsResources = true;
      await buffer.promise;
      fill.awaitsResources = false;
      assert.deepEqual(await answer.response.bytes(100), bytes);
    },
  );
  for (let ms = 0; ms < 3 * peerLimits.heldQuietMs; ms += 500) await clock.advance(500);
  buffer.resolve();
  await reading;
});

test("a worker gets no block or small file from a peer that has joined restored masters", async () => {
  await withCluster(async (cluster) => {
    const { clock, http } = cluster;
    const peer = await cluster.addWorker("w2");
    await cluster.until("attached", () => peer.members.version > 0);
    const { id } = cluster.addFile(100).file;
    await cluster.getBytes(peer, id);
    const file = peer.cache.get(id) ?? assert.fail("the peer has the file");
    const asked = { address: peer.address().data, worker: peer.id, heldOnly: true };
    const { signal } = new AbortController();
    const readAs = async (clusterId: ClusterId): Promise<string[]> => {
      const parts = { http, control: http, clock, limits: peerLimits, onBytes: () => {} };
      const client = new PeerClient({ ...parts, cache: { clusterId } });
      const blocks = { ...asked, by: "w1" as WorkerId, isSlow: false, skipped: [], workersVersion: 1 };
      const fill = new Fill({ file, block: 0 as BlockIndex, priority: 0 });
      const results = await Promise.allSettled([
        client.readBlocks(blocks, [fill], signal, async () => {}),
        client.readGroup({ ...asked, files: [file] }, signal),
      ]);
      return results.map((result) => (result.status === "fulfilled" ? "served" : String(result.reason.code)));
    };
    assert.deepEqual(await readAs(cluster.master.clusterId), ["served", "served"]);
    assert.deepEqual(await readAs("former" as ClusterId), ["not-found", "not-found"]);
  });
});

test("a block from a live peer may take any time, but must not stall", async () => {
  const clock = new ManualClock();
  const response = { status: 200, headers: {}, destroy: () => {}, bytes: async () => Buffer.alloc(0) };
  const http = { request: async () => response } as unknown as HttpClient;
  const parts = { http, control: http, clock, limits: peerLimits, onBytes: () => {} };
  const client = new PeerClient({ ...parts, cache: { clusterId: undefined } });
  const fill = { file: { id: "1-1", descriptor: {} }, block: 0, phase: "filling", filledBytes: 0 };
  const asked = {
    address: "w2:7080",
    worker: "w2" as WorkerId,
    by: "w1" as WorkerId,
    isSlow: false,
    workersVersion: 1,
  };
  await client.readBlocks(asked, [fill as Fill], new AbortController().signal, async ({ signal, onBytes }) => {
    for (let step = 0; step < 6; step++) {
      fill.filledBytes += 1000;
      onBytes(1000);
      await clock.advance(peerLimits.blockTimeoutMs / 2);
    }
    assert.equal(signal.aborted, false);
    await clock.advance(peerLimits.blockTimeoutMs);
    assert.match(String(signal.reason), /w2 sent nothing/);
  });
});

test("a request does not wait for a peer whose address another worker has taken", async () => {
  const clock = new ManualClock();
  const request = ({ signal }: HttpClientRequest) =>
    new Promise((_, fail) => signal?.addEventListener("abort", () => fail(signal.reason)));
  const answer = { headers: { [answeredByHeader]: "new" }, bytes: async () => Buffer.alloc(0) };
  const client = new PeerClient({
    http: { request } as unknown as HttpClient,
    control: { request: async () => answer } as unknown as HttpClient,
    ...{ clock, limits: peerLimits, onBytes: () => {}, cache: { clusterId: undefined } },
  });
  const file = { id: "1-1", descriptor: {}, blockLength: () => 1 } as unknown as CachedFile;
  const failed: string[] = [];
  for (const worker of ["old", "new"] as WorkerId[]) {
    const asked = { address: "gpu:7080", worker, by: "w1" as WorkerId, isSlow: false, skipped: [], workersVersion: 1 };
    const fills = [new Fill({ file, block: 0 as BlockIndex, priority: 0 })];
    client.readBlocks(asked, fills, new AbortController().signal, async () => {}).catch(() => failed.push(worker));
  }
  for (let ms = 0; ms < 3 * peerLimits.quietMs; ms += 500) await clock.advance(500);
  assert.deepEqual(failed, ["old"]);
});
