/** The Hub's names, lists and headers, and the cache of its responses. Random parts print their seed. */

import assert from "node:assert/strict";
import { test } from "node:test";
import { compareCodePoints } from "../../base/compare.ts";
import { HeadpondError } from "../../base/errors.ts";
import { repositoryOfDirectory } from "../../base/models/hub-layout.ts";
import { formatHubUri, parseHubUri } from "../../base/models/hub-uri.ts";
import { Random } from "../../base/random.ts";
import { NodeClock } from "../../io/node-clock.ts";
import { rejectsWith } from "../../testing/contracts/under-store.ts";
import { testSeed } from "../../testing/seed.ts";
import { treeEntryAt, treePage } from "../file-tree.ts";
import { normaliseUnderStoreUri } from "../open.ts";
import { ResponseCache } from "../requests/response-cache.ts";
import { nextPage } from "./client.ts";
import { lifetimeMs } from "./contents.ts";
import { rateLimitPauseMs } from "./errors.ts";
import { HubTreeBuilder } from "./tree.ts";

const seed = testSeed();

test("hub names: a URI is normalized as the Hub's own clients read it", () => {
  for (const [uri, normal = uri] of [
    ["hf://"],
    ["hf://org/name"],
    ["HF://org/name/", "hf://org/name"],
    ["hf://models/org/name", "hf://org/name"],
    ["hf://datasets/org/name@refs/convert/parquet"],
    ["hf://spaces/org/name@main/", "hf://spaces/org/name@main"],
    ["hf://org/name@refs%2Fpr%2F10", "hf://org/name@refs/pr/10"],
    ["hf://org/name@feature%2Fx"],
    [`hf://org/name@${"0a".repeat(20)}`],
  ] as const) {
    assert.equal(normaliseUnderStoreUri(uri), normal);
    assert.equal(normaliseUnderStoreUri(normal), normal);
  }
});

test("hub names: an invalid name is refused with the correct form, and without possible secrets", () => {
  for (const [uri, remedy] of [
    ["hf://gpt2", /hf:\/\/organisation\/gpt2/],
    ["hf://datasets/squad", /without its organisation/],
    ["hf://datasets", /organisation\/name/],
    ["hf://org/name/config.json", /a whole repository/],
    ["hf://org/name@main/config.json", /leave out the path/],
    ["hf://org/name@", /not a valid Hub revision/],
    ["hf://org/name@a..b", /not a valid Hub revision/],
    ["hf://org/name@%ff", /not a valid Hub revision/],
    ["hf://org/na--me", /not a repository/],
    ["hf://user:hf_secret@org/name", /option token/],
    ["hf://org/name?token=hf_secret", /option token/],
    ["hf://org/../name", /not a repository/],
  ] as const) {
    assert.throws(
      () => normaliseUnderStoreUri(uri),
      (error: HeadpondError) =>
        error.code === "invalid" && remedy.test(error.message) && !error.message.includes("secret"),
      uri,
    );
  }
});

test("hub names: directories are those of a client's cache", () => {
  assert.deepEqual(repositoryOfDirectory("models--org--na.me_1"), { kind: "model", name: "org/na.me_1" });
  assert.deepEqual(repositoryOfDirectory("models--gpt2"), { kind: "model", name: "gpt2" });
  assert.deepEqual(repositoryOfDirectory("datasets--org--d"), { kind: "dataset", name: "org/d" });
  for (const name of [
    "models",
    "models--",
    "model--a--b",
    "models--a--b--c",
    "models--..--b",
    "version.txt",
    ".locks",
  ]) {
    assert.equal(repositoryOfDirectory(name), undefined, name);
  }
});

test("hub names: random URIs parse or are refused as invalid", () => {
  console.log(`seed ${seed}`);
  const random = new Random(seed);
  const pieces = [
    "org",
    "name",
    "/",
    "/",
    "@",
    "datasets",
    "refs",
    "pr",
    "1",
    "%2F",
    "%",
    "..",
    "--",
    ":",
    "?",
    " ",
    "ü",
    "\0",
  ];
  for (let round = 0; round < 2000; round++) {
    const uri = `hf://${Array.from({ length: random.between(0, 9) }, () => random.pick(pieces)).join("")}`;
    let place: ReturnType<typeof parseHubUri>;
    try {
      place = parseHubUri(uri);
    } catch (error) {
      assert.equal((error as HeadpondError).code, "invalid", uri);
      continue;
    }
    assert.deepEqual(parseHubUri(formatHubUri(place)), place, uri);
  }
});

test("hub lists: random trees in random pages are the same files, level by level and in order", () => {
  console.log(`seed ${seed}`);
  const random = new Random(seed);
  for (let round = 0; round < 100; round++) {
    const paths = new Set<string>();
    for (let i = random.between(0, 60); i > 0; i--) {
      const directories = Array.from({ length: random.between(0, 3) }, () =>
        random.pick(["a", "a-", "a.b", "ü", "😀"]),
      );
      paths.add([...directories, `file-${random.between(0, 20)}`].join("/"));
    }
    const items = [...paths].map((path) => ({ type: "file", path, size: path.length, oid: "0".repeat(40) }));
    const builder = new HubTreeBuilder();
    while (items.length > 0) builder.add(items.splice(0, random.between(1, 9)));
    const tree = builder.finish();
    const found: string[] = [];
    for (const [directory, { entries }] of tree.directories) {
      let after: string | undefined;
      const names: string[] = [];
      do {
        const page = treePage(entries, after, random.between(1, 5));
        for (const { kind, name } of page.entries) {
          const path = directory === "" ? name : `${directory}/${name}`;
          assert.equal(treeEntryAt(tree, path)?.kind, kind);
          names.push(kind === "file" ? name : `${name}/`);
          if (kind === "file") found.push(path);
        }
        after = page.next;
      } while (after !== undefined);
      assert.deepEqual(names, [...names].sort(compareCodePoints));
      assert.equal(names.length, entries.length);
    }
    assert.deepEqual(new Set(found), paths);
    assert.equal(treeEntryAt(tree, "none/such"), undefined);
  }
});

