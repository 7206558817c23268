import assert from "node:assert/strict";
import { test } from "node:test";
import { LogControl } from "./log-control.ts";

test("a changed level reverts after the duration of the last change", (t) => {
  t.mock.timers.enable({ apis: ["setTimeout"] });
  const logs = new LogControl("warn", () => {});
  logs.change({ level: "info", durationMs: 1000 });
  logs.change({ level: "debug", durationMs: 5000 });
  t.mock.timers.tick(4999);
  assert.equal(logs.status().level, "debug");
  t.mock.timers.tick(1);
  assert.deepEqual(logs.status(), { level: "warn", configured: "warn" });
  assert.match(logs.recentLines().at(-1) ?? "", /"from":"debug","to":"warn"/);
});

test("recent lines are bounded, and debug output displaces no error", () => {
  const logs = new LogControl("debug", () => {});
  logs.logger.child({ part: "a" }).error("the cause");
  for (let i = 0; i < 2000; i++) logs.logger.debug("noise", { i, text: "x".repeat(1000) });
  logs.logger.debug("x".repeat(100_000));
  const lines = logs.recentLines();
  assert.ok(lines.join("").length < 600_000);
  assert.match(lines[0] ?? "", /the cause/);
  assert.match(lines.at(-2) ?? "", /"i":1999/);
  assert.match(lines.at(-1) ?? "", /left out a line/);
});
