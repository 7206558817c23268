/** `master --auto-join` with real processes, each started with the same command line every time, as in a StatefulSet. */

import assert from "node:assert/strict";
import { existsSync, readdirSync, writeFileSync } from "node:fs";
import { mkdtemp, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { type TestContext, test } from "node:test";
import { connect } from "../client/connect.ts";
import { reusedCli } from "../testing/processes/reused-cli.ts";
import { freePorts, headpondBin, ServerProcess } from "../testing/processes/role-process.ts";
import { releaseOnly } from "../testing/release-check.ts";
import { polling } from "../testing/until.ts";

const { runCli } = reusedCli();

const all = [0, 1, 2];

async function statefulSet(context: TestContext) {
  const home = await mkdtemp(join(tmpdir(), "headpond-auto-join-"));
  const ports = await freePorts(9);
  const at = (ordinal: number, port: number): string => `127.0.0.1:${ports[ordinal * 3 + port]}`;
  const masters = all.map((ordinal) => at(ordinal, 0));
  const directory = (ordinal: number): string => join(home, `m${ordinal}`);
  const running = new Map<number, ServerProcess>();
  const replaced: string[] = [];
  let client = connect({ masters, timeoutMs: 60_000, onClusterReplaced: ({ message }) => replaced.push(message) });
  const kill = async (...ordinals: readonly number[]): Promise<void> => {
    for (const ordinal of ordinals) await running.get(ordinal)?.stop("SIGKILL");
  };
  context.after(async () => {
    await client.close();
    await kill(...all);
    await rm(home, { recursive: true, force: true });
  });
  const details = (): string => [...running.values()].map(({ name, log }) => `${name}: ${log.slice(-2000)}`).join("\n");
  const until = polling({ timeoutMs: 90_000, intervalMs: 200, details });
  return {
    ...{ directory, at, home, kill, masters, replaced, until },
    /** All masters must be stopped. */
    requestRestore: (request: object): void =>
      writeFileSync(join(home, "request"), JSON.stringify({ untilMs: Date.now() + 600_000, ...request })),
    get client() {
      return client;
    },
    /** A client stays with the cluster id that it has seen. */
    reconnect: async (): Promise<void> => {
      await client.close();
      client = connect({ masters, timeoutMs: 60_000 });
    },
    start: (ordinals: readonly number[], more: NodeJS.ProcessEnv = {}): void => {
      for (const ordinal of ordinals) {
        const environment = {
          ...process.env,
          HEADPOND_JOURNAL_TYPE: "raft",
          HEADPOND_JOURNAL_RAFT_MEMBERS: all.map((each) => `m${each}=${at(each, 2)}`).join(","),
          HEADPOND_JOURNAL_RAFT_LISTEN: at(ordinal, 2),
          HEADPOND_MASTER_ID: `m${ordinal}`,
          HEADPOND_MASTER_DIR: directory(ordinal),
          HEADPOND_MASTER_RPC: at(ordinal, 0),
          HEADPOND_MASTER_HTTP: at(ordinal, 1),
          ...more,
        };
        const args = [
          headpondBin,
          "master",
          "--json",
          "--auto-join",
          masters.join(","),
          "--restore-request",
          join(home, "request"),
        ];
        running.set(ordinal, new ServerProcess(`m${ordinal}`, process.execPath, args, environment));
      }
    },
    wipe: async (...ordinals: readonly number[]): Promise<void> => {
      await kill(...ordinals);
      for (const ordinal of ordinals) await rm(directory(ordinal), { recursive: true });
    },
    logged: (ordinal: number, pattern: RegExp) =>
      until(`m${ordinal} logs ${pattern}`, () => pattern.test(running.get(ordinal)?.log ?? "")),
    isFormatted: (ordinal: number): boolean => existsSync(join(directory(ordinal), "journal")),
    /** Waits until the members are exactly three reachable voters whose ids match, and returns the ids. */
    voters: async (pattern: RegExp): Promise<string> => {
      let ids = "";
      await until(`the voters are ${pattern}`, async () => {
        const { masters: members } = await client.cluster();
        ids = members
          .map(({ id }) => id)
          .sort()
          .join(" ");
        return pattern.test(ids) && members.every(({ voter, reachable }) => voter && reachable);
      });
      return ids;
    },
  };
}

test("a lost disk is replaced under a new id, which later starts take from the disk", async (context) => {
  const set = await statefulSet(context);
  set.start([1, 2]);
  await set.logged(1, /m0 did not respond/);
  assert.equal(set.isFormatted(1), false);
  set.start([0]);
  await set.client.mkdir("/kept");
  await set.voters(/^m0 m1 m2$/);

  // The first configured master, which would choose the id of a new cluster.
  await set.wipe(0);
  set.start([0]);
  const ids = await set.voters(/^m0-\w{6} m1 m2$/);

  // Without a leader, and with the replacement as a part of the only majority.
  await set.kill(...all);
  set.start([0, 1]);
  await set.client.mkdir("/kept/too");
  set.start([2]);
  assert.equal(await set.voters(/./), ids);

  await set.wipe(0);
  set.start([0]);
  await set.voters(new RegExp(`^(?!${ids})m0-\\w{6} m1 m2$`));
  assert.equal((await set.client.stat("/kept/too")).kind, "directory");
});

test("an empty majority neither bootstraps nor joins beside a survivor, until that is restored", async (context) => {
  const set = await statefulSet(context);
  set.start(all);
  await set.client.mkdir("/kept");
  await set.voters(/^m0 m1 m2$/);
  await set.client.membership.transfer("m2");
  await set.wipe(0, 1);
  await set.kill(2);

  set.start([0, 1]);
  await set.logged(0, /m2 did not respond/);
  set.start([2]);
  await set.logged(0, /has no leader that could add this master/);
  assert.deepEqual([set.isFormatted(0), set.isFormatted(1)], [false, false]);

  await set.kill(...all);
  set.requestRestore({ id: "a", seat: "m2" });
  await set.reconnect();
  set.start(all);
  await set.voters(/^m0-\w{6} m1-\w{6} m2$/);
  assert.equal((await set.client.stat("/kept")).kind, "directory");
});

test("after the loss of all disks, the old cluster id is never used again, and a restore gives one cluster", {
  skip: releaseOnly,
}, async (context) => {
  const set = await statefulSet(context);
  const series = join(set.home, "backups");
  const backUp = () => runCli(["journal", "backup", series, "--keep", "1", "--masters", set.masters.join()], set.home);
  set.start(all);
  const { clusterId } = await set.client.cluster();
  await set.client.mkdir("/kept");
  assert.equal((await backUp()).code, 0);
  const [name] = readdirSync(series);
  await set.wipe(...all);

  set.start(all, { HEADPOND_CLUSTER_ID: clusterId });
  await set.logged(0, /may have existed before/);
  assert.deepEqual(all.filter(set.isFormatted), []);

  await set.kill(...all);
  set.start(all);
  await set.until("the client notices the other cluster", async () => {
    await set.client.cluster({ timeoutMs: 500 }).catch(() => {});
    return set.replaced.length > 0;
  });
  await set.reconnect();
  assert.notEqual((await set.client.cluster()).clusterId, clusterId);
  await set.voters(/^m0 m1 m2$/);
  // The empty cluster must not push the backup out.
  assert.match((await backUp()).stderr, /has the backups of cluster/);

  await set.kill(...all);
  set.requestRestore({ id: "a", seat: "m0", backup: { uri: `file://${series}`, options: {}, name } });
  set.start(all);
  await set.reconnect();
  const voters = await set.voters(/^m0 m1-\w{6} m2-\w{6}$/);
  await set.client.mkdir("/kept/later");
  assert.ok(existsSync(`${set.directory(1)}.before-a`));
  assert.equal((await backUp()).code, 0);
  assert.equal(readdirSync(series).filter((each) => each !== name).length, readdirSync(series).length);

  // The request stays, and must not make its master restore again beside the others.
  await set.wipe(0);
  set.start([0]);
  await set.voters(new RegExp(`^m0-\\w{6} ${voters.slice("m0 ".length)}$`));
  assert.equal((await set.client.stat("/kept/later")).kind, "directory");
});
