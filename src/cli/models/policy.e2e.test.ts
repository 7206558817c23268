/** `policy set` against a real process: patches, and the policy that the manual's steps leave. */

import assert from "node:assert/strict";
import { mkdtemp, readFile, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { test } from "node:test";
import type { Policy, StoredPolicy } from "../../base/models/policies.ts";
import { reusedCli } from "../../testing/processes/reused-cli.ts";
import { freePortBlock, startRole } from "../../testing/processes/role-process.ts";

const { runCli } = reusedCli();

test("policy set", { timeout: 120_000 }, async (context) => {
  const directory = await mkdtemp(join(tmpdir(), "headpond-policy-"));
  const port = await freePortBlock(40);
  const up = await startRole("up", ["up", "--dir", join(directory, "data"), "--port-base", `${port}`, "--hub", "off"]);
  context.after(async () => {
    await up.process.stop("SIGKILL");
    await rm(directory, { recursive: true, force: true });
  });
  const cli = (words: string) =>
    runCli(["policy", "set", ...words.split(" "), "--json", "--masters", `127.0.0.1:${port}`], directory);
  const set = async (words: string): Promise<Policy> => {
    const { code, stdout, stderr } = await cli(words);
    assert.equal(code, 0, stdout + stderr);
    const { version: _, changedMs: __, ...policy } = JSON.parse(stdout) as StoredPolicy;
    return policy;
  };

  await context.test("no step of the manual removes an option of an earlier one", async () => {
    let policy: Partial<Policy> = {};
    for (const name of ["publishing", "rollouts", "sites"]) {
      const page = await readFile(new URL(`../../../docs/guides/${name}.md`, import.meta.url), "utf8");
      for (const [, words = ""] of page.matchAll(/^(?:\$ )?headpond policy set (.*)/gm)) {
        const next = await set(words);
        assert.partialDeepStrictEqual(next, policy, words);
        policy = next;
      }
    }
    assert.partialDeepStrictEqual(policy, { to: "all", autoAbort: true, waitForSitesMs: 300_000 });
  });

  await context.test("--patch changes only what it names, and without it the policy is replaced", async () => {
    const { marker: _, ...kept } = await set(
      "p --match /models/a/b --to zone=a,2 --keep 3 --no-pin --free --make-room --ttl 90d --priority 0 --alias prod " +
        "--marker DONE --weights onnx --sites eu,us --site-to 1 --wait-for-sites --wave eu:approve us:90s " +
        "--auto-abort --abort-window 1h --verdict-teams chat,user:alice",
    );
    assert.deepEqual(await set("p --patch --replicas 4 --unset marker"), { ...kept, to: "zone=a,4" });
    assert.deepEqual(kept.verdictTeams, ["chat", "user:alice"]);
    assert.equal((await set("p --patch --unset verdict-teams")).verdictTeams, undefined);
    assert.equal((await set("p --match /models/a/b")).autoAbort, undefined);
  });

  await context.test("a patch needs a policy, and anything else needs --match", async () => {
    assert.equal((await cli("absent --patch --keep 2")).code, 3);
    assert.equal((await cli("p --keep 2")).code, 2);
  });
});
