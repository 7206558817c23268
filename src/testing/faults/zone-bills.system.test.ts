import assert from "node:assert/strict";
import { mkdtemp, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { test } from "node:test";
import { runInNamespaces, whyNoNamespaces } from "../processes/network-namespaces.ts";
import { releaseOnly } from "../release-check.ts";

type Load = { wrong: string[] } & Record<
  "modelBytes" | "plannedDollars" | "ledgerDollars" | "storeBytes" | "zoneBytes",
  number
>;

/** AWS's list price between zones: $0.01 per 2^30 bytes at each end. */
const dollarsPerByte = 0.02 / 2 ** 30;

test("in three zones, the plan and the ledger match the price of the bytes on the links", {
  skip: releaseOnly || whyNoNamespaces(),
  timeout: 400_000,
}, async (t) => {
  const directory = await mkdtemp(join(tmpdir(), "headpond-zones-"));
  t.after(() => rm(directory, { recursive: true, force: true }));
  const lines: string[] = [];
  const program = new URL("zone-bills.ts", import.meta.url);
  const { code, log } = await runInNamespaces(program, [directory], { onLine: (line) => lines.push(line) });
  assert.equal(code, 0, log);
  const [cost = assert.fail(log), speed = assert.fail(log)] = lines
    .filter((line) => line.startsWith("{"))
    .map((line) => JSON.parse(line) as Load);
  t.diagnostic(JSON.stringify([cost, speed]));
  assert.deepEqual([cost.wrong, speed.wrong], [[], []]);

  assert.deepEqual([cost.plannedDollars, cost.ledgerDollars], [0, 0]);
  assert.ok(cost.zoneBytes < cost.modelBytes / 1000, `only control traffic crosses zones, not ${cost.zoneBytes} B`);
  assert.ok(cost.storeBytes < 3.15 * cost.modelBytes, "each zone reads the bucket once");

  const billed = speed.zoneBytes * dollarsPerByte;
  assert.ok(speed.storeBytes < 1.5 * speed.modelBytes, "the zones share the origin's bytes");
  assert.ok(Math.abs(speed.ledgerDollars / billed - 1) < 0.02, `ledger $${speed.ledgerDollars}, links $${billed}`);
  // On a starved machine a zone can time out on another and read the bucket instead, which the plan cannot foresee.
  const rerouted = Math.max(0, speed.storeBytes - speed.modelBytes) * dollarsPerByte;
  assert.ok(
    Math.abs(speed.plannedDollars / (billed + rerouted) - 1) < 0.02,
    `plan $${speed.plannedDollars}, links $${billed}`,
  );
});
