import assert from "node:assert/strict";
import { test } from "node:test";
import { noEngines } from "../../base/models/engine-counts.ts";
import { type WorkloadReportRow, workloadLimits } from "../../base/models/workload-report.ts";
import type { Path } from "../../base/path.ts";
import { silentLogger } from "../../io/logger.ts";
import type { Command } from "../../namespace/command.ts";
import { ManualClock } from "../../testing/memory/manual-clock.ts";
import type { StoredDocumentsParts } from "../policies/stored-documents.ts";
import { Terms } from "../state/term.ts";
import { WorkloadTable } from "./workload-table.ts";

const chat = "/models/acme/chat" as Path;
const sql = "/models/acme/sql" as Path;

function rowOf(name: string, more: Partial<WorkloadReportRow> = {}): WorkloadReportRow {
  const pods = { wantedPods: 2, readyPods: 2, otherPods: 0, engines: { ...noEngines, ready: 2 } };
  return { workload: `Deployment/team/${name}`, model: chat, alias: "prod", ...pods, state: "available", ...more };
}

function start() {
  const clock = new ManualClock();
  const terms = new Terms({ clock, logger: silentLogger });
  const settings = new Map<string, string>();
  const written: string[] = [];
  const propose = async (command: Command) => {
    assert.ok(command.kind === "set-setting");
    written.push(command.key);
    if (command.value === null) settings.delete(command.key);
    else settings.set(command.key, command.value);
  };
  const documents = {
    setting: (key: string) => settings.get(key),
    settings: (prefix: string) =>
      Array.from(settings, ([key, value]) => ({ key, value })).filter(({ key }) => key.startsWith(prefix)),
  };
  const parts = { terms, documents: () => documents, proposer: { propose, nowMs: () => clock.wallMs() } };
  const table = new WorkloadTable({
    ...(parts as unknown as StoredDocumentsParts),
    clock,
  });
  const changed: Path[] = [];
  table.onChange((model) => changed.push(model));
  terms.begin();
  const elect = () => terms.end().then(() => terms.begin());
  return { table, clock, written, changed, elect };
}

test("only a change is announced, and only a change of followers is journaled", async () => {
  const { table, clock, written, changed } = start();
  const other = rowOf("b", { model: sql });
  await table.receive({ rows: [rowOf("a"), other] });
  await table.receive({ rows: [other, rowOf("a")] });
  assert.deepEqual(changed.splice(0), [chat, sql]);
  await table.receive({ rows: [rowOf("a", { state: "progressing" }), other] });
  assert.deepEqual([changed.splice(0), written.length], [[chat], 2]);
  await clock.advance(workloadLimits.staleMs);
  assert.deepEqual(table.of(sql), [{ ...other, ageMs: workloadLimits.staleMs }]);
  await table.receive({ rows: [other] });
  assert.deepEqual([changed, table.all().length, written.length], [[chat, sql], 1, 3]);
});

test("a new leader knows the followers, and counts none as available until the controller reports", async () => {
  const { table, elect } = start();
  await table.receive({ rows: [rowOf("a", { commit: "1" }), rowOf("b")] });
  await elect();
  const unknown = (name: string) => {
    const { engines: _, ...row } = rowOf(name, { wantedPods: 0, readyPods: 0, state: "progressing" });
    return row;
  };
  assert.deepEqual(table.of(chat), [unknown("a"), unknown("b")]);
  await table.receive({ rows: [], incomplete: ["Deployment/team/b"] });
  assert.deepEqual(table.all(), [unknown("b")]);
  await table.receive({ rows: [] });
  await elect();
  assert.deepEqual(table.all(), []);
});

test("an update replaces a row, and adds none", async () => {
  const { table } = start();
  await table.receive({ rows: [rowOf("a")] });
  await table.receive({ rows: [], updates: ["a", "b"].map((name) => rowOf(name, { state: "failed" })) });
  assert.deepEqual(table.all(), [{ ...rowOf("a", { state: "failed" }), ageMs: 0 }]);
});

test("a new leader knows whose ranks wait for the controller, until their workloads are forgotten", async () => {
  const { table, elect } = start();
  const rows = [rowOf("a"), rowOf("b")];
  const set = rows.map(({ workload }, i) => ({ workload, uid: "", bases: [], progress: [], needsController: i > 0 }));
  await table.records.change({ set, remove: [] });
  await table.receive({ rows });
  await elect();
  assert.deepEqual(table.dependents(), ["Deployment/team/b"]);
  await table.receive({ rows: [] });
  assert.deepEqual(table.dependents(), []);
});
