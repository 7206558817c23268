import assert from "node:assert/strict";
import { test } from "node:test";
import type { SessionId } from "../base/ids.ts";
import type { Path } from "../base/path.ts";
import { NamespaceHarness, ok, ownership } from "../testing/namespace-harness.ts";

const names = ["a", "with space", "\u{1F600}", "x".repeat(255), "x".repeat(256), ".", "..", "a", "b\u0000", "é"];

/**
 * One of two equal logs asks for missing parents although there are none, so that none of its creates takes the fast
 * path.
 */
async function filled(recursive: boolean): Promise<{ readonly digest: string; readonly answers: unknown }> {
  const harness = await NamespaceHarness.open("memory");
  ok(harness.run("open-session", { timeoutMs: 60_000, client: "c" }));
  const common = { exclusive: false, attributes: {}, ...ownership };
  const originAt = (sequence: number, acknowledged = 0) => ({ sessionId: 1 as SessionId, sequence, acknowledged });
  ok(harness.run("mkdir", { path: "/d" as Path, recursive, ...common, origin: originAt(1) }));
  const answers = names.flatMap((name, i) =>
    ["/", "/d/"].map((directory, k) => {
      const path = `${directory}${name}` as Path;
      const origin = originAt(2 + 2 * i + k);
      return harness.run("create", { path, recursive, forWriting: false, ...common, origin });
    }),
  );
  // Results are remembered with the arguments of their requests, which differ.
  ok(harness.run("set-setting", { key: "k", value: "v", origin: originAt(1000, 999) }));
  const digest = harness.namespace.digest();
  await harness.close();
  return { digest, answers };
}

test("a plain create gives the same state and results as the general path", async () => {
  const [plain, long] = [await filled(false), await filled(true)];
  assert.deepEqual(plain.answers, long.answers);
  assert.equal(plain.digest, long.digest);
});

test("a plain create also matches the general path in an uncached or just removed directory", async () => {
  const digests = [];
  for (const recursive of [false, true]) {
    const harness = await NamespaceHarness.open("memory");
    const common = { exclusive: false, attributes: {}, ...ownership };
    ok(harness.run("open-session", { timeoutMs: 60_000, client: "c" }));
    ok(harness.run("mkdir", { path: "/a/b" as Path, recursive: true, ...common }));
    let sequence = 1;
    const create = (path: string) => {
      const origin = { sessionId: 1 as SessionId, sequence: sequence++, acknowledged: 0 };
      return harness.run("create", { path: path as Path, recursive, forWriting: false, ...common, origin });
    };
    ok(create("/a/b/file"));
    ok(harness.run("remove", { path: "/a/b/file" as Path, recursive: false }));
    ok(create("/a/b/file"));
    await harness.namespace.flush();
    ok(harness.run("remove", { path: "/a/b/file" as Path, recursive: false }));
    await harness.namespace.flush();
    ok(create("/a/b/file"));
    // Clears the path cache.
    ok(harness.run("rename", { from: "/a/b" as Path, to: "/a/c" as Path, replace: false }));
    ok(create("/a/c/other"));
    ok(
      harness.run("set-setting", {
        key: "k",
        value: "v",
        origin: { sessionId: 1 as SessionId, sequence: 1000, acknowledged: 999 },
      }),
    );
    await harness.namespace.flush();
    assert.deepEqual(
      harness.namespace.list("/a/c" as Path, { limit: 9 }).map(({ path }) => path),
      ["/a/c/file", "/a/c/other"],
    );
    digests.push(harness.namespace.digest());
    await harness.close();
  }
  assert.equal(digests[0], digests[1]);
});
