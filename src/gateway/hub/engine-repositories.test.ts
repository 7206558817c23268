import assert from "node:assert/strict";
import { mkdir, mkdtemp, rm, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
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

test("during an outage a name never leads to a version that the local worker knows as rejected", async (t) => {
  const cache = await mkdtemp(`${tmpdir()}/headpond-rejected-`);
  t.after(() => rm(cache, { recursive: true }));
  await mkdir(`${cache}/files`);
  let answer = async () => ({ path: "/models/acme/sql/v1", commit: first });
  const client = {
    serverInfo: async () => ({}),
    revision: async () => ({ ...(await answer()), current: true, files: [] }),
  } as unknown as HeadpondClient;
  const directory = `${cache}/files/.versions/acme/base/${first}`;
  const named = [{ kind: "model", name: "acme/base", commit: first, refs: [], directory }] as const;
  const repositories = new EngineRepositories({ named, clock: new NodeClock() });
  const latest = async (): Promise<string> =>
    (await repositories.resolve(adapter, "main", { client, hubToken: undefined })).commit.commit;
  assert.equal(await latest(), first);
  answer = async () => ({ path: "/models/acme/sql/v2", commit: second });
  assert.equal(await latest(), second);

  answer = () => Promise.reject(new HeadpondError("unavailable", "no master responds"));
  await writeFile(`${cache}/files/.rejected`, "/models/acme/sql/v2\n");
  assert.equal(await latest(), first);
  await writeFile(`${cache}/files/.rejected`, "/models/acme/sql/v1\n/models/acme/sql/v2\n");
  await assert.rejects(latest(), /acme\/sql was rolled back, and no master responds/);
});

test("the user is warned each time that an adapter's name leads to another version", async () => {
  let commit = first;
  const files = [{ path: "adapter_config.json", file: { etag: first, sizeBytes: 1, modifiedMs: 0 } }];
  const client = {
    serverInfo: async () => ({}),
    revision: async (path: string) => ({ path, commit, current: true, files }),
  } as unknown as HeadpondClient;
  const warnings: string[] = [];
  const onAdapterMoved = (warning: string): void => void warnings.push(warning);
  const repositories = new EngineRepositories({ named: [], clock: new NodeClock(), onAdapterMoved });
  for (commit of [first, first, second, second])
    await repositories.resolve(adapter, "main", { client, hubToken: undefined });
  assert.equal(warnings.length, 1);
  assert.match(warnings.join(), /from commit 1+ to 2+, .* acme\/sql\.at\.VERSION/);
});
