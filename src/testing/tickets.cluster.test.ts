/**
 * Data transfers with access control on: workers serve each other, and clients with a ticket for exactly that content.
 */

import assert from "node:assert/strict";
import { after, before, test } from "node:test";
import { connect, type HeadpondClient } from "../client/connect.ts";
import { digestHex } from "../io/hash/hash.ts";
import { ticketHeader } from "../rpc/access-updates.ts";
import { masterService } from "../rpc/master-service.ts";
import { eventually } from "./fixtures/master.ts";
import { MemoryCluster } from "./memory/cluster.ts";

const weights = Buffer.alloc(3 * 2 ** 20, "weights");
let cluster: MemoryCluster;
let ann: HeadpondClient;

before(async () => {
  cluster = await MemoryCluster.start({ workers: [{}, {}] });
  cluster.put("/models/open/a", weights);
  cluster.put("/models/open/b", weights.subarray(1));
  cluster.put("/models/secret/c", "secret");
  await cluster.master.client.call(masterService.methods.changeAccess, {
    isOn: true,
    addCredentials: ["root", "ann"].map((name) => ({ id: name, name, hash: digestHex("sha256", name) })),
    grant: [
      { to: "root", right: "admin", path: "/" },
      { to: "ann", right: "write", path: "/models/open" },
    ],
  });
  ann = connect({ masters: cluster.masters, token: "hp_ann_ann" });
  await eventually("both workers know that access is on", async () => {
    // A worker closes the requests that it is serving when it learns of it.
    const answers = await Promise.all(cluster.workers.map(({ wire }) => ask(wire.address, "1-1").catch(() => 0)));
    return answers.every((status) => status === 401);
  });
});
after(async () => {
  await ann.close();
  await cluster.close();
});

/** The status that a worker answers a plain reader with. */
async function ask(data: string, id: string, ticket?: string, init: RequestInit = {}): Promise<number> {
  const headers = ticket === undefined ? {} : { [ticketHeader]: ticket };
  const response = await fetch(`http://${data}/v1/files/${id}`, { headers, ...init });
  await response.arrayBuffer();
  return response.status;
}

test("a permitted caller reads a file from any worker and writes it, and loads move it between workers", async () => {
  for (const { worker } of cluster.workers) {
    await using client = connect({
      masters: cluster.masters,
      token: "hp_ann_ann",
      preferredWorker: worker.address(),
    });
    const file = await client.open("/models/open/a");
    assert.deepEqual(Buffer.from(await file.read({ position: 7, length: 7 })), weights.subarray(7, 14));
    const chunks: Buffer[] = [];
    for await (const chunk of file.stream()) chunks.push(Buffer.from(chunk));
    assert.ok(Buffer.concat(chunks).equals(weights));
    // Without the ticket of an `open`, a new one is asked for.
    const again = client.openVersion(file.descriptor);
    assert.equal((await again.read({ position: 0, length: 4 })).length, 4);
  }
  await ann.write("/models/open/new", Buffer.from("mine"));
  assert.equal((await (await ann.open("/models/open/new")).read({ position: 0, length: 4 })).length, 4);
  await assert.rejects(ann.open("/models/secret/c"), { code: "denied" });
  const job = await ann.load("/models/open", { to: "all" });
  assert.equal((await job.done()).state, "succeeded");
});

test("a ticket is valid only unaltered, for one content, until it expires", async () => {
  const { methods } = masterService;
  const reader = cluster.master.connect("hp_ann_ann");
  const [{ wire }] = cluster.workers as [(typeof cluster.workers)[0]];
  try {
    const [a, b] = [
      await reader.call(methods.open, { path: "/models/open/a" }),
      await reader.call(methods.open, { path: "/models/open/b" }),
    ];
    const ticket = a.ticket as string;
    const [key = "", expires = "", caller = "", mac = ""] = ticket.split(".");
    assert.equal(await ask(wire.address, a.file.id, ticket), 200);
    assert.equal(await ask(wire.address, a.file.id, ticket), 200, "readers come back for more");
    for (const [what, id, shown] of [
      ["none", a.file.id, undefined],
      ["for another content", b.file.id, ticket],
      ["a longer life", a.file.id, [key, Number(expires) + 1, caller, mac].join(".")],
      ["another name", a.file.id, [key, expires, Buffer.from("root").toString("base64url"), mac].join(".")],
      ["another key", a.file.id, [b.ticket?.slice(0, 3), expires, caller, mac].join(".")],
      ["a cut one", a.file.id, ticket.slice(0, -1)],
      ["nonsense", a.file.id, "x"],
    ] as const) {
      assert.equal(await ask(wire.address, id, shown), 401, what);
    }
    for (const path of ["blocks/1-1/0", "holdings/1-1", "copies/1-1"]) {
      const response = await fetch(`http://${wire.address}/v1/${path}`, { headers: { [ticketHeader]: ticket } });
      assert.equal(response.status, 401, path);
    }
    const put = { method: "PUT", body: "x", headers: { [ticketHeader]: ticket } };
    const written = await fetch(`http://${wire.address}/v1/objects/1?key=secret/c&file=${a.file.id}`, put);
    assert.equal(written.status, 401, "to read is not to write");
  } finally {
    await reader.close();
  }
});
