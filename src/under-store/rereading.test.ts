import assert from "node:assert/strict";
import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { createServer } from "node:http";
import type { AddressInfo } from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { test } from "node:test";
import { NodeDisk } from "../io/disk/node-disk.ts";
import { silentLogger } from "../io/logger.ts";
import { Metrics } from "../io/metrics.ts";
import { NodeClock } from "../io/node-clock.ts";
import { openUnderStore } from "./open.ts";
import { secretAgeMaxMs } from "./rereading.ts";

test("a store sends the secret that its file has now, and the previous one while the file is missing", async (context) => {
  const directory = mkdtempSync(join(tmpdir(), "headpond-rereading-"));
  let sent = "";
  const server = createServer((request, response) => {
    sent = `${request.url} ${request.headers.authorization}`;
    response.writeHead(403).end();
  });
  await new Promise<void>((resolve) => server.listen(0, "127.0.0.1", resolve));
  context.after(() => {
    server.close();
    rmSync(directory, { recursive: true });
  });
  const endpoint = `http://127.0.0.1:${(server.address() as AddressInfo).port}`;
  const file = join(directory, "secret");
  let aheadMs = 0;
  const clock = new (class extends NodeClock {
    override monotonicMs(): number {
      return super.monotonicMs() + aheadMs;
    }
  })();
  const stores = {
    "s3://b": { endpoint, region: "r", accessKeyId: `file:${file}`, secretAccessKey: "fixed" },
    "az://container": { endpoint, accountName: "acme", sasToken: `file:${file}` },
    [endpoint]: { authorization: `file:${file}` },
  };
  for (const [uri, options] of Object.entries(stores)) {
    writeFileSync(file, "first\n");
    const parts = { disk: new NodeDisk(), clock, logger: silentLogger, metrics: new Metrics(), environment: {} };
    const store = await openUnderStore(uri, options, parts);
    const next = async (): Promise<string | undefined> => {
      aheadMs += secretAgeMaxMs;
      await store.head("file").catch(() => {});
      return /first|second/.exec(sent)?.[0];
    };
    const before = await next();
    writeFileSync(file, "second\n");
    const after = await next();
    rmSync(file);
    assert.deepEqual([before, after, await next()], ["first", "second", "second"], uri);
    await store.close();
  }
});
