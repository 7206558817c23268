import assert from "node:assert/strict";
import { test } from "node:test";
import { inspect } from "node:util";
import { Random } from "../../base/random.ts";
import { KiB } from "../../base/units.ts";
import { Crc32c } from "../../io/hash/crc32c.ts";
import { HttpClient } from "../../io/http/client.ts";
import { silentLogger } from "../../io/logger.ts";
import { Metrics } from "../../io/metrics.ts";
import { bodyOf, fileAt, readBytes, rejectsWith } from "../../testing/contracts/under-store.ts";
import { PausingClock } from "../../testing/memory/pausing-clock.ts";
import {
  type AnsweringServer,
  type ScriptedAnswer,
  startAnsweringServer,
} from "../../testing/processes/scripted-answers.ts";
import { ScriptedHttpServer } from "../../testing/processes/scripted-http-server.ts";
import { testSeed } from "../../testing/seed.ts";
import { underStoreMetrics } from "../metrics.ts";
import { AccessTokens } from "../object/access-tokens.ts";
import { ObjectUnderStore } from "../object/object-store.ts";
import { PartUploads } from "../object/part-uploads.ts";
import { ObjectRequests } from "../object/requests.ts";
import { RequestGate } from "../requests/gate.ts";
import type { UnderStore } from "../under-store.ts";
import { GoogleObjects, googleRequestHooks } from "./objects.ts";

const seed = testSeed();
const bytes = new Random(seed).bytes(1_000_000);
const whole = { position: 0, length: bytes.length, etag: "7" };
const objectPath = "/storage/v1/b/b/o/model.bin";

/** Tokens are numbered; the last one is always good. */
function openStore(
  endpoint: string,
  requestsMax = 64,
): { readonly store: UnderStore; readonly tokensGiven: () => number } {
  const clock = new PausingClock();
  const metrics = underStoreMetrics(new Metrics());
  let tokens = 0;
  const open = async (): Promise<() => Promise<string>> => {
    const token = `token-${++tokens}`;
    return async () => token;
  };
  const settings = { bucket: "b", prefix: "", endpoint, tokens: new AccessTokens({ clock, open }) };
  const limits = { requestsMax, backoffMinMs: 1, backoffMaxMs: 5, pauseMaxMs: 2000 };
  const requests = new ObjectRequests({
    uploads: new PartUploads({ clock }),
    gate: new RequestGate({ clock, random: new Random(seed), metrics, store: "gs://b", limits }),
    http: new HttpClient({ clock }),
    requestTimeoutMs: 300,
    ...googleRequestHooks(settings, clock),
  });
  const store = new ObjectUnderStore({
    uri: "gs://b",
    prefix: "",
    protocol: new GoogleObjects(settings, requests, 256 * KiB),
    gate: requests.gate,
    requestTimeoutMs: 300,
    logger: silentLogger,
    metrics,
  });
  return { store, tokensGiven: () => tokens };
}

function reads(
  name: string,
  body: (server: ScriptedHttpServer, store: UnderStore, tokensGiven: () => number) => Promise<void>,
): void {
  test(`gs client: ${name}`, async () => {
    const server = await ScriptedHttpServer.start();
    server.put(objectPath, bytes, { "x-goog-generation": "7" });
    const { store, tokensGiven } = openStore(server.origin);
    try {
      await body(server, store, tokensGiven);
    } finally {
      await store.close();
      await server.close();
    }
  });
}

function writes(name: string, body: (server: AnsweringServer, store: UnderStore) => Promise<void>): void {
  test(`gs client: ${name}`, async () => {
    const server = await startAnsweringServer();
    const { store } = openStore(server.origin);
    try {
      await body(server, store);
    } finally {
      await store.close();
      await server.close();
    }
  });
}

async function readsWhole(store: UnderStore): Promise<void> {
  assert.equal(Buffer.compare(await readBytes(store, "model.bin", whole), bytes), 0, `seed ${seed}`);
}

const failure = (reason: string, message: string): string =>
  JSON.stringify({ error: { message, errors: [{ reason, message }] } });

reads("a body that breaks off resumes where it broke, with the same generation", async (server, store) => {
  for (const afterBytes of [1, 300_000]) server.inject({ kind: "cut", afterBytes });
  await readsWhole(store);
  assert.deepEqual(
    server.requests.map(({ headers, query }) => `${headers.range} ${query}`),
    [0, 1, 300_001].map((first) => `bytes=${first}-999999 alt=media&ifGenerationMatch=7`),
  );
});

