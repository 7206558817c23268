import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { type TestContext, test } from "node:test";
import { HeadpondError } from "../../base/errors.ts";
import { manifestBlockBytes } from "../../io/hash/version-manifest.ts";
import { clusterWithClient, manifestOf, versionKey, versionPath } from "../../testing/fixtures/published.ts";
import { large, one, two } from "../../testing/integrity/version-table.ts";

const old = { [one]: large(1), [two]: large(2) };
const next = { [one]: large(3), [two]: large(4) };
const mixed = /belong together/;
const down = { kind: "error", error: new HeadpondError("denied", "the credentials have expired") } as const;

/** A replica of a published version, which a worker has cached. */
async function warm(context: TestContext) {
  const made = await clusterWithClient(context);
  const { cluster, client } = made;
  const sync = async (files: Record<string, Uint8Array | string>): Promise<void> => {
    for (const [name, bytes] of Object.entries(files))
      cluster.put(`${versionPath}/${name}`, bytes, { etag: `"${randomUUID()}"` });
    for await (const _ of client.sync("/models", { recursive: true }));
  };
  const start = async (revision = "v1") => {
    const { path, commit } = await client.resolveModel(`acme/chat@${revision}`);
    const job = await (await client.load(path)).done();
    if (job.state !== "succeeded") throw new Error(JSON.stringify(job));
    return commit;
  };
  await sync({ ...old, "config.json": "{}", ...manifestOf(old) });
  await start();
  return { ...made, sync, start };
}

test("a sync that brings its manifest first is refused while it is half done", async (context) => {
  const { sync, start } = await warm(context);
  await sync({ ...manifestOf(next), [one]: next[one] });
  await assert.rejects(start(), mixed);
  await sync({ [two]: next[two] });
  await start();
});

test("frozen shards that a later manifest has confirmed stay usable after housekeeping", async (context) => {
  const { sync, start } = await warm(context);
  await sync({ [one]: next[one] });
  await assert.rejects(start(), mixed);
  await sync(manifestOf({ ...old, [one]: next[one] }));
  const commit = await start();
  await sync({ "README.md": "edited" });
  await start(commit);
});

test("a known mixture stays refused while the store fails", async (context) => {
  const { sync, start, client, store } = await warm(context);
  await client.write(`${versionPath}/${one}`, next[one]);
  await assert.rejects(start(), mixed);
  await sync(manifestOf(old));
  store.inject({ operation: "read", fault: down });
  await assert.rejects(client.resolveModel("acme/chat@v1"), mixed);
});

test("a cached mixture does not start while its unchanged shard is being read", async (context) => {
  const { start, client, store } = await warm(context);
  store.inject({
    operation: "read",
    key: `${versionKey}/${two}`,
    position: manifestBlockBytes,
    fault: { kind: "hang" },
  });
  await client.write(`${versionPath}/${one}`, next[one]);
  await assert.rejects(start(), mixed);
});

test("a cached version that was only written again starts while the store fails", async (context) => {
  const { start, client, store } = await warm(context);
  await client.write(`${versionPath}/${one}`, old[one]);
  store.inject({ operation: "read", fault: down });
  await start();
});
