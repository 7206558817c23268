import assert from "node:assert/strict";
import http from "node:http";
import type { AddressInfo } from "node:net";
import { test } from "node:test";
import { type HeadpondError, isHeadpondError } from "../../base/errors.ts";
import { Random } from "../../base/random.ts";
import { Metrics } from "../../io/metrics.ts";
import { MemoryDisk } from "../../testing/memory/memory-disk.ts";
import { PausingClock } from "../../testing/memory/pausing-clock.ts";
import { AccessTokens } from "../../under-store/object/access-tokens.ts";
import { SharedGoogleBucket } from "./google-bucket.ts";
import type { SharedStore } from "./shared-store.ts";

type Answer = { readonly status: number; readonly body?: string } | "cut";
type Asked = { readonly method: string; readonly url: string };

const bytes = new TextEncoder().encode("mine");
const json = (reason: string, message: string): string =>
  JSON.stringify({ error: { message, errors: [{ reason, message }] } });
/** The store's not-found responses to a download and to a metadata request. */
const absent: Answer = { status: 404, body: "No such object: b/p/log/1/1" };
const noBucket: Answer = { status: 404, body: json("notFound", "The specified bucket does not exist.") };
const created: Answer = { status: 200, body: "{}" };
const exists: Answer = {
  status: 412,
  body: json("conditionNotMet", "At least one of the pre-conditions did not hold"),
};

/** The store first passes the probe. Then it returns the responses in order, and repeats the last one. */
async function withAnswers<T>(
  answers: readonly Answer[],
  use: (store: SharedStore, asked: readonly Asked[]) => Promise<T>,
  pauseMaxMs = 2000,
  tokens = {},
): Promise<T> {
  const proof: Answer[] = [created, exists, created];
  const asked: Asked[] = [];
  let next = 0;
  const server = http.createServer((request, response) => {
    request.resume().once("end", () => {
      if (request.method === "DELETE" && request.url?.includes("probes")) return void response.writeHead(204).end();
      const proving = proof.shift();
      if (proving === undefined) asked.push({ method: request.method ?? "", url: request.url ?? "" });
      const answer = proving ?? answers[Math.min(next++, answers.length - 1)] ?? "cut";
      if (answer === "cut") return void request.socket.destroy();
      response.statusCode = answer.status;
      response.end(answer.body);
    });
  });
  await new Promise<void>((resolve) => server.listen(0, "127.0.0.1", resolve));
  const store = new SharedGoogleBucket({
    settings: {
      bucket: "b",
      prefix: "p",
      endpoint: `http://127.0.0.1:${(server.address() as AddressInfo).port}`,
      ...tokens,
      requestTimeoutMs: 30_000,
      requestsMax: 16,
    },
    disk: new MemoryDisk(),
    clock: new PausingClock(),
    metrics: new Metrics(),
    random: new Random(1),
    limits: { backoffMinMs: 1, backoffMaxMs: 5, callTimeoutMs: 120_000, pauseMaxMs },
  });
  try {
    assert.equal(await store.create("proof", bytes), "created");
    return await use(store, asked);
  } finally {
    await store.close();
    server.close();
  }
}

async function failure(call: Promise<unknown>): Promise<Pick<HeadpondError, "code" | "outcome">> {
  try {
    await call;
  } catch (error) {
    assert.ok(isHeadpondError(error), String(error));
    return { code: error.code, outcome: error.outcome };
  }
  return assert.fail("it succeeded");
}

test("shared google bucket: a create whose answer was lost is tried again, and then exists", () =>
  withAnswers(["cut", exists], async (store, asked) => {
    assert.equal(await store.create("log/1/1", bytes), "exists");
    assert.equal(asked.length, 2);
    for (const { url } of asked) assert.match(url, /^\/upload\/storage\/v1\/b\/b\/o\?.*ifGenerationMatch=0/);
  }));

