import assert from "node:assert/strict";
import { test } from "node:test";
import { HeadpondError } from "../../base/errors.ts";
import type { HeadpondClient } from "../../client/connect.ts";
import { NodeClock } from "../../io/node-clock.ts";
import { EngineRepositories } from "./engine-repositories.ts";

const adapter = { kind: "model", name: "acme/sql" } as const;
const [first, second] = ["1".repeat(40), "2".repeat(40)];

test("during an outage a name keeps its last version, and only the first lookup waits for the masters", async () => {
  let answer = Promise.resolve(first);
  const client = {
    serverInfo: async () => ({}),
    revision: async (path: string) => ({ path, commit: await answer, current: true, files: [] }),
  } as unknown as HeadpondClient;
  const clock = new NodeClock();
  const repositories = new EngineRepositories({ named: [], clock });
  const latest = async (): Promise<string> =>
    (await repositories.resolve(adapter, "main", { client, hubToken: undefined })).commit.commit;
  assert.equal(await latest(), first);

  answer = Promise.reject(new HeadpondError("unavailable", "no master responds"));
  assert.equal(await latest(), first);
  const recovery = Promise.withResolvers<string>();
  answer = recovery.promise;
  assert.equal(await latest(), first);

  recovery.resolve(second);
  await clock.nextTurn();
  assert.equal(await latest(), second);
});