test("hub lists: names that are not valid paths are skipped and counted, and a malformed list is an error", () => {
  const file = (path: string, more: object = {}): object => ({
    type: "file",
    path,
    size: 1,
    oid: "0".repeat(40),
    ...more,
  });
  const builder = new HubTreeBuilder();
  builder.add([file("../escape"), file("a//b"), file("a/ok"), file("a/nul\0"), file("x".repeat(5000)), file("")]);
  const { directories } = builder.finish();
  assert.deepEqual(directories.get("")?.entries, [{ kind: "directory", name: "a" }]);
  assert.deepEqual([directories.get("")?.skipped, directories.get("a")?.skipped], [3, 2]);
  for (const page of [
    {},
    null,
    "x",
    [null],
    [{ type: "file" }],
    [file("a", { oid: "x" })],
    [file("a", { size: -1 })],
  ]) {
    assert.throws(() => new HubTreeBuilder().add(page), { code: "under-store" });
  }
  const hidden = [file("a", { lfs: { oid: "*".repeat(64), size: 1 } })];
  assert.throws(() => new HubTreeBuilder().add(hidden), { code: "denied" });
});

test("hub headers: retry delays, next pages and URL lifetimes are parsed, and malformed values are ignored", () => {
  assert.equal(rateLimitPauseMs({ ratelimit: '"api";r=0;t=55' }), 55_000);
  assert.equal(rateLimitPauseMs({ ratelimit: '"api";r=0;t=5, "resolvers";r=0;t=9, "pages";r=3;t=99' }), 9000);
  for (const ratelimit of ["", '"api";r=10;t=55', '"api";r=0', "r=0,t=5", ";;;"]) {
    assert.equal(rateLimitPauseMs({ ratelimit }), undefined, ratelimit);
  }
  assert.equal(
    nextPage('<https://h/a?b=c>; rel="prev", <https://h/a?cursor=x%3D>; rel="next"')?.search,
    "?cursor=x%3D",
  );
  assert.equal(nextPage('<https://h/a>; rel="xet-auth"'), undefined);
  const nowMs = Date.UTC(2026, 0, 1);
  const date = new Date(nowMs).toUTCString();
  const life = (query: string): number => lifetimeMs(new URL(`https://h/f?${query}`), date, nowMs + 1e9);
  assert.equal(life(`Expires=${nowMs / 1000 + 3600}`), 3_300_000);
  assert.equal(life("X-Amz-Expires=900"), 600_000);
  assert.equal(life("X-Amz-Expires=60"), 0);
  assert.equal(life("Expires=soon"), 3_300_000);
});

test("hub answers: one request at a time, cached for the given time, and within the weight limit", async () => {
  const answers = new ResponseCache<string>(new NodeClock(), 10);
  let asked = 0;
  const ask = (value: string, ttlMs: number, weight: number) => async () => {
    asked++;
    return { value, ttlMs, weight };
  };
  const first = await Promise.all(["a", "a", "a"].map((name) => answers.get(name, undefined, ask("1", 1e9, 4))));
  assert.deepEqual([first, asked], [["1", "1", "1"], 1]);
  await answers.get("b", undefined, ask("2", 1e9, 4));
  await answers.get("a", undefined, ask("x", 1e9, 4));
  await answers.get("c", undefined, ask("3", 1e9, 4));
  assert.equal(answers.last("b"), undefined, "wanted least lately");
  assert.equal(answers.last("a")?.value, "1");
  await answers.get("d", undefined, ask("4", 1e9, 11));
  assert.equal(answers.last("d"), undefined, "too heavy to be kept");
  await answers.get("c", undefined, ask("x", 0, 1));
  assert.equal(asked, 4);
  await answers.get("now", undefined, ask("5", 0, 1));
  assert.equal(await answers.get("now", undefined, ask("6", 0, 1)), "6");
  answers.forget("now", "other");
  assert.equal(answers.last("now")?.value, "6");
});

test("hub answers: a caller that leaves does not cancel the request for others, and the last one does", async () => {
  const answers = new ResponseCache<string>(new NodeClock(), 10);
  const { promise, resolve } = Promise.withResolvers<string>();
  let ended: AbortSignal | undefined;
  const ask = async (signal: AbortSignal): Promise<{ value: string; ttlMs: number }> => {
    ended = signal;
    return { value: await promise, ttlMs: 0 };
  };
  const [leaving, staying] = [new AbortController(), new AbortController()];
  const left = answers.get("q", leaving.signal, ask);
  const kept = answers.get("q", staying.signal, ask);
  leaving.abort(new HeadpondError("cancelled", "left"));
  await rejectsWith("cancelled", left);
  assert.equal(ended?.aborted, false);
  resolve("answer");
  assert.equal(await kept, "answer");
  const never = answers.get("r", leaving.signal, ask);
  await rejectsWith("cancelled", never);
  const alone = new AbortController();
  const waiting = answers.get("s", alone.signal, (signal) => {
    ended = signal;
    return new Promise(() => {});
  });
  alone.abort(new HeadpondError("cancelled", "left"));
  await rejectsWith("cancelled", waiting);
  assert.equal(ended?.aborted, true);
  assert.equal(await answers.get("s", undefined, async () => ({ value: "anew", ttlMs: 0 })), "anew");
});