reads("another generation in the middle of a read is never mixed in", async (server, store) => {
  server.inject({ kind: "cut", afterBytes: 500_000 });
  let taken = 0;
  const reading = store.read("model.bin", {
    ...whole,
    onChunk: (chunk) => {
      assert.equal(Buffer.compare(chunk, bytes.subarray(taken, taken + chunk.length)), 0);
      taken += chunk.length;
      server.put(objectPath, new Uint8Array(1_000_000), { "x-goog-generation": "8" });
    },
  });
  await rejectsWith("version-mismatch", reading);
  server.inject({ kind: "status", status: 412, body: failure("conditionNotMet", "no") });
  await rejectsWith("version-mismatch", readBytes(store, "model.bin", whole));
});

reads("a server that ignores the range gives no byte more than was asked for", async (server, store) => {
  server.inject({ kind: "ignore-range" });
  const got = await readBytes(store, "model.bin", { position: 500_000, length: 1000, etag: "7" });
  assert.equal(Buffer.compare(got, bytes.subarray(500_000, 501_000)), 0);
});

reads(
  "an object that was stored compressed is read compressed, and refused if it was decompressed in transit",
  async (server, store) => {
    const stored = { "x-goog-stored-content-encoding": "gzip" };
    server.inject({ kind: "headers", headers: { ...stored, "content-encoding": "gzip" } });
    await readsWhole(store);
    assert.equal(server.requests[0]?.headers["accept-encoding"], "gzip");
    server.inject({ kind: "headers", headers: stored });
    await rejectsWith("unsupported", readBytes(store, "model.bin", whole));
  },
);

reads("a throttling store is awaited as long as it asks, or the caller gets the delay", async (server, store) => {
  for (const status of [429, 503]) server.inject({ kind: "status", status, headers: { "retry-after": "0.1" } });
  await readsWhole(store);
  server.inject({ kind: "status", status: 503, headers: { "retry-after": "600" } });
  const { details } = await rejectsWith("overloaded", readBytes(store, "model.bin", whole));
  assert.equal(details?.["retryAfterMs"], 600_000);
});

reads("an expired token is replaced once, and missing permissions are reported", async (server, store, tokensGiven) => {
  const expired = { kind: "status", status: 401, body: failure("authError", "Invalid Credentials") } as const;
  server.inject(expired);
  await readsWhole(store);
  assert.deepEqual(
    server.requests.map(({ headers }) => headers.authorization),
    ["Bearer token-1", "Bearer token-2"],
  );
  server.inject(expired, { times: 100 });
  const { message } = await rejectsWith("denied", readBytes(store, "model.bin", whole));
  assert.match(message, /bucket b, object "model.bin": access denied.*Invalid Credentials/);
  assert.doesNotMatch(message, /token-/);
  assert.equal(tokensGiven(), 2);
});

reads("refusals become the matching errors, with a remedy", async (server, store) => {
  const cases = [
    [403, "forbidden", "a@b does not have storage.objects.get access", "denied", /storage\.objects\.get/],
    [
      400,
      "required",
      "Bucket is a requester pays bucket but no user project provided.",
      "denied",
      /option userProject/,
    ],
    [404, "notFound", "The specified bucket does not exist.", "not-found", /bucket b/],
    [416, "requestedRangeNotSatisfiable", "Request range not satisfiable", "invalid", /past the end/],
    [400, "invalid", "whatever", "under-store", /whatever/],
  ] as const;
  for (const [status, reason, output, code, remedy] of cases) {
    server.inject({ kind: "status", status, body: failure(reason, output) });
    const error = await rejectsWith(code, readBytes(store, "model.bin", whole));
    assert.match(error.message, remedy);
    assert.equal(error.retryable, false);
  }
});

const described = (metadata: object = {}): ScriptedAnswer => {
  const body = JSON.stringify({
    name: "slot",
    size: "4",
    generation: "9",
    timeCreated: "2026-01-01T00:00:00Z",
    metadata,
  });
  return { status: 200, body };
};
const absent: ScriptedAnswer = { status: 404, body: failure("notFound", "No such object: b/slot") };
const refused: ScriptedAnswer = { status: 412, body: failure("conditionNotMet", "no") };
/** The object as the first request wanted it. */
const ours: ScriptedAnswer = (asked) => {
  const mark = /"headpond-write":"([^"]+)"/.exec(asked[0]?.body ?? "")?.[1];
  return described({ "headpond-write": mark });
};
const exclusive = () => ({ body: bodyOf("mine"), ifAbsent: true });

writes("an exclusive write whose response is lost is recognized as the winner by its mark", async (server, store) => {
  server.answer("cut", ours);
  assert.equal((await store.write("slot", exclusive())).etag, "9");
  assert.match(server.asked[0]?.url ?? "", /ifGenerationMatch=0/);
  assert.equal(server.asked.length, 2);
});

