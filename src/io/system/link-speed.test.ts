import assert from "node:assert/strict";
import { mkdirSync, mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { test } from "node:test";
import { linkBytesPerSecond } from "./link-speed.ts";

test("only physical interfaces that are up count, and one without a speed makes the total unknown", (t) => {
  const root = mkdtempSync(join(tmpdir(), "headpond-links-"));
  t.after(() => rmSync(root, { recursive: true }));
  const add = (name: string, speed: number, state: string, isPhysical = true): void => {
    mkdirSync(join(root, name, isPhysical ? "device" : ""), { recursive: true });
    writeFileSync(join(root, name, "speed"), `${speed}\n`);
    writeFileSync(join(root, name, "operstate"), `${state}\n`);
  };
  add("veth0", 10_000, "up", false);
  assert.equal(linkBytesPerSecond(root), undefined);
  add("eth0", 25_000, "up");
  add("eth1", 25_000, "up");
  add("eth2", -1, "down");
  assert.equal(linkBytesPerSecond(root), 6.25e9);
  add("eth3", -1, "up");
  assert.equal(linkBytesPerSecond(root), undefined);
});
