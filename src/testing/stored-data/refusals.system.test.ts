/** The programs of 0.12.0, the last release that is too old, are refused and do no harm. */

import assert from "node:assert/strict";
import { mkdir, mkdtempDisposable } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { test } from "node:test";
import { formatAddress } from "../../base/address.ts";
import { connect } from "../../client/connect.ts";
import { withCluster, writeModel } from "../processes/cluster.ts";
import { buildRelease, whyNoRelease } from "../processes/earlier-release.ts";
import { run } from "../processes/hf-clients.ts";
import { freePorts, headpondBin, type StartOptions, startConfiguredRole } from "../processes/role-process.ts";
import { startSecureHome } from "../processes/secure-home.ts";
import { polling } from "../until.ts";
import { releaseNamed } from "./releases.ts";

const { commit } = releaseNamed("0.12.0");
const options = { skip: whyNoRelease(commit), timeout: 300_000 };
const until = polling({ timeoutMs: 60_000, intervalMs: 50 });
const refusal = /is older than 0\.13\.0.*: upgrade it \(docs\/operations\/upgrade\.md\)/;

test("a worker and a client of 0.12.0 are refused, and the cluster goes on without them", options, async () => {
  const asOld = await buildRelease(commit);
  await withCluster(1, async ({ directory, masterAddress }) => {
    await using stack = new AsyncDisposableStack();
    const client = stack.use(connect({ masters: masterAddress }));
    await writeModel(join(directory, "store/acme/chat"), { "config.json": "{}" });
    await client.mount("/models", `file://${join(directory, "store")}`);

    const [data, http] = await addresses(2);
    const dirs = [{ path: join(directory, "old"), capacity: "1GiB" }];
    const worker = { id: "old", masters: [masterAddress], dirs, advertise: "127.0.0.1", data, http };
    const { process: old } = await startConfiguredRole("old", "worker", directory, { worker }, asOld);
    stack.defer(() => old.stop("SIGKILL"));
    await until("the worker logs the refusal", () => refusal.test(old.log));

    // A client states no release, so it is refused only where its request differs.
    const list = ["fs", "ls", "/models", "--masters", masterAddress];
    const [command = "", ...words] = [...(asOld.prefix ?? []), process.execPath, headpondBin, ...list];
    const { exitCode, stderr } = await run(command, words);
    assert.notEqual(exitCode, 0);
    assert.match(stderr.replaceAll(/\s+/g, " "), refusal);

    const { state, workers } = await (await client.load("/models/acme/chat", { to: "all" })).done();
    assert.deepEqual([state, workers.length, (await client.cluster()).workers.length], ["succeeded", 1, 1]);
  });
});

test("a master of 0.12.0 cannot join, and the others keep their quorum", options, async () => {
  await using stack = new AsyncDisposableStack();
  const { path: directory } = stack.use(await mkdtempDisposable(join(tmpdir(), "headpond-refusals-")));
  const configOf = async (id: string, isFounder: boolean) => {
    const [rpc = "", http, listen] = await addresses(3);
    const raft = { listen, ...(isFounder && { members: { [id]: listen } }) };
    return { master: { id, dir: join(directory, id), rpc, http }, journal: { type: "raft", raft } };
  };
  const first = await configOf("m1", true);
  const { process: leader } = await startConfiguredRole("m1", "master", directory, first);
  stack.defer(() => leader.stop("SIGKILL"));
  const client = stack.use(connect({ masters: first.master.rpc }));
  const joining = startConfiguredRole("m2", "master", directory, await configOf("m2", false), {
    ...(await buildRelease(commit)),
    args: ["--join", first.master.rpc],
    onSpawn: (old) => stack.defer(() => old.stop("SIGKILL")),
  });
  // It gets the refusal, unless it has already stopped at the first entry of the log.
  await assert.rejects(joining, new RegExp(`${refusal.source}|m2 ended with 70`));
  await client.mkdir("/afterwards");
  const voters = (await client.cluster()).masters.flatMap(({ id, voter }) => (voter ? id : []));
  assert.deepEqual(voters, ["m1"]);
});

test("a master of 0.12.0 refuses the directory of a later one, and leaves it usable", options, async () => {
  await using stack = new AsyncDisposableStack();
  const { path: directory } = stack.use(await mkdtempDisposable(join(tmpdir(), "headpond-refusals-")));
  const [rpc = "", http] = await addresses(2);
  const start = (given: StartOptions = {}) =>
    startConfiguredRole(
      "master",
      "master",
      directory,
      { master: { dir: join(directory, "master"), rpc, http } },
      {
        ...given,
        onSpawn: (process) => stack.defer(() => process.stop("SIGKILL")),
      },
    );
  const first = await start();
  const client = stack.use(connect({ masters: rpc }));
  await client.mkdir("/before");
  await first.process.stop();
  await assert.rejects(start(await buildRelease(commit)), /"unsupported".*has feature level \d+.*: update it/);
  await start();
  assert.equal((await client.stat("/before")).kind, "directory");
});

test("a site of 0.12.0 is refused, and follows its home once it is upgraded", options, async () => {
  await using stack = new AsyncDisposableStack();
  const { path: directory } = stack.use(await mkdtempDisposable(join(tmpdir(), "headpond-refusals-")));
  const store = join(directory, "store");
  await mkdir(store);
  const { admin: home, dataAddresses } = stack.use(await startSecureHome(join(directory, "home"), store, 1));
  await home.policies.set("chat", { match: ["/models/acme/chat"], to: "all" });
  const address = formatAddress(dataAddresses[0] ?? assert.fail());
  const { invitation } = await home.sites.invite("s0", ["/models"], { address });
  const [rpc = "", http] = await addresses(2);
  const config = { master: { dir: join(directory, "site"), rpc, http }, site: { invitation } };
  const { process: old } = await startConfiguredRole("site", "master", directory, config, await buildRelease(commit));
  stack.defer(() => old.stop("SIGKILL"));
  await until("the site logs the refusal", () => refusal.test(old.log));
  await old.stop();

  const { process: upgraded } = await startConfiguredRole("site", "master", directory, config);
  stack.defer(() => upgraded.stop("SIGKILL"));
  const site = stack.use(connect({ masters: rpc }));
  await until("the site has home's policy", async () => (await site.policies.list())[0]?.name === "home.chat");
});

async function addresses(count: number): Promise<string[]> {
  return (await freePorts(count)).map((port) => `127.0.0.1:${port}`);
}
