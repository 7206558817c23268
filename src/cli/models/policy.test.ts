import assert from "node:assert/strict";
import { test } from "node:test";
import type { WorkerId } from "../../base/ids.ts";
import type { PlannedStep } from "../../base/models/policies.ts";
import type { Place } from "../../base/place.ts";
import { bytesFreedBy, emptySelectionWarning } from "./policy.ts";

test("the confirmation of a policy covers only what that policy frees", () => {
  const step = (kind: PlannedStep["kind"], policy: string, bytes: number): PlannedStep => ({
    kind,
    policy,
    bytes,
    model: "/models/acme/chat" as PlannedStep["model"],
    path: "/models/acme/chat/v1" as PlannedStep["path"],
    commit: "9f2c",
    workers: [],
  });
  const steps = [step("free", "chat", 5), step("free", "tiny", 7), step("free", "tiny", 1), step("load", "tiny", 9)];
  assert.equal(bytesFreedBy("tiny", { steps }), 8);
  assert.equal(bytesFreedBy("new", { steps }), 0);
});

test("a policy for locations without workers is accepted with a warning", () => {
  const workers = [{ id: "w1" as WorkerId, place: "aws/us-east-1/a/h1" as Place }];
  assert.equal(emptySelectionWarning("region=aws/us-east-1", workers), undefined);
  assert.match(emptySelectionWarning("region=us-east1", workers) ?? "", /no worker is there.* in aws\/us-east-1$/);
  assert.match(emptySelectionWarning("all", []) ?? "", /in no place$/);
});
