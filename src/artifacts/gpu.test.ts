import assert from "node:assert/strict";
import { mkdirSync, mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { test } from "node:test";
import { findAccelerators } from "./gpu.ts";

test("each kind of accelerator on the bus is found once, without bridges and consoles", async (t) => {
  const bus = mkdtempSync(join(tmpdir(), "headpond-pci-"));
  t.after(() => rmSync(bus, { recursive: true }));
  const devices = [
    { class: "0x030200", vendor: "0x10de", device: "0x2330" },
    { class: "0x030200", vendor: "0x10de", device: "0x2330" },
    { class: "0x068000", vendor: "0x10de", device: "0x22a3" },
    { class: "0x030000", vendor: "0x1a03", device: "0x2000" },
    { class: "0x120000", vendor: "0x1002", device: "0x74a1" },
  ];
  for (const [i, fields] of devices.entries()) {
    mkdirSync(join(bus, String(i)));
    for (const [name, value] of Object.entries(fields)) writeFileSync(join(bus, String(i), name), `${value}\n`);
  }
  assert.deepEqual((await findAccelerators(bus)).ids, ["1002-74a1", "10de-2330"]);
});
