/** Symbolic links in a real cluster, as each kind of client sees them. */

import assert from "node:assert/strict";
import { lstat, mkdir, readdir, readFile, readlink, rm } from "node:fs/promises";
import { join } from "node:path";
import { test } from "node:test";
import { connect } from "../client/connect.ts";
import { reusedCli } from "./processes/reused-cli.ts";
import { sendSigned } from "./signed-s3-requests.ts";

const { withCluster } = reusedCli();

test("symbolic links", { timeout: 300_000 }, async (t) => {
  await withCluster(
    1,
    async (cluster) => {
      const { directory, run, json } = cluster;
      const store = join(directory, "store");
      await mkdir(store);
      await using client = connect({ masters: cluster.masterAddress });
      await client.mount("/models", `file://${store}`);
      await client.mount("/runs", "workers://", { options: { copies: "1" } });
      const url = (name: string): string =>
        `http://${cluster.workers[0]?.ready.endpoints[name]?.replace(/^http:\/\//, "").replace(/\/$/, "")}`;
      const targetOf = async (path: string): Promise<string | undefined> => (await client.stat(path)).linkTarget;
      const model = "/models/acme/tiny";
      await client.write(`${model}/config.json`, Buffer.from("{}"));
      await client.write(`${model}/model.safetensors`, Buffer.from("weights"));
      await client.symlink("config.json", `${model}/inside`);
      await client.symlink("../../../../../../../etc/hostname", `${model}/above`);
      await client.symlink("/etc/hostname", `${model}/absolute`);
      await client.symlink("tiny", "/models/acme/latest");

      for (const mount of ["/models", "/runs"]) {
        await t.test(`are renamed, synced, replaced and removed like files below ${mount}`, async () => {
          await client.mkdir(`${mount}/a`);
          await client.symlink("nowhere", `${mount}/a/link`);
          await client.rename(`${mount}/a`, `${mount}/b`);
          await client.write(`${mount}/b/file`, Buffer.from("old"));
          await client.rename(`${mount}/b/link`, `${mount}/b/file`);
          for await (const _ of client.sync(mount, { recursive: true }));
          assert.equal(await targetOf(`${mount}/b/file`), "nowhere");
          await assert.rejects(client.open(`${mount}/b/file`), { code: "invalid", message: /symbolic link/ });
          await assert.rejects(client.mkdir(`${mount}/b/file/below`), {
            code: "not-a-directory",
            message: /symbolic link/,
          });
          await client.write(`${mount}/b/file`, Buffer.alloc(0));
          assert.equal(await targetOf(`${mount}/b/file`), undefined);
          await client.symlink("file", `${mount}/b/link`);
          await client.remove(`${mount}/b/link`);
          assert.equal((await client.stat(`${mount}/b`)).childCount, 1);
        });
      }

      await t.test("are empty files in the under store", async () => {
        const found = await lstat(join(store, "acme/tiny/absolute"));
        assert.deepEqual([found.isFile(), found.size], [true, 0]);
      });

      await t.test("are made, shown and followed by the command", async () => {
        await json("fs", "ln", "-sfr", `${model}/model.safetensors`, "/runs/b/file");
        assert.match(
          (await run("fs", "ls", "/runs/b")).stdout,
          /lrwxrwxrwx.*file -> ..\/..\/models\/acme\/tiny\/model.safetensors/,
        );
        const printed = await run("fs", "cat", "/runs/b/file", "/models/acme/latest/inside", `${model}/absolute`);
        assert.equal(printed.stdout, "weights{}");
        assert.match(printed.stderr, /is absolute: only a FUSE mount can follow it/);
      });

      await t.test("are copied as links, but not if they lead out of a download", async () => {
        await json("fs", "cp", "-r", "/models/acme/latest", "/runs/copy");
        assert.equal(await targetOf("/runs/copy/absolute"), "/etc/hostname");
        const { code, stderr } = await run("fs", "cp", "-r", "/runs/copy", "./copy");
        assert.equal(code, 5, stderr);
        assert.match(stderr, /left out: .*copy\/above: a link to/);
        assert.deepEqual(await readdir(join(directory, "copy")), ["config.json", "inside", "model.safetensors"]);
        assert.equal(await readlink(join(directory, "copy/inside")), "config.json");
      });

      await t.test("redirect in the files gateway", async () => {
        const answer = await fetch(`${url("files")}/models/acme/latest/inside`);
        assert.deepEqual([answer.url, await answer.text()], [`${url("files")}${model}/config.json`, "{}"]);
        const listing = await fetch(`${url("files")}/models/acme/latest/?format=json`);
        assert.equal(listing.url, `${url("files")}${model}/?format=json`);
        assert.match(await listing.text(), /"linkTarget":"config.json"/);
        for (const name of ["above", "absolute"])
          assert.equal((await fetch(`${url("files")}${model}/${name}`)).status, 404);
      });

      await t.test("are absent from the S3 and Hub gateways, and from loaded models", async () => {
        const files = ["config.json", "model.safetensors"];
        const keys = String((await sendSigned(url("s3"), "GET", "/models?list-type=2&prefix=acme")).body);
        assert.deepEqual(
          [...keys.matchAll(/<Key>acme\/tiny\/([^<]*)/g)].map(([, key]) => key),
          files,
        );
        assert.doesNotMatch(keys, /latest/);
        assert.equal((await sendSigned(url("s3"), "GET", `${model}/inside`)).status, 404);
        assert.equal((await fetch(`${url("hf")}/acme/tiny/resolve/main/config.json`)).status, 200);
        assert.equal((await fetch(`${url("hf")}/acme/tiny/resolve/main/inside`)).status, 404);
        const exported = await run("load", model, "--path");
        assert.equal(exported.code, 0, exported.stderr);
        assert.deepEqual(await readdir(exported.stdout.trim()), files);
        assert.equal(await readFile(join(exported.stdout.trim(), "config.json"), "utf8"), "{}");
        await assert.rejects(client.load("/models/acme/latest"), { message: /latest is a symbolic link/ });
      });

      await t.test("survive a checkpoint, a backup and a restore", async () => {
        await client.journalCheckpoint();
        await client.symlink("models", "/after-the-checkpoint");
        await json("journal", "backup", join(directory, "backup"));
        await cluster.master.process.stop("SIGKILL");
        await rm(join(directory, "master"), { recursive: true });
        await json("journal", "restore", join(directory, "backup"), "--dir", join(directory, "master"));
        await cluster.restartMaster();
        await using restored = connect({ masters: cluster.masterAddress });
        assert.equal(
          (await restored.followLinks("/after-the-checkpoint/acme/latest/inside")).path,
          `${model}/config.json`,
        );
      });
    },
    { s3: true, worker: () => ({ files: "ready" }) },
  );
});