test("shared google bucket: a refusal says whether a create may have happened", async () => {
  const cases: readonly (readonly [Answer, HeadpondError["code"], HeadpondError["outcome"]])[] = [
    [{ status: 403, body: json("forbidden", "no") }, "denied", "none"],
    [{ status: 401, body: json("authError", "Invalid Credentials") }, "denied", "none"],
    [{ status: 403, body: json("quotaExceeded", "full") }, "no-space", "none"],
    [{ status: 429, body: json("rateLimitExceeded", "slowly") }, "unavailable", "none"],
    [{ status: 409, body: json("conflict", "another one") }, "unavailable", "none"],
    [noBucket, "unavailable", "none"],
    [{ status: 500, body: json("internalError", "oh") }, "unavailable", "unknown"],
    [{ status: 503, body: "a proxy" }, "unavailable", "unknown"],
    ["cut", "unavailable", "unknown"],
  ];
  for (const [answer, code, outcome] of cases) {
    const found = await withAnswers([answer], (store) => failure(store.create("log/1/1", bytes)), 100);
    assert.deepEqual(found, { code, outcome }, JSON.stringify(answer));
  }
});

test("shared google bucket: a token that the store refuses is replaced once", async () => {
  let count = 0;
  const open = async () => {
    const token = `token-${++count}`;
    return async () => token;
  };
  const tokens = { tokens: new AccessTokens({ clock: new PausingClock(), open }) };
  const expired: Answer = { status: 401, body: json("authError", "Invalid Credentials") };
  assert.equal(
    await withAnswers([expired, created], (store) => store.create("log/1/1", bytes), 100, tokens),
    "created",
  );
  const refused = await withAnswers([expired], (store) => failure(store.create("log/1/1", bytes)), 100, tokens);
  assert.deepEqual([refused, count], [{ code: "denied", outcome: "none" }, 2]);
});

test("shared google bucket: changes of one name that exceed the rate limit wait, and then succeed", async () => {
  const message =
    "The object b/p/log/1/1 exceeded the rate limit for object mutation operations (create, update, and delete).";
  const limited: Answer = { status: 429, body: json("rateLimitExceeded", message) };
  await withAnswers([limited, created], async (store, asked) => {
    assert.equal(await store.create("log/1/1", bytes), "created");
    assert.equal(asked.length, 2);
  });
  await withAnswers([limited, limited, { status: 204 }], (store) => store.remove("log/1/1"));
});

test("shared google bucket: an object is absent only if the store itself says so", async () => {
  await withAnswers([absent], async (store, asked) => {
    assert.equal(await store.read("log/1/1"), undefined);
    assert.deepEqual(asked, [{ method: "GET", url: "/storage/v1/b/b/o/p%2Flog%2F1%2F1?alt=media" }]);
  });
  const proxy: Answer = { status: 404, body: "<html>not here</html>" };
  const plain: Answer = { status: 404, body: json("notFound", "No such object: b/p/log/1/1") };
  assert.equal(await withAnswers([proxy, plain], (store) => store.read("log/1/1")), undefined);
  for (const answers of [[proxy], [noBucket], [proxy, { status: 200, body: '{"size":"4","generation":"1"}' }]]) {
    const { code } = await withAnswers(answers, (store) => failure(store.read("log/1/1")));
    assert.equal(code, "unavailable", JSON.stringify(answers));
  }
});

test("shared google bucket: a store that accepts a second object under one name is refused", async () => {
  const server = http.createServer((request, response) => request.resume().once("end", () => response.end("{}")));
  await new Promise<void>((resolve) => server.listen(0, "127.0.0.1", resolve));
  const settings = { bucket: "b", prefix: "", requestTimeoutMs: 30_000, requestsMax: 16 };
  const store = new SharedGoogleBucket({
    settings: { ...settings, endpoint: `http://127.0.0.1:${(server.address() as AddressInfo).port}` },
    disk: new MemoryDisk(),
    clock: new PausingClock(),
    metrics: new Metrics(),
    random: new Random(1),
  });
  assert.deepEqual(await failure(store.create("log/1/1", bytes)), { code: "unsupported", outcome: "none" });
  await store.close();
  server.close();
});
