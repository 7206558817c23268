import { execFile } from "node:child_process";
import { join } from "node:path";
import { test } from "node:test";
import { promisify } from "node:util";
import { withGate } from "./gate.ts";

test("the gate passes its tests in Python, with stalled, slow and idle clients", async () => {
  const settings = { secret: "secret", apiKeys: [], startsClosed: true };
  const { environment: env } = withGate([], { PATH: process.env["PATH"] }, settings);
  await promisify(execFile)("python3", ["-B", join(import.meta.dirname, "headpond_gate_test.py")], { env });
});
