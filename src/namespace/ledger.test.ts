import assert from "node:assert/strict";
import { test } from "node:test";
import { type EgressRow, egressAmountNames } from "../base/egress/egress.ts";
import { Random } from "../base/random.ts";
import { dayMs, hourMs } from "../base/units.ts";
import { code, NamespaceHarness, ok } from "../testing/namespace-harness.ts";
import { verifyStore } from "../testing/verify-store.ts";
import { foldedRowsMax, ledgerRowsMax, otherRowsMax } from "./apply/egress.ts";

const startMs = Date.UTC(2027, 0, 31, 22);

function row(fields: Partial<EgressRow> = {}): EgressRow {
  return {
    hourMs: startMs,
    mount: "/models",
    store: "s3://weights",
    model: "/models/acme/tiny",
    version: "",
    from: "aws/us-east-1",
    to: "gcp/us-central1",
    way: "store",
    bytes: 1000,
    microDollars: 90,
    copyBytes: 2000,
    copyMicroDollars: 180,
    ...fields,
  };
}

function sums({ namespace }: NamespaceHarness, sinceMs = 0, untilMs = Number.MAX_SAFE_INTEGER): number[] {
  const rows = [...namespace.ledger.between(sinceMs, untilMs)];
  return egressAmountNames.map((name) => rows.reduce((sum, each) => sum + each[name], 0));
}

test("a report is in the ledger once, however often it is sent", async () => {
  const harness = await NamespaceHarness.open("memory");
  const reported = { reports: [["m1", 1]] as const, rows: [row()], timeMs: startMs };
  ok(harness.run("record-egress", reported));
  const again = harness.run("record-egress", reported);
  assert.equal(code(again), "version-mismatch");
  assert.deepEqual(again.ok ? {} : again.error.details, { meter: "m1", sequence: 1 });
  // If it is repeated together with new counts, none of it counts.
  const mixed = harness.run("record-egress", {
    reports: [
      ["m2", 1],
      ["m1", 1],
    ],
    rows: [row(), row()],
  });
  assert.equal(code(mixed), "version-mismatch");
  assert.equal(harness.namespace.ledger.reported("m2"), 0);
  assert.deepEqual(sums(harness), [1000, 90, 2000, 180]);
  ok(harness.run("record-egress", { reports: [["m1", 5]], rows: [row()] }));
  assert.deepEqual(sums(harness), [2000, 180, 4000, 360]);
  assert.equal([...harness.namespace.ledger.between(0, startMs + 1)].length, 1);
  await harness.close();
});

test("old hours become days and old days months, and no sum changes", async () => {
  const harness = await NamespaceHarness.open("memory");
  const random = new Random(7);
  let sequence = 0;
  let expected = 0;
  const ofJanuary = { bytes: 0 };
  for (let day = 0; day < 150; day++) {
    const timeMs = startMs + day * dayMs + random.between(0, 1) * hourMs;
    const rows = Array.from({ length: random.between(1, 30) }, (_, i) =>
      row({ hourMs: timeMs - (timeMs % hourMs), model: `/models/m${i}`, bytes: random.between(0, 10 ** 9) }),
    );
    for (const { bytes, hourMs: atMs } of rows) {
      expected += bytes;
      if (atMs < Date.UTC(2027, 1, 1)) ofJanuary.bytes += bytes;
    }
    ok(harness.run("record-egress", { reports: [["m", ++sequence]], rows, timeMs }));
    assert.equal(sums(harness)[0], expected, `day ${day}`);
  }
  for (let i = 0; i < 30; i++) ok(harness.run("record-egress", { reports: [["m", ++sequence]], rows: [] }));
  assert.equal(sums(harness)[0], expected);
  assert.equal(sums(harness, startMs, Date.UTC(2027, 1, 1))[0], ofJanuary.bytes);
  const kinds = new Set([...harness.namespace.ledger.between(0, Number.MAX_SAFE_INTEGER)].map(({ kind }) => kind));
  assert.deepEqual([...kinds], ["hour", "day", "month"]);
  // A late report still belongs to its own period.
  ok(harness.run("record-egress", { reports: [["late", 1]], rows: [row({ bytes: 5 })] }));
  assert.equal(sums(harness, startMs, Date.UTC(2027, 1, 1))[0], ofJanuary.bytes + 5);
  await harness.namespace.flush();
  assert.deepEqual(verifyStore(harness.store), []);
  await harness.close();
});

test("the number of rows is bounded, and the excess is summed up as other", async () => {
  const harness = await NamespaceHarness.open("memory");
  const count = 1500;
  const rows = Array.from({ length: count }, (_, i) =>
    row({ model: `/models/m${i}`, from: `aws/r${i % 400}`, bytes: 1 }),
  );
  ok(harness.run("record-egress", { reports: [["m", 1]], rows, timeMs: startMs }));
  const kept = [...harness.namespace.ledger.between(0, startMs + 1)];
  assert.equal(sums(harness)[0], count);
  assert.equal(kept.length, ledgerRowsMax.hour + otherRowsMax + 1);
  assert.equal(kept.filter(({ model }) => model === "other").length, otherRowsMax + 1);
  // Folding makes one day of them, in steps.
  for (let i = 2; i < 3 + kept.length / foldedRowsMax; i++) {
    ok(harness.run("record-egress", { reports: [["m", i]], rows: [], timeMs: startMs + 20 * dayMs }));
    assert.equal(sums(harness)[0], count);
  }
  assert.deepEqual(
    [...new Set([...harness.namespace.ledger.between(0, startMs + 1)].map(({ kind }) => kind))],
    ["day"],
  );
  await harness.close();
});

test("a report from the future counts as current, and an invalid one is refused", async () => {
  const harness = await NamespaceHarness.open("memory");
  ok(harness.run("record-egress", { reports: [["m", 1]], rows: [row({ hourMs: startMs + dayMs })], timeMs: startMs }));
  assert.equal(sums(harness, startMs, startMs + hourMs)[0], 1000);
  for (const bytes of [-1, 0.5, Number.NaN]) {
    assert.equal(code(harness.run("record-egress", { reports: [["m", 2]], rows: [row({ bytes })] })), "invalid");
  }
  assert.equal(code(harness.run("record-egress", { reports: [["", 2]], rows: [] })), "invalid");
  await harness.close();
});

test("a reservation stays until it is replaced", async () => {
  const harness = await NamespaceHarness.open("memory");
  const aside = { budget: "b", meter: "m", periodMs: startMs, amount: 7 };
  ok(harness.run("record-egress", { reports: [], rows: [], aside: [aside] }));
  assert.deepEqual(harness.namespace.ledger.reservations(), [aside]);
  ok(harness.run("record-egress", { reports: [], rows: [], aside: [{ ...aside, amount: 0 }] }));
  assert.deepEqual(harness.namespace.ledger.reservations(), []);
  await harness.close();
});
