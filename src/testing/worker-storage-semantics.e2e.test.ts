/**
 * A mount without a store behaves as one with a store: the same steps against both, on every gateway, with the same
 * outcome.
 */

import assert from "node:assert/strict";
import { mkdir } from "node:fs/promises";
import { join } from "node:path";
import { test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { toHeadpondError } from "../base/errors.ts";
import { MiB } from "../base/units.ts";
import { connect, type HeadpondClient } from "../client/connect.ts";
import { withCluster } from "./processes/cluster.ts";
import { sendSigned } from "./signed-s3-requests.ts";

type Step = { readonly name: string; readonly run: () => Promise<unknown> };

function bytesOf(letter: string, length = 5): Uint8Array {
  return Buffer.alloc(length, letter);
}

async function text(client: HeadpondClient, path: string): Promise<string> {
  const file = await client.open(path);
  let seen = "";
  for await (const part of file.stream()) seen += Buffer.from(part).toString("latin1");
  return seen.length > 100 ? `${seen.length} times ${[...new Set(seen)].join("")}` : seen;
}

async function* streamed(bytes: Uint8Array): AsyncGenerator<Uint8Array> {
  for (let at = 0; at < bytes.length; at += MiB) yield bytes.subarray(at, at + MiB);
}

async function names(client: HeadpondClient, path: string): Promise<string[]> {
  const found: string[] = [];
  for await (const { path: each, sizeBytes } of client.list(path, { recursive: true }))
    found.push(`${each} ${sizeBytes}`);
  return found;
}

/** In order; `/b` is a mount. */
function stepsOf(client: HeadpondClient, s3: string): Step[] {
  const steps: Step[] = [];
  const step = (name: string, run: () => Promise<unknown>): void => void steps.push({ name, run });
  const send = async (
    method: string,
    target: string,
    headers = {},
    body: Uint8Array | string = "",
  ): Promise<unknown> => {
    const answer = await sendSigned(s3, method, target, { headers, body });
    return `${answer.status} ${method === "GET" ? answer.body : (/<Code>(.*)<\/Code>/.exec(String(answer.body))?.[1] ?? "")}`;
  };
  step("write", () => client.write("/b/dir/one", bytesOf("a")).then(() => text(client, "/b/dir/one")));
  step("exclusive", () => client.write("/b/dir/one", bytesOf("b"), { exclusive: true }));
  step("overwrite", () => client.write("/b/dir/one", bytesOf("c", 9)).then(() => text(client, "/b/dir/one")));
  step("under a condition", async () => {
    const { etag = "" } = await client.stat("/b/dir/one");
    await client.write("/b/dir/one", bytesOf("d"), { ifEtag: etag });
    return text(client, "/b/dir/one");
  });
  step("under one that does not hold", () => client.write("/b/dir/one", bytesOf("e"), { ifEtag: "other" }));
  step("of unknown length", async () => {
    await client.write("/b/dir/long", streamed(bytesOf("f", 5 * MiB + 1)));
    return text(client, "/b/dir/long");
  });
  step("of another length", () => client.write("/b/dir/short", streamed(bytesOf("g")), { sizeBytes: 6 }));
  step("empty, written and made", async () => {
    await client.write("/b/dir/empty", new Uint8Array(0));
    await client.create("/b/dir/made");
    return [await text(client, "/b/dir/empty"), await text(client, "/b/dir/made")];
  });
  step("what is not there", () => client.stat("/b/nothing"));
  step("make a directory", () => client.mkdir("/b/new").then(() => names(client, "/b")));
  step("rename a file", () => client.rename("/b/dir/long", "/b/new/long").then(() => text(client, "/b/new/long")));
  step("rename over another", () => client.rename("/b/dir/made", "/b/dir/one").then(() => text(client, "/b/dir/one")));
  step("rename, but not over another", () => client.rename("/b/new/long", "/b/dir/one", { replace: false }));
  step("rename a tree", () => client.rename("/b/dir", "/b/tree").then(() => names(client, "/b")));
  step("sync", async () => {
    for await (const _ of client.sync("/b", { recursive: true }));
    return names(client, "/b");
  });
  step("S3 put", () => send("PUT", "/b/s3/x", { "if-none-match": "*" }, "hello"));
  step("S3 put again", () => send("PUT", "/b/s3/x", { "if-none-match": "*" }, "others"));
  step("S3 put where there is another", () => send("PUT", "/b/s3/x", { "if-match": '"0"' }, "others"));
  step("S3 copy", () => send("PUT", "/b/s3/y", { "x-amz-copy-source": "/b/s3/x" }));
  step("S3 get", () => send("GET", "/b/s3/y"));
  step("S3 range", () => send("GET", "/b/s3/y", { range: "bytes=1-3" }));
  step("S3 upload in parts", async () => {
    const begun = await sendSigned(s3, "POST", "/b/s3/parts?uploads=");
    const upload = /<UploadId>(.*)<\/UploadId>/.exec(String(begun.body))?.[1];
    let document = "";
    for (const [index, letter] of ["h", "i"].entries()) {
      const target = `/b/s3/parts?partNumber=${index + 1}&uploadId=${upload}`;
      const { headers } = await sendSigned(s3, "PUT", target, { body: bytesOf(letter, 5 * MiB) });
      document += `<Part><PartNumber>${index + 1}</PartNumber><ETag>${headers.etag}</ETag></Part>`;
    }
    const body = `<CompleteMultipartUpload>${document}</CompleteMultipartUpload>`;
    return [await send("POST", `/b/s3/parts?uploadId=${upload}`, {}, body), await text(client, "/b/s3/parts")];
  });
  step("S3 delete", () => send("DELETE", "/b/s3/x").then(() => names(client, "/b/s3")));
  step("many writers of one file", async () => {
    const ends = await Promise.allSettled(["j", "k", "l"].map((each) => client.write("/b/many", bytesOf(each, 100))));
    assert.ok(ends.some(({ status }) => status === "fulfilled"));
    return /^(j{100}|k{100}|l{100})$/.test(await text(client, "/b/many"));
  });
  step("a TTL that removes", async () => {
    await client.ttl("/b/many", 1, { action: "delete" });
    for (let i = 0; i < 100 && (await client.stat("/b/many").catch(() => undefined)) !== undefined; i++)
      await sleep(100);
    return names(client, "/b");
  });
  step("load", async () => (await (await client.load("/b/tree", { to: "all" })).done()).state);
  step("remove a directory that is not empty", () => client.remove("/b/tree"));
  step("remove a tree", () => client.remove("/b/tree", { recursive: true }).then(() => names(client, "/b")));
  return steps;
}

async function outcomes(steps: readonly Step[], mount: string): Promise<[string, unknown][]> {
  const found: [string, unknown][] = [];
  for (const { name, run } of steps) {
    const outcome = await run().catch((error: unknown) => toHeadpondError(error).code);
    found.push([name, typeof outcome === "object" && !Array.isArray(outcome) ? "done" : outcome]);
  }
  assert.equal(found.length, steps.length, mount);
  return found;
}

test("the same steps have the same outcome in a mount with a store and in one without", {
  timeout: 300_000,
}, async () => {
  await withCluster(
    3,
    async (cluster) => {
      await using client = connect({ masters: cluster.masterAddress });
      const s3 = `http://${(cluster.workers[0]?.ready.endpoints["s3"] ?? "").replace(/^http:\/\//, "").replace(/\/$/, "")}`;
      await mkdir(join(cluster.directory, "store"));
      await client.mount("/b", `file://${cluster.directory}/store`);
      const wanted = await outcomes(stepsOf(client, s3), "file");
      await client.unmount("/b");
      await client.mount("/b", "workers://");
      const found = await outcomes(stepsOf(client, s3), "workers");
      for (const [index, each] of wanted.entries()) assert.deepEqual(found[index], each);

      await assert.rejects(client.unmount("/b"), /keeps \d+ files? \(.*\) and nothing else does/);
      const { skippedPinned, bytes } = await client.free("/b");
      assert.ok(skippedPinned > 0 && bytes === 0, "nobody lets go of what is nowhere else");
      assert.equal((await cluster.run("unmount", "/b", "--force")).code, 0);
      await client.mount("/b", "workers://", { options: { copies: "3" } });
      await client.remove("/b", { recursive: true }).catch(() => {});
      await client.unmount("/b");
    },
    { s3: true },
  );
});

test("a mount that cannot be served gets a remedy", { timeout: 120_000 }, async () => {
  await withCluster(1, async (cluster) => {
    await using client = connect({ masters: cluster.masterAddress });
    for (const [uri, options, why] of [
      ["workers://host", {}, /has no address.*write workers:\/\//],
      ["workers://", { copies: "17" }, /copies is 17: write a whole number from 1 to 16/],
      ["workers://", { sync: "1s" }, /has no option sync/],
      ["workers://", { copys: "2" }, /do you mean copies/],
    ] as const) {
      await assert.rejects(client.mount("/runs", uri, { options }), why);
    }
    await client.mount("/runs", "workers://");
    const refused = client.write("/runs/x", bytesOf("a"));
    await assert.rejects(refused, /2 copies are wanted, and 1 worker has room.*start another worker.*copies=1/);
    await assert.rejects(client.stat("/runs/x"), /not-found|no /);
    await client.unmount("/runs");
    await client.mount("/runs", "workers://", { options: { copies: "1" } });
    await client.write("/runs/x", bytesOf("a"));
    await cluster.restartWorker(0);
    assert.equal(await text(client, "/runs/x"), "aaaaa");
  });
});
