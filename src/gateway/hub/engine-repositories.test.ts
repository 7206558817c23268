import assert from "node:assert/strict";
import { test } from "node:test";
import { HeadpondError } from "../../base/errors.ts";
import type { HeadpondClient } from "../../client/connect.ts";
import { NodeClock } from "../../io/node-clock.ts";
import { EngineRepositories } from "./engine-repositories.ts";

const [first, second] = ["1".repeat(40), "2".repeat(40)];
const clock = new NodeClock();

/** A cluster with one repository, and the mirror of an engine, whose host can restart. */
function start(file: string) {
  const files = [{ path: file, file: { etag: first, sizeBytes: 1, modifiedMs: 0 } }];
  const cluster = { commit: first, isDown: false };
  const revision = async (path: string, wanted: string) => {
    if (cluster.isDown) throw new HeadpondError("unavailable", "no master responds");
    return { path, commit: [first, second].includes(wanted) ? wanted : cluster.commit, current: true, files };
  };
  const client = { serverInfo: async () => ({}), revision } as unknown as HeadpondClient;
  const access = { client, hubToken: undefined };
  const notes: string[] = [];
  let saved: [string, string][] = [];
  const restart = () => {
    const commits = new Map(saved);
    const adapters = { commits, save: async () => void (saved = [...commits]), onMoved: notes.push.bind(notes) };
    const repositories = new EngineRepositories({ named: [], clock, adapters });
    return async (name = "acme/sql") => {
      const { commit } = await repositories.resolve({ kind: "model", name }, "main", access);
      await clock.nextTurn();
      return commit.commit;
    };
  };
  return { cluster, notes, restart };
}

test("an adapter's name keeps its first version in an engine, through an outage and a restart of the mirror", async () => {
  const { cluster, notes, restart } = start("adapter_config.json");
  const ask = restart();
  assert.deepEqual([await ask(), await ask(), notes], [first, first, []]);
  cluster.commit = second;
  assert.deepEqual([await ask(), await ask()], [first, first]);
  assert.deepEqual(notes, [
    `the adapter acme/sql stays at commit 111111111111 in this engine: to get its present version, load acme/sql.at.${second}`,
  ]);
  assert.equal(await ask(`acme/sql.at.${second}`), second);
  assert.equal(await restart()(), first);
  cluster.isDown = true;
  assert.deepEqual([await ask(), await ask(`acme/sql.at.${second}`)], [first, second]);
});

test("any other name means its present version", async () => {
  const { cluster, restart } = start("config.json");
  const ask = restart();
  assert.equal(await ask(), first);
  cluster.commit = second;
  assert.equal(await ask(), second);
});
