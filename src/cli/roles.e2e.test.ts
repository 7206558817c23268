/** Checks the modules that a role's process loads. Unused ones cost CPU time at each start, and memory permanently. */

import assert from "node:assert/strict";
import { mkdtemp, readFile, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { test } from "node:test";
import { startConfiguredRole } from "../testing/processes/role-process.ts";

const skip = process.platform === "linux" ? false : "the libraries of a process are read from /proc";

test("a worker does not load the store of masters", { skip, timeout: 60_000 }, async () => {
  const directory = await mkdtemp(join(tmpdir(), "headpond-roles-"));
  const anyPort = "127.0.0.1:0";
  const configs = {
    master: { master: { dir: join(directory, "m1"), rpc: anyPort, http: anyPort } },
    worker: {
      worker: { masters: [anyPort], data: anyPort, http: anyPort, dirs: [{ path: join(directory, "w1") }] },
    },
  };
  try {
    for (const role of ["master", "worker"] as const) {
      const { process } = await startConfiguredRole(role, role, directory, configs[role]);
      try {
        assert.equal(/lmdb/.test(await readFile(`/proc/${process.pid}/maps`, "utf8")), role === "master", role);
      } finally {
        await process.stop();
      }
    }
  } finally {
    await rm(directory, { recursive: true });
  }
});
