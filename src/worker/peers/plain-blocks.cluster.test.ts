import assert from "node:assert/strict";
import { type TestContext, test } from "node:test";
import type { Place } from "../../base/place.ts";
import { HttpClient } from "../../io/http/client.ts";
import { issue, makeAuthority } from "../../io/tls/authority.ts";
import { MutualTls } from "../../io/tls/mutual-tls.ts";
import { type TestCluster, testBlockBytes, withCluster } from "../../testing/fixtures/workers.ts";
import { PausingClock } from "../../testing/memory/pausing-clock.ts";
import type { Worker } from "../worker.ts";
import { PlainBlocks } from "./plain-blocks.ts";

const clock = new PausingClock();
const authority = await makeAuthority("ours", clock.wallMs(), 10);
const tlsOf = async (use: "master" | "client"): Promise<MutualTls> => {
  const issued = await issue(authority, { names: ["127.0.0.1"], use, nowMs: clock.wallMs(), days: 5 });
  return new MutualTls({ ...issued, ca: authority.certificate, clock });
};
const [node, person] = [await tlsOf("master"), await tlsOf("client")];

const addWorker = (cluster: TestCluster, name: string, zone: string, hasPlainBlocks: boolean): Promise<Worker> =>
  cluster.addWorker(name, { place: `local/test/${zone}/${name}` as Place, worker: { tls: node, hasPlainBlocks } });

async function get(
  context: TestContext,
  clusterTls: MutualTls | undefined,
  worker: Worker,
  target: string,
  headers = {},
): Promise<{ status: number; body: Buffer }> {
  const client = new HttpClient({ clock, clusterTls });
  context.after(() => client.close());
  const response = await client.request({ method: "GET", url: `http://${worker.address().data}${target}`, headers });
  return { status: response.status, body: await response.bytes(100 * testBlockBytes) };
}

for (const [what, zone, isOnThere, isPlain] of [
  ["in plain text inside a zone", "a", true, true],
  ["over TLS between zones", "b", true, false],
  ["over TLS if the sender does not have the setting", "a", false, false],
] as const) {
  test(`blocks travel ${what}`, (context) =>
    withCluster(async (cluster) => {
      const checks = context.mock.method(PlainBlocks.prototype, "check");
      const holder = await addWorker(cluster, "w1", zone, isOnThere);
      const { file, bytes } = cluster.addFile(3 * testBlockBytes);
      await get(context, node, holder, `/v1/files/${file.id}`);
      await cluster.until(
        "the master knows",
        () => cluster.master.holdings.get(holder.id)?.get(file.id)?.complete === true,
      );
      const reader = await addWorker(cluster, "w2", "a", true);
      await cluster.until("both know each other", () => holder.members.version === cluster.master.list.version);
      assert.ok((await get(context, node, reader, `/v1/files/${file.id}`)).body.equals(bytes));
      assert.equal(cluster.origin.originBytes(), bytes.length);
      assert.equal(checks.mock.calls.filter(({ error }) => error === undefined).length, isPlain ? 3 : 0);
    }));
}

test("a plain connection gets only blocks, and only with a worker's token from inside the zone", (context) =>
  withCluster(async (cluster) => {
    const worker = await addWorker(cluster, "w1", "a", true);
    const { file, bytes } = cluster.addFile(testBlockBytes);
    await get(context, node, worker, `/v1/files/${file.id}`);
    await addWorker(cluster, "far", "b", true);
    await cluster.until("both know each other", () => worker.members.version === cluster.master.list.version);
    assert.equal((await get(context, person, worker, "/v1/plain-token")).status, 401);
    assert.equal((await get(context, undefined, worker, "/v1/plain-token")).status, 400);
    const headers = { "x-headpond-plain-token": (await get(context, node, worker, "/v1/plain-token")).body.toString() };
    const block = `/v1/plain-blocks/${file.id}/0`;
    assert.equal((await get(context, undefined, worker, `${block}?by=w1`)).status, 401);
    assert.equal(
      (await get(context, undefined, worker, `${block}?by=w1`, { "x-headpond-plain-token": "x" })).status,
      401,
    );
    assert.equal((await get(context, undefined, worker, `${block}?by=far`, headers)).status, 401);
    assert.equal((await get(context, undefined, worker, `/v1/files/${file.id}`, headers)).status, 400);

    const first = await cluster.request(worker, "GET", `${block}?by=w1`, headers);
    assert.ok((await first.bytes(testBlockBytes)).equals(bytes));
    const onSameConnection = await cluster.request(worker, "GET", `/v1/files/${file.id}?by=w1`, headers);
    await onSameConnection.bytes(10_000);
    assert.deepEqual([cluster.http.connectionCount, onSameConnection.status], [1, 404]);
  }));
