import assert from "node:assert/strict";
import { test } from "node:test";
import type { WorkerId } from "../../base/ids.ts";
import type { Place } from "../../base/place.ts";
import { HttpServer } from "../../io/http/server.ts";
import { silentLogger } from "../../io/logger.ts";
import { testBlockBytes, withCluster } from "../../testing/fixtures/workers.ts";
import { Members } from "../peers/members.ts";
import { PeerDigests, peerDigestLimits } from "./peer-digests.ts";

test("only a matching fingerprint confirms a file: after any other response the worker is its own verifier", async () => {
  await withCluster(async (cluster) => {
    const { clock, http } = cluster;
    const holder = await cluster.addWorker("w1");
    const { file: descriptor } = cluster.addFile(5 * testBlockBytes, { digest: true });
    await cluster.getBytes(holder, descriptor.id);
    const file = holder.cache.get(descriptor.id) ?? assert.fail();
    const verified = await (await cluster.request(holder, "GET", `/v1/digests/${file.id}`)).text(4096);

    /** The peer repeats its last response. A number is an error status, and "close" drops the connection. */
    let script: (string | number)[] = [];
    const server = new HttpServer({
      clock,
      logger: silentLogger,
      handler: async (_request, response) => {
        const next = (script.length > 1 ? script.shift() : script[0]) ?? 500;
        if (next === "close") response.destroy();
        else if (typeof next === "number") response.text(next, verified);
        else response.text(200, next);
      },
    });
    const { port } = await server.listen({ host: "127.0.0.1", port: 0 });
    const [peer, self] = (descriptor.inodeId % 2 === 0 ? ["a", "b"] : ["b", "a"]) as [WorkerId, WorkerId];
    const place = "local/test/a/host" as Place;
    const members = new Members({ self, place, clock });
    const listed = (id: WorkerId) => ({ id, place, data: `127.0.0.1:${port}`, http: "", gateways: {} });
    members.setList({ version: 1, workers: [listed(peer), listed(self)] });

    const outcome = async (responses: (string | number)[], waitMs = 60_000): Promise<boolean> => {
      script = responses;
      const limits = { ...peerDigestLimits, sharedBytesMin: 0, fetchWaitMs: waitMs, totalWaitMs: waitMs };
      const digests = new PeerDigests({ clock, members, http, limits, participants: () => [peer, self] });
      assert.equal(digests.verifierOf(file), peer);
      const isConfirmed = await digests.confirm(file, new AbortController().signal);
      assert.equal(digests.verifierOf(file), isConfirmed ? peer : undefined);
      return isConfirmed;
    };
    const [fetching, computing] = ['{"state":"fetching"}', '{"state":"computing"}'];
    const deferred = (verifier: string): string => JSON.stringify({ state: "deferred", verifier });
    try {
      assert.equal(await outcome([fetching, computing, deferred(peer), verified]), true);
      for (const stuck of [fetching, computing]) assert.equal(await outcome([stuck], 20), false, stuck);
      const other = JSON.stringify({ state: "verified", fingerprint: "0".repeat(64) });
      const odd = ["", "null", "[]", '{"state":"verified"}', '{"state":"new"}', '{"state":"deferred"}'];
      for (const response of [404, "close", other, deferred(self), deferred(peer), deferred("gone"), ...odd]) {
        assert.equal(await outcome([response]), false, String(response));
      }
    } finally {
      await server.close(0);
    }
  });
});
