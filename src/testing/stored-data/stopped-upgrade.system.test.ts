/**
 * The upgrade with a stop of docs/operations/upgrade.md, with real processes. It runs release 0.4.0 itself, because the
 * files of an unpacked store would have other inode numbers, and so other etags.
 */

import assert from "node:assert/strict";
import { mkdtempDisposable, rm, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { test } from "node:test";
import { connect, type HeadpondClient } from "../../client/connect.ts";
import { digestHex } from "../../io/hash/hash.ts";
import { featureLevelMax } from "../../namespace/feature-level.ts";
import { runCli } from "../processes/cluster.ts";
import { whyNoRelease } from "../processes/earlier-release.ts";
import { freePorts, startConfiguredRole } from "../processes/role-process.ts";
import { assertReports } from "./comparison.ts";
import { recordHome } from "./record-home.ts";
import { ReleaseProgram } from "./release-program.ts";
import { releaseNamed } from "./releases.ts";
import { digestsOf, type Report, reportOf, tokens } from "./report.ts";

const release = releaseNamed("0.4.0");
const options = { skip: whyNoRelease(release.commit), timeout: 600_000 };

test("a cluster of 0.4.0 is stopped, upgraded and started", options, async (t) => {
  await using stack = new AsyncDisposableStack();
  const { path: directory } = stack.use(await mkdtempDisposable(join(tmpdir(), "headpond-stopped-")));
  const { home, cached } = await recordHome(stack.use(await ReleaseProgram.open(release, directory)), directory);

  /** The report is compared first, because reads would fill a cache that had been lost. */
  const assertWhole = async (client: HeadpondClient, expected: Partial<Report>): Promise<void> => {
    await Array.fromAsync(client.sync("/models", { recursive: true }));
    await assertReports(async () => ageless(await reportOf(client, release)), expected);
    assert.deepEqual((await client.permissions.state()).grants, home.access?.grants);
    assert.deepEqual(await digestsOf(client, Object.keys(cached)), cached);
    assert.equal((await client.cluster()).featureLevel, featureLevelMax);
  };

  await t.test("nothing is lost, and its cached files keep their etags", () =>
    withUpgraded(directory, (client) => assertWhole(client, ageless(home))),
  );

  await t.test("a write after the upgrade survives a crash", async () => {
    const [path, bytes] = ["/scratch/new.bin", Buffer.from("after the upgrade")];
    await withUpgraded(directory, async (client) => {
      await assertWhole(client, ageless(home));
      await client.write(path, bytes);
    });
    await withUpgraded(directory, async (client) =>
      assert.deepEqual(await digestsOf(client, [path]), { [path]: digestHex("sha256", bytes) }),
    );
  });

  await t.test("its backup is restored", async () => {
    for (const name of ["master", "cache"]) await rm(join(directory, name), { recursive: true });
    const { code, stderr } = await runCli(["journal", "restore", "backup", "--dir", "master"], directory);
    assert.equal(code, 0, stderr);
    const { files, mounts, policies, aliases } = ageless(home);
    const names = files.map(({ path, etag }) => ({ path, etag })) as Report["files"];
    await withUpgraded(directory, async (client) => {
      await assertReports(async () => ageless(await reportOf(client, release)), {
        files: names,
        mounts,
        policies,
        aliases,
      });
      assert.equal((await client.cluster()).featureLevel, featureLevelMax);
    });
  });
});

/** Leaves out what ages with the real clock: jobs, budgets, tokens, and a TTL, which the leader postpones by the outage. */
function ageless({ files, mounts, policies, versions, aliases, leases }: Report) {
  return { files: files.filter(({ ttl }) => ttl === undefined), mounts, policies, versions, aliases, leases };
}

/** Runs today's master and worker on the directories, and then kills them. */
async function withUpgraded(directory: string, use: (client: HeadpondClient) => Promise<void>): Promise<void> {
  await using stack = new AsyncDisposableStack();
  const [rpc = "", http, data, workerHttp] = (await freePorts(4)).map((port) => `127.0.0.1:${port}`);
  const access = { tokenFile: join(directory, "node-token") };
  await writeFile(access.tokenFile, tokens.node);
  const dirs = [{ path: join(directory, "cache"), capacity: "1GiB" }];
  const settings = {
    master: { dir: join(directory, "master"), rpc, http },
    worker: { id: "w1", masters: [rpc], dirs, advertise: "127.0.0.1", data, http: workerHttp, files: "ready" },
  };
  for (const role of ["master", "worker"] as const) {
    const { process } = await startConfiguredRole(role, role, directory, { [role]: settings[role], access });
    stack.defer(() => process.stop("SIGKILL"));
  }
  await use(stack.use(connect({ masters: [rpc], token: tokens.admin })));
}
