import assert from "node:assert/strict";
import { test } from "node:test";
import { ProgressRule, stalledMsMax } from "./progress-rule.ts";

test("a stall is a violation unless doctor fails and names the part at fault", async () => {
  const problem = { check: "worker w0", state: "problem", message: "/nvme1: its drive hangs" };
  const cases = [
    { code: 0, part: undefined, expected: /doctor finds nothing wrong/ },
    { code: 1, part: "/nvme0", expected: /doctor does not name \/nvme0/ },
    { code: 1, part: "/nvme1", expected: /^$/ },
  ];
  for (const { code, part, expected } of cases) {
    let nowMs = 0;
    const run = async () => ({ code, stdout: JSON.stringify([problem]), stderr: "", bytes: Buffer.alloc(0) });
    const rule = new ProgressRule({ run, partAtFault: () => part, nowMs: () => nowMs });
    for (const progress of [1, 2, 3]) {
      nowMs += stalledMsMax;
      assert.equal(await rule.check("a start", progress), undefined);
    }
    nowMs += stalledMsMax;
    assert.match((await rule.check("a start", 3)) ?? "", expected);
  }
});
