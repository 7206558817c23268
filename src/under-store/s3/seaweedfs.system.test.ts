/** The store contract and a rollout on a versioned SeaweedFS bucket. */

import assert from "node:assert/strict";
import { readFile } from "node:fs/promises";
import { join } from "node:path";
import { after, test } from "node:test";
import { NodeDisk } from "../../io/disk/node-disk.ts";
import { silentLogger } from "../../io/logger.ts";
import { Metrics } from "../../io/metrics.ts";
import { NodeClock } from "../../io/node-clock.ts";
import { bodyOf, holdsUnderStoreContract } from "../../testing/contracts/under-store.ts";
import { withCluster, writeModel } from "../../testing/processes/cluster.ts";
import { findSeaweedFs, startSeaweedFs } from "../../testing/processes/seaweedfs.ts";
import { openUnderStore } from "../open.ts";

const found = await findSeaweedFs();
if ("missing" in found) test("s3 against SeaweedFS", { skip: found.missing }, () => {});
else {
  const { options, close } = await startSeaweedFs(found.binary, "bucket");
  after(close);
  const dependencies = { disk: new NodeDisk(), clock: new NodeClock(), logger: silentLogger, metrics: new Metrics() };
  let prefixes = 0;

  holdsUnderStoreContract({
    name: "s3 (SeaweedFS)",
    writable: true,
    writeSizes: [],
    keepsDirectories: true,
    // It takes a backslash for a slash, and adds a suffix to the name of a versioned object.
    impossibleNames: ["back\\slash", `${"n".repeat(251)}.bin`],
    open: async () => {
      const store = await openUnderStore(`s3://bucket/${++prefixes}`, options, { ...dependencies, environment: {} });
      const seed = async (key: string, bytes: Uint8Array) =>
        void (await store.write(key, { body: bodyOf(bytes, 1 << 20) }));
      return { store, seed, close: () => store.close() };
    },
  });

  test("syncs leave an alias and the plain name on the newest version", { timeout: 300_000 }, () =>
    withCluster(
      1,
      async ({ directory, run }) => {
        const ok = async (...args: string[]) => {
          const { code, stdout, stderr } = await run(...args);
          assert.equal(code, 0, `${args.join(" ")}: ${stderr}`);
          return stdout.trim();
        };
        await ok(
          "mount",
          "/models",
          "s3://bucket/models",
          "--option",
          ...Object.entries(options).map((pair) => pair.join("=")),
        );
        await ok("policy", "set", "chat", "--match", "/models/acme/chat", "--to", "all", "--alias", "prod");
        for (const weights of ["one", "two"]) {
          await writeModel(join(directory, weights), { "config.json": "{}", "model.onnx": weights });
          await ok("publish", join(directory, weights), "acme/chat", "--wait");
        }
        await ok("fs", "sync", "/models/acme/chat/v2");
        await ok("fs", "sync", "-R", "/models/acme/chat");
        for (const name of ["acme/chat@prod", "acme/chat"])
          assert.equal(await readFile(join(await ok("load", name, "--path"), "model.onnx"), "utf8"), "two", name);
      },
      { worker: () => ({ files: "ready" }) },
    ),
  );
}