test("gs client: a lost response is investigated also where only one request may be in flight", {
  timeout: 10_000,
}, async () => {
  const server = await startAnsweringServer();
  const { store } = openStore(server.origin, 1);
  try {
    server.answer("cut", ours);
    const signal = AbortSignal.timeout(5000);
    assert.equal((await store.write("slot", { ...exclusive(), signal })).etag, "9");
  } finally {
    await store.close();
    await server.close();
  }
});

writes(
  "an exclusive write that lost is reported as such, also if its response was lost first",
  async (server, store) => {
    server.answer(refused);
    await rejectsWith("already-exists", store.write("slot", exclusive()));
    server.answer({ status: 500 }, absent, refused, described({ "headpond-write": "another" }));
    await rejectsWith("already-exists", store.write("slot", exclusive()));
  },
);

writes("a write whose effect cannot be determined has an unknown outcome", async (_server, store) => {
  for (const ifAbsent of [true, false]) {
    await rejectsWith("unknown-outcome", store.write("slot", { body: bodyOf("mine"), ifAbsent }));
  }
});

writes("changes of one name that exceed the rate limit wait, and then succeed", async (server, store) => {
  const message =
    "The object b/slot exceeded the rate limit for object mutation operations (create, update, and delete).";
  server.answer({ status: 429, body: failure("rateLimitExceeded", message) }, described());
  await store.write("slot", exclusive());
});

const session: ScriptedAnswer = { status: 200, headers: { location: "https://elsewhere/upload/x?upload_id=secret" } };
const stored = (bytesStored: number): ScriptedAnswer => {
  return { status: 308, ...(bytesStored === 0 ? {} : { headers: { range: `bytes=0-${bytesStored - 1}` } }) };
};
const large = new Random(seed).bytes(600 * KiB);
const [first, second] = [256 * KiB, 512 * KiB];

writes(
  "only the missing part of a large body is sent again, and the checksum covers all of it",
  async (server, store) => {
    // The first piece arrives in two steps, the second is lost in a fault, the last answer, too.
    server.answer(session, stored(100_000), stored(first), { status: 503 }, stored(first), stored(second));
    server.answer("cut", absent, described());
    await store.write("slot", { body: bodyOf(large, 10_000) });
    const ranges = server.asked.slice(1).map(({ headers }) => headers["content-range"]);
    const end = large.length;
    ranges.splice(6, 1);
    assert.deepEqual(ranges, [
      `bytes 0-${first - 1}/*`,
      `bytes 100000-${first - 1}/*`,
      `bytes ${first}-${second - 1}/*`,
      "bytes */*",
      `bytes ${first}-${second - 1}/*`,
      `bytes ${second}-${end - 1}/${end}`,
      `bytes */${end}`,
    ]);
    const crc = new Crc32c();
    crc.update(large);
    assert.equal(server.asked[6]?.headers["x-goog-hash"], `crc32c=${Buffer.from(crc.hex(), "hex").toString("base64")}`);
  },
);

writes(
  "a large exclusive write that loses at its end is reported as such, and its session is ended",
  async (server, store) => {
    server.answer(session, stored(first), stored(second), refused, { status: 499 });
    await rejectsWith("already-exists", store.write("slot", { body: bodyOf(large, 10_000), ifAbsent: true }));
    assert.equal(server.asked.at(-1)?.method, "DELETE");
  },
);

writes("no error contains an upload's session URL, which grants access", async (server, store) => {
  for (const answers of [[{ status: 400, body: "no" }], Array<"cut">(6).fill("cut")]) {
    server.answer(session, ...answers, { status: 499 });
    const error = await rejectsWith("under-store", store.write("slot", { body: bodyOf(large, 10_000) }));
    assert.doesNotMatch(`${error.message} ${inspect(error)}`, /secret/);
  }
});

writes("a listing that is continued with something else is refused", async (_server, store) => {
  await rejectsWith("invalid", store.list("", { continuation: "nonsense" }));
});

writes("a store that gives no generation cannot be used", async (server, store) => {
  server.answer({ status: 200, body: JSON.stringify({ name: "x", size: "1" }) });
  const error = await rejectsWith("under-store", fileAt(store, "x"));
  assert.equal(error.retryable, false);
});

test("gs client: every attempt of a delete names its generation", async (context) => {
  const server = await startAnsweringServer();
  const { store } = openStore(server.origin);
  context.after(() => Promise.all([store.close(), server.close()]));
  server.answer({ status: 200, body: JSON.stringify({ name: "model.bin", generation: "7" }) }, "cut", { status: 412 });
  await store.remove("model.bin", { ifEtag: "7" });
  const request = `DELETE ${objectPath}?ifGenerationMatch=7`;
  assert.deepEqual(
    server.asked.slice(1).map(({ method, url }) => `${method} ${url}`),
    [request, request],
  );
});
