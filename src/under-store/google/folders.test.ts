/** Buckets with a hierarchical namespace, against a mock of the documented Folders API. */

import assert from "node:assert/strict";
import { test } from "node:test";
import { NodeDisk } from "../../io/disk/node-disk.ts";
import { silentLogger } from "../../io/logger.ts";
import { Metrics } from "../../io/metrics.ts";
import { NodeClock } from "../../io/node-clock.ts";
import {
  type AskedRequest,
  type ScriptedAnswer,
  startAnsweringServer,
} from "../../testing/processes/scripted-answers.ts";
import { openUnderStore } from "../open.ts";

/** A bucket with folders but no objects. */
function respond(folders: Set<string>, { method, url, body }: AskedRequest): ScriptedAnswer {
  const { pathname, searchParams: query } = new URL(url, "http://bucket.test");
  const json = (value: object, status = 200): ScriptedAnswer => ({ status, body: JSON.stringify(value) });
  const below = (prefix: string): string[] => [...folders].filter((name) => name.startsWith(prefix)).sort();
  const prefix = query.get("prefix") ?? "";
  const folder = decodeURIComponent(pathname.split("/folders/")[1] ?? "");
  if (method === "POST") {
    const name = /"name":"(.*?)"/.exec(body)?.[1] ?? "";
    folders.add(name);
    return json({ name, generation: "1", size: "0", crc32c: "AAAAAA==" });
  }
  if (pathname.endsWith("/folders")) return json({ items: below(prefix).map((name) => ({ name })) });
  if (pathname.endsWith("/o")) {
    const children = below(prefix).filter((name) => /^[^/]+\/$/.test(name.slice(prefix.length)));
    return json(query.has("includeFoldersAsPrefixes") ? { prefixes: children } : {});
  }
  if (!folders.has(folder)) return json({ error: { errors: [{ reason: "notFound" }] } }, 404);
  if (method === "GET") return json({ name: folder });
  return below(folder).length > 1 ? json({}, 409) : { status: folders.delete(folder) ? 204 : 404 };
}

test("gs: empty folders are listed, moved with their parent and removed", async (t) => {
  const folders = new Set(["draft/", "draft/empty/", "old/"]);
  const server = await startAnsweringServer();
  t.after(() => server.close());
  const bucket: ScriptedAnswer = (asked) => respond(folders, asked.at(-1) as AskedRequest);
  server.answer(...Array.from({ length: 100 }, () => bucket));
  const dependencies = { disk: new NodeDisk(), clock: new NodeClock(), logger: silentLogger, metrics: new Metrics() };
  const options = { endpoint: server.origin, anonymous: "true", hierarchical: "true" };
  const store = await openUnderStore("gs://b", options, { ...dependencies, environment: {} });
  t.after(() => store.close());

  assert.deepEqual((await store.list("draft")).entries, [{ kind: "directory", key: "draft/empty" }]);
  assert.deepEqual(await store.head("old"), { kind: "directory", key: "old" });
  await store.removeDirectory("old");
  await store.rename("draft", "final");
  assert.deepEqual([...folders].sort(), ["final/", "final/empty/"]);
});
