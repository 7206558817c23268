import assert from "node:assert/strict";
import { test } from "node:test";
import type { MasterStatus } from "../base/cluster.ts";
import { memberColumns } from "./cluster.ts";
import { Output } from "./core/output.ts";

const output = new Output({ json: false, streams: { out: process.stdout, err: process.stderr }, noColour: true });
const shown = (title: string, row: Partial<MasterStatus>): string | undefined =>
  memberColumns(output)
    .find((column) => column.title === title)
    ?.value(row as MasterStatus);

test("a digest of an earlier entry is shown with its index, so that a busy cluster does not look diverged", () => {
  const digest = (digestIndex: number | undefined): string | undefined =>
    shown("DIGEST", {
      appliedIndex: 199,
      digest: "e0dc75857d796c09",
      ...(digestIndex === undefined ? {} : { digestIndex }),
    });
  assert.equal(digest(199), "e0dc75857d796c09");
  assert.equal(digest(undefined), "e0dc75857d796c09");
  assert.equal(digest(197), "e0dc75857d796c09 at 197");
});

test("a master that does not participate is shown with the reason, not as a standby", () => {
  const row: Partial<MasterStatus> = { role: "standby", voter: true, reachable: true };
  assert.equal(shown("ROLE", row), "standby");
  assert.equal(shown("ROLE", { ...row, notReady: "m2 has another disk" }), "not ready");
  assert.equal(
    shown("PROBLEMS", { ...row, notReady: "m2 has another disk", problems: ["its clock is off"] }),
    "m2 has another disk; its clock is off",
  );
});
