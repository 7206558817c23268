/** Runs each row of version-table.ts through `publish`, a rollout, a warm start, and a cold start from a replica of the store. */

import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { type TestContext, test } from "node:test";
import { manifestName } from "../../base/models/model-files.ts";
import { versionBefore } from "../../base/models/version-identity.ts";
import { digestHex } from "../../io/hash/hash.ts";
import { clusterWithClient } from "../fixtures/published.ts";
import { writeModel } from "../processes/cluster.ts";
import { read } from "../under-stores/registry-cluster.ts";
import { type Files, model, type Row, table } from "./version-table.ts";

type Cluster = Awaited<ReturnType<typeof clusterWithClient>>;

const limits = { publishing: { quietMs: 10, retryMs: 20 }, replication: { intervalMs: 20 } };
const listed = (files: Files) =>
  Object.entries(files).flatMap(([name, bytes]) => (bytes === undefined ? [] : [[name, Buffer.from(bytes)] as const]));

async function publish({ client }: Cluster, name: string, files: Files) {
  const directory = mkdtempSync(join(tmpdir(), "headpond-table-"));
  try {
    await writeModel(directory, Object.fromEntries(listed(files)));
    return await client.publish(directory, name);
  } finally {
    rmSync(directory, { recursive: true });
  }
}

/** As another program does. */
async function write({ cluster, client }: Cluster, name: string, files: Files): Promise<void> {
  for (const [file, bytes] of Object.entries(files)) {
    if (bytes === undefined) await cluster.memory("/models").remove(`${name}/v1/${file}`);
    else cluster.put(`/models/${name}/v1/${file}`, bytes, { etag: `"${randomUUID()}"` });
  }
  for await (const _ of client.sync(`/models/${name}`, { recursive: true }));
}

/** Resolves, loads and reads a model. Rejects with an `AssertionError` only for wrong bytes. */
async function start({ client }: Cluster, name: string, expected: Files): Promise<void> {
  const { path } = await client.resolveModel(name);
  const job = await (await client.load(path)).done();
  if (job.state !== "succeeded") throw new Error(JSON.stringify(job));
  for (const [file, bytes] of listed(expected)) assert.ok(bytes.equals(await read(client, `${path}/${file}`)), file);
}

async function withPolicy(context: TestContext, { cluster, client }: Cluster, name: string) {
  const path = `/models/${name}`;
  const policy = name.replace("/", "-");
  await client.policies.set(policy, { match: [path], to: "all", alias: "prod", keep: 2 });
  context.after(async () => {
    await client.policies.remove(policy);
    await client.aliases.remove(`${path}@prod`);
    await client.free(path);
  });
  return {
    status: async () => JSON.stringify(await client.rollouts.list({ path: `${path}@prod` })),
    /** Returns the alias, once it leads to what that directory has now. */
    reaches: async (version: string) => {
      const { commit } = await client.revision(`${path}/${version}`);
      await cluster.until(
        `${name}@prod has ${version}`,
        async () => (await client.revision(path, "prod").catch(() => undefined))?.commit === commit,
      );
      return (await client.aliases.list()).find((each) => each.path === `${path}@prod`) ?? assert.fail();
    },
  };
}

