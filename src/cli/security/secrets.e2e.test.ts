/** The keys that seal secrets of under stores: real masters and a worker in front of a server that asks for a secret (`testing/secrets.e2e.test.ts` looks where else one could appear). */

import assert from "node:assert/strict";
import { once } from "node:events";
import { readdir, readFile } from "node:fs/promises";
import { createServer } from "node:http";
import type { AddressInfo } from "node:net";
import { join } from "node:path";
import { test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { type TestMasters, withMasters } from "../../testing/processes/cluster.ts";
import { headpondBin, ServerProcess } from "../../testing/processes/role-process.ts";

const secret = "Bearer wJalrXUtnFEMI";

/** Files below `directory` that hold the secret. */
async function filesWithSecret(directory: string): Promise<string[]> {
  const found: string[] = [];
  for (const entry of await readdir(directory, { recursive: true, withFileTypes: true })) {
    const path = join(entry.parentPath, entry.name);
    if (entry.isFile() && (await readFile(path)).includes(secret)) found.push(path.slice(directory.length + 1));
  }
  return found;
}

type Listed = {
  readonly masters: readonly { readonly id: string; readonly keys: readonly string[]; readonly state: string }[];
  readonly mounts: { readonly sealed: number; readonly sealedByOthers: number; readonly plain: number };
};

test("mount secrets are encrypted, and their key is rotated, while the cluster runs", {
  timeout: 240_000,
}, async (t) => {
  const server = createServer((request, response) => {
    const isKnown = request.headers.authorization === secret;
    response.writeHead(isKnown ? 200 : 401, { etag: '"1"', "content-length": isKnown ? 5 : 0 });
    response.end(isKnown && request.method === "GET" ? "hello" : "");
  });
  server.listen(0, "127.0.0.1");
  await once(server, "listening");
  const uri = `http://127.0.0.1:${(server.address() as AddressInfo).port}/`;
  const mount = (cluster: TestMasters, path: string): Promise<string> =>
    cluster.ok("mount", path, uri, "--option", `authorization=${secret}`, "--option", "sync=always");
  try {
    await withMasters(
      1,
      async (cluster) => {
        const { masters } = cluster;
        const mounts = async (...words: string[]) => (await cluster.json<Listed>("secrets", ...words)).mounts;
        await mount(cluster, "/plain");
        assert.equal(await cluster.ok("fs", "cat", "/plain/a"), "hello");
        assert.deepEqual(await mounts("ls"), { sealed: 0, sealedByOthers: 0, plain: 1 });

        await t.test(
          "one command creates the key and encrypts existing secrets, and a joining master gets the key",
          async () => {
            assert.deepEqual(await mounts("rotate"), { sealed: 1, sealedByOthers: 0, plain: 0 });
            await mount(cluster, "/sealed");
            await masters.join();
            const { masters: rows } = await cluster.json<Listed>("secrets", "ls");
            assert.deepEqual(
              rows.map(({ state, keys }) => [state, keys]),
              [0, 1].map(() => ["ok", rows[0]?.keys]),
            );
          },
        );

        await t.test("the key is changed while files are read, and each master can open the stores", async () => {
          const { masters: before } = await cluster.json<Listed>("secrets", "ls");
          const { masters: after, mounts: sealed } = await cluster.json<Listed>("secrets", "rotate", "--forget");
          assert.deepEqual(sealed, { sealed: 2, sealedByOthers: 0, plain: 0 });
          for (const { keys, state } of after) {
            assert.equal(state, "ok");
            assert.equal(keys.length, 1);
            assert.notDeepEqual(keys, before[0]?.keys);
          }
          assert.equal(await cluster.ok("fs", "cat", "/plain/b"), "hello");
          await cluster.ok("cluster", "transfer");
          assert.equal(await cluster.ok("fs", "cat", "/plain/c"), "hello");
          assert.equal(await cluster.ok("fs", "cat", "/sealed/c"), "hello");
        });

        await t.test("the process list shows no secret, and a secret can be read from standard input", async () => {
          const words = ["mount", "/typed", uri, "--secret", "authorization", "--option", `sync=always`];
          const masked = ["--config", "token=wJalrXUtnFEMI"];
          const environment = { ...process.env, HEADPOND_MASTERS: masters.addresses.join(",") };
          const running = new ServerProcess("mount", process.execPath, [headpondBin, ...words], environment, {
            standardInput: true,
          });
          const other = new ServerProcess("mount", process.execPath, [headpondBin, ...words, ...masked], environment, {
            standardInput: true,
          });
          const shown = (): Promise<string> => readFile(`/proc/${other.pid}/cmdline`, "utf8");
          t.after(() => Promise.all([running.stop("SIGKILL"), other.stop("SIGKILL")]));
          // The list is empty for a moment while the kernel starts the program.
          for (let round = 0, line = ""; !/mount.*typed/.test(line) || line.includes("wJalr"); round++) {
            assert.ok(round < 1000, `it never hides its secret: ${line}`);
            await sleep(20);
            line = await shown();
          }
          await other.stop("SIGKILL");
          running.child.stdin?.end(`${secret}\n`);
          const [code] = running.hasExited ? [running.child.exitCode] : await once(running.child, "exit");
          assert.equal(code, 0, running.log);
          assert.equal(await cluster.ok("fs", "cat", "/typed/a"), "hello");
        });

        await t.test("no backup shows a secret, also not one that the journal had in plain text before", async () => {
          const backup = join(cluster.directory, "backup");
          await cluster.ok("journal", "backup", backup);
          assert.deepEqual(await filesWithSecret(backup), []);
        });
      },
      { workers: 1 },
    );
  } finally {
    server.close();
    server.closeAllConnections();
  }
});
