import assert from "node:assert/strict";
import { spawnSync } from "node:child_process";
import { mkdtemp, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { test } from "node:test";
import { installedPackage } from "../processes/installed-package.ts";
import { runInNamespaces, whyNoNamespaces } from "../processes/network-namespaces.ts";

const skip =
  whyNoNamespaces() ||
  (spawnSync("systemd-analyze", ["--version"]).status !== 0 && "systemd-analyze is not installed (Debian: systemd)");

test("the page for machines gives a closed cluster that survives an erased cache disk and a restore", {
  skip,
  timeout: 280_000,
}, async (t) => {
  const directory = await mkdtemp(join(tmpdir(), "headpond-deploy-"));
  t.after(() => rm(directory, { recursive: true, force: true }));
  const outcomes: string[] = [];
  const { code, log } = await runInNamespaces(
    new URL("./deploy-page.ts", import.meta.url),
    [directory, (await installedPackage()).directory],
    { onLine: (line) => outcomes.push(line), signal: t.signal, isOpen: false },
  );
  assert.equal(code, 0, log);
  assert.deepEqual(outcomes, ["set up", "cache disk erased", "restored"]);
});
