import assert from "node:assert/strict";
import { test } from "node:test";
import type { WorkerId } from "../../base/ids.ts";
import type { PlannedStep } from "../../base/models/policies.ts";
import type { Place } from "../../base/place.ts";
import { bytesFreedBy, emptySelectionWarning } from "./policy.ts";
import { patchedFlags } from "./policy-patch.ts";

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

test("a patch treats a placement as one option, and a selection as three", () => {
  const stored = { match: ["/models/a"], to: "3", pin: false, selection: { weights: "auto", exclude: ["a"] } };
  const patched = patchedFlags(stored, { pin: true, to: "all", exclude: ["b"] });
  assert.deepEqual(patched, { to: "all", pin: false, weights: "auto", include: [], exclude: ["b"] });
  const all = { ...stored, selection: { include: ["*"] } };
  assert.deepEqual(patchedFlags(all, { weights: "auto" })["include"], []);
  const { pin, replicas } = patchedFlags(stored, { unset: ["no-pin", "to", "auto-abort"] });
  assert.deepEqual([pin, replicas], [undefined, undefined]);
  assert.throws(() => patchedFlags(stored, { unset: ["match"] }), /cannot unset match/);
  assert.throws(() => patchedFlags(stored, { unset: ["keep"], keep: "2" }), /both set and unset/);
});