async function editInPlace(context: TestContext, [home, replica]: readonly [Cluster, Cluster], name: string, row: Row) {
  const before = { ...model, ...row.before };
  let after = { ...before, ...row.edit };
  const { commit } = await publish(home, name, before);
  const { reaches, status } = await withPolicy(context, home, name);
  await reaches("v1");
  const manifest = Buffer.from(home.cluster.memory("/models").peek(`${name}/v1/${manifestName}`) ?? []);
  await write(replica, name, { ...Object.fromEntries(listed(after)), [manifestName]: manifest });
  await write(home, name, row.edit);
  if (row.outcome === "damage") {
    const says = row.says ?? assert.fail();
    for (const each of [home, replica]) await assert.rejects(start(each, `${name}@v1`, after), says);
    await home.cluster.until("the rollout reports it", async () => says.test(await status()));
    await start(home, `${name}@prod`, before);
    const damaged = (await home.client.revision(`/models/${name}/v1`)).commit;
    const repair = row.finish ?? Object.fromEntries(Object.keys(row.edit).map((file) => [file, before[file]]));
    for (const each of [home, replica]) await write(each, name, repair);
    if (row.finish !== undefined) await assert.rejects(start(home, `${name}@${damaged}`, after), says);
    after = { ...after, ...repair };
  }
  const isNew = row.outcome === "new" || row.finish !== undefined;
  assert.equal((await reaches("v1")).history.length, isNew ? 2 : 1);
  assert.equal((await home.client.resolveModel(`${name}@prod`)).equivalents?.includes(commit) === true, !isNew);
  await start(home, `${name}@prod`, after);
  await start(replica, `${name}@v1`, after);
}

async function publishBeside(context: TestContext, home: Cluster, name: string, row: Row) {
  const before = { ...model, ...row.before };
  const after = { ...before, ...row.edit };
  await publish(home, name, before);
  if (row.elsewhere === "refused by publish") return assert.rejects(publish(home, name, after), /not a complete model/);
  if (row.outcome !== "same") {
    assert.equal((await publish(home, name, after)).version, "v2");
    return start(home, `${name}@v2`, after);
  }
  const { reaches } = await withPolicy(context, home, name);
  const { target } = await reaches("v1");
  assert.equal((await publish(home, name, after)).action, row.isUploaded ? "create" : "none");
  if (!row.isUploaded) await publish(home, `${name}@v2`, after);
  assert.equal((await reaches("v2")).target.contents === target.contents, row.elsewhere === "copy");
}

test("a difference is the same version, a new version, or damage", async (suite) => {
  const home = await clusterWithClient(suite, { limits });
  const replica = await clusterWithClient(suite);
  // As on S3, equal uploads get equal ETags.
  const memory = home.cluster.memory("/models");
  const put = memory.put.bind(memory);
  memory.put = (key, bytes, given) => put(key, bytes, { etag: `"${digestHex("md5", bytes)}"`, ...given });
  for (const [number, row] of table.entries()) {
    await suite.test(`${row.situation}: ${row.outcome}`, async (context) => {
      await Promise.all([
        editInPlace(context, [home, replica], `edited/m${number}x`, row),
        publishBeside(context, home, `beside/m${number}x`, row),
      ]);
    });
  }

  for (const file of ["labels.csv", "mask.png"]) {
    await suite.test(
      `a rollback from a wrong ${file} goes back one version, and a correction is accepted`,
      async (context) => {
        const name = `acme/${file.slice(0, -4)}`;
        const { reaches } = await withPolicy(context, home, name);
        const version = async (number: number) => {
          await publish(home, `${name}@v${number}`, {
            ...model,
            "config.json": `[${number > 1}]`,
            [file]: `${number}`,
          });
          return reaches(`v${number}`);
        };
        for (const number of [1, 2]) await version(number);
        const alias = await version(3);
        await home.client.aliases.set(alias.path, versionBefore(alias)?.path ?? "", { rollback: true });
        await reaches("v2");
        await version(4);
      },
    );
  }

  await suite.test("a second sync over the same manifest is awaited too", async (context) => {
    const name = "acme/twice";
    const { before, edit, finish } = table.find((row) => row.finish !== undefined) ?? assert.fail();
    await publish(home, name, { ...model, ...before });
    const { reaches, status } = await withPolicy(context, home, name);
    await write(home, name, { ...edit, ...finish });
    await reaches("v1");
    await write(home, name, Object.fromEntries(listed(edit).map(([file, bytes]) => [file, bytes.fill(9, 500)])));
    await home.cluster.until("the rollout waits", async () => (await status()).includes("frozen layers"));
    await start(home, `${name}@prod`, { ...edit, ...finish });
  });
});
