import assert from "node:assert/strict";
import { test } from "node:test";
import { HeadpondError } from "../../base/errors.ts";
import type { HeadpondClient } from "../../client/connect.ts";
import { globPattern, namedPaths } from "./path-arguments.ts";

const files = ["/m/a/1.json", "/m/a/2.json", "/m/a/.hidden.json", "/m/b/1.json", "/m/b/[x]", "/m/b/notes"];

/** A namespace of just these files and their directories. */
const client = {
  stat: async (path: string) => {
    if (files.some((file) => file === path || file.startsWith(`${path}/`))) return {};
    throw new HeadpondError("not-found", `${path} does not exist`);
  },
  async *list(path: string) {
    const parent = path === "/" ? "/" : `${path}/`;
    const below = files.filter((file) => file.startsWith(parent));
    if (below.length === 0) throw new HeadpondError("not-found", `${path} does not exist`);
    const names = new Set(below.map((file) => `${parent}${file.slice(parent.length).split("/")[0]}`));
    for (const path of names) yield { path };
  },
} as unknown as Pick<HeadpondClient, "stat" | "list">;

const named = (...words: string[]): Promise<readonly string[]> =>
  namedPaths(client, words, new AbortController().signal);

test("patterns expand to their matches at any depth, excluding hidden names", async () => {
  assert.deepEqual(await named("/m/*/1.json"), ["/m/a/1.json", "/m/b/1.json"]);
  assert.deepEqual(await named("/m/a/*"), ["/m/a/1.json", "/m/a/2.json"]);
  assert.deepEqual(await named("/m/a/.*"), ["/m/a/.hidden.json"]);
  assert.deepEqual(await named("/m/[ab]/notes", "/m/?"), ["/m/b/notes", "/m/a", "/m/b"]);
  await assert.rejects(named("/m/*.bin"), { code: "not-found", message: "nothing matches /m/*.bin" });
});

test("an existing name with glob characters is taken literally, and a name without them needs no lookup", async () => {
  assert.deepEqual(await named("/m/b/[x]"), ["/m/b/[x]"]);
  assert.deepEqual(await named("/nowhere"), ["/nowhere"]);
});

test("regular expression characters are plain text in a pattern", () => {
  assert.ok(globPattern("a+(b).*").test("a+(b).json"));
  assert.ok(!globPattern("*.json").test("ajson"));
  assert.ok(globPattern("[!a]?").test("bc") && !globPattern("[!a]?").test("ac"));
});
