/**
 * Data from the first release (commit 4815cb3) is read unchanged. A log of 650 random commands gives the same tree and
 * digest as it did there, so masters of both releases agree during an upgrade. Its checkpoint opens, and can continue
 * at the newest level.
 */

import assert from "node:assert/strict";
import { readFile, writeFile } from "node:fs/promises";
import { test } from "node:test";
import { gunzipSync } from "node:zlib";
import type { FileStatus } from "../base/file.ts";
import type { Path } from "../base/path.ts";
import { NamespaceHarness, ok } from "../testing/namespace-harness.ts";
import { verifyStore } from "../testing/verify-store.ts";
import { featureLevelMax } from "./feature-level.ts";

type Released = { readonly digest: string; readonly tree: readonly FileStatus[]; readonly log: readonly string[] };

async function released(name: string): Promise<Buffer> {
  return gunzipSync(await readFile(new URL(`./testdata/${name}.gz`, import.meta.url)));
}

const { digest, tree, log } = JSON.parse((await released("log-4815cb3.json")).toString("utf8")) as Released;

function treeOf({ namespace }: NamespaceHarness): unknown {
  return JSON.parse(JSON.stringify([...namespace.walk("/" as Path, 100)].flat()));
}

test("a log of the first release gives the state that it gave there", async () => {
  const harness = await NamespaceHarness.open("memory");
  harness.log.push(...log.map((entry) => Buffer.from(entry, "base64")));
  harness.replay();
  assert.equal(harness.namespace.digest(), digest);
  assert.deepEqual(treeOf(harness), tree);
  await harness.close();
});

test("a checkpoint of the first release opens, and continues at the newest feature level", async () => {
  const harness = await NamespaceHarness.open("lmdb");
  const path = harness.path("checkpoint");
  await writeFile(path, await released("checkpoint-4815cb3"));
  await harness.namespace.reset(path);
  harness.log.push(...log.map((entry) => Buffer.from(entry, "base64")));
  assert.equal(harness.namespace.digest(), digest);
  assert.deepEqual(treeOf(harness), tree);
  ok(harness.run("set-feature-level", { level: featureLevelMax }));
  while (ok(harness.run("reclaim", { limit: 5 })).more);
  await harness.namespace.flush();
  assert.deepEqual(verifyStore(harness.store), []);
  await harness.close();
});
