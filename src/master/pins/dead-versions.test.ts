/** Unreadable versions are dead, and versions that are still being written are not. */

import assert from "node:assert/strict";
import { it } from "node:test";
import { fileVersionId, type MountId } from "../../base/ids.ts";
import type { Path } from "../../base/path.ts";
import { contentsLevel } from "../../namespace/feature-level.ts";
import { NamespaceHarness, ok, Shell } from "../../testing/namespace-harness.ts";
import { lifeOf } from "./dead-versions.ts";

it("a write over a file that is cached under another id is not freed", async () => {
  const harness = await NamespaceHarness.open("memory");
  const shell = new Shell(harness);
  ok(harness.run("set-feature-level", { level: contentsLevel }));
  const { inodeId: directoryInodeId, mountId } = ok(shell.mount("/a"));
  const digest = { algorithm: "sha256" as const, value: "a".repeat(64) };
  const rows = ["one", "two"].map((name) => {
    return { name, kind: "file" as const, sizeBytes: 100, etag: "a", modifiedMs: 1, digest };
  });
  const { version: listingBeganVersion } = harness.namespace;
  ok(harness.run("sync-rows", { mountId: mountId as MountId, directoryInodeId, listingBeganVersion, rows }));
  const { inodeId, cachedAs } = harness.namespace.stat("/a/two" as Path);
  assert.notEqual(cachedAs, undefined);
  const { contentVersion } = ok(shell.create("/a/two", { exclusive: false, forWriting: true }));

  const lives = [1, contentVersion].map((each) =>
    lifeOf({ id: fileVersionId(inodeId, each), inodeId, contentVersion: each }, harness.namespace),
  );
  assert.deepEqual(lives, ["dead", "uncommitted"]);
  await harness.close();
});
