/**
 * Masters, workers and clients of different releases talk to each other during an upgrade. The released layouts of all
 * messages are recorded in testdata/layouts, and the current ones must extend them.
 */

import assert from "node:assert/strict";
import { readdirSync, readFileSync } from "node:fs";
import { test } from "node:test";
import { oldestRelease } from "../base/releases.ts";
import {
  formatLayouts,
  incompatibilities,
  type Layouts,
  layoutsDirectory,
  layoutsOf,
  parseLayouts,
} from "../testing/rpc-layouts.ts";
import { codecOf, fieldsMinOf, layoutOf } from "./codec.ts";
import { masterService } from "./master-service.ts";
import { Reader } from "./message-reader.ts";
import { Writer } from "./message-writer.ts";
import type { AnyMethod } from "./method.ts";
import { workerService } from "./worker-service.ts";

const current = layoutsOf([masterService, workerService], layoutOf);

function recorded(file: string): Layouts {
  return parseLayouts(readFileSync(new URL(file, layoutsDirectory), "utf8"));
}

for (const file of readdirSync(layoutsDirectory)) {
  test(`the messages in ${file} are understood, and their release understands ours`, () => {
    assert.ok(recorded(file).size > 150);
    assert.deepEqual(incompatibilities(recorded(file), current), []);
  });
}

test("a request needs exactly the fields that the oldest release sends: later ones are marked as Appended", () => {
  const oldest = recorded(`${oldestRelease}.txt`);
  for (const { name, version, methods } of [masterService, workerService]) {
    for (const method of Object.values<AnyMethod>(methods)) {
      const fields = oldest.get(`${name}/${version}/${method.name}.request`);
      if (fields !== undefined) assert.equal(fieldsMinOf(method.request), fields.length, method.name);
    }
  }
});

test("recorded layouts read back unchanged, and allow only appended optional fields", () => {
  assert.deepEqual(parseLayouts(formatLayouts(current)), current);
  const problems = (now: string): string[] =>
    incompatibilities(parseLayouts("m a:string b?:number"), parseLayouts(now));
  assert.deepEqual(problems("m a:string b?:number c?:string"), []);
  for (const now of [
    "n",
    "m a:string",
    "m b?:number a:string",
    "m a:bytes b?:number",
    "m a:string b?:number c:string",
  ]) {
    assert.notDeepEqual(problems(now), [], now);
  }
});

test("a mount is also read from the map of named fields that 0.13.0 sends", () => {
  const mount = { id: 1, path: "/m", uri: "hf://a/b", readOnly: true, options: { sync: "1s" }, root: "snapshots/1" };
  const writer = new Writer(1024);
  writer.value(mount);
  const sent = new Reader().reset(writer.buffer, 0, writer.position);
  assert.deepEqual(codecOf(masterService.methods.mount.reply).decode(sent), mount);
});
