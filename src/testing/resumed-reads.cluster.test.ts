import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { test } from "node:test";
import { connect } from "../client/connect.ts";
import { originLimits } from "../worker/origin/source.ts";
import { MemoryCluster } from "./memory/cluster.ts";

test("a block that advances is resumed however often its store breaks off", async (context) => {
  const cluster = await MemoryCluster.start({ workers: [{ limits: { origin: { ...originLimits, backoffMs: 1 } } }] });
  const client = connect({ masters: cluster.masters });
  context.after(() => client.close().then(() => cluster.close()));
  const bytes = randomBytes(2_000_000);
  cluster.put("/models/a.bin", bytes);
  cluster.store("/models").inject({ operation: "read", times: 20, fault: { kind: "truncate", afterBytes: 70_000 } });
  await using file = await client.open("/models/a.bin");
  const chunks: Buffer[] = [];
  for await (const chunk of file.stream({ position: 1_900_000 })) chunks.push(Buffer.from(chunk));
  assert.ok(Buffer.concat(chunks).equals(bytes.subarray(1_900_000)));
});
