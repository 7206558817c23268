import assert from "node:assert/strict";
import { mkdtemp, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { test } from "node:test";
import { runInNamespaces, whyNoNamespaces } from "../processes/network-namespaces.ts";

test("two sites that reach one address follow their home, outlast a cut link, and can be revoked", {
  skip: whyNoNamespaces(),
  timeout: 400_000,
}, async (t) => {
  const directory = await mkdtemp(join(tmpdir(), "headpond-sites-"));
  t.after(() => rm(directory, { recursive: true, force: true }));
  const lines: string[] = [];
  const program = new URL("sites.ts", import.meta.url);
  const { code, log } = await runInNamespaces(program, [directory], {
    onLine: (line) => lines.push(line),
    signal: t.signal,
  });
  for (const line of lines) t.diagnostic(line);
  assert.equal(code, 0, log);
  assert.equal(lines.at(-1), "done");
});
