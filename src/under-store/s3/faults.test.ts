import assert from "node:assert/strict";
import { test } from "node:test";
import { Random } from "../../base/random.ts";
import { digestHex } from "../../io/hash/hash.ts";
import { HttpClient } from "../../io/http/client.ts";
import { silentLogger } from "../../io/logger.ts";
import { Metrics } from "../../io/metrics.ts";
import { bodyOf, readBytes, rejectsWith } from "../../testing/contracts/under-store.ts";
import { PausingClock } from "../../testing/memory/pausing-clock.ts";
import { ScriptedHttpServer } from "../../testing/processes/scripted-http-server.ts";
import { testSeed } from "../../testing/seed.ts";
import { underStoreMetrics } from "../metrics.ts";
import { RequestGate, type RequestLimits } from "../requests/gate.ts";
import { S3UnderStore } from "./s3.ts";

const seed = testSeed();
const bytes = new Random(seed).bytes(1_000_000);
const etag = `"${digestHex("md5", bytes)}"`;
const whole = { position: 0, length: bytes.length, etag };

type Opened = {
  readonly server: ScriptedHttpServer;
  readonly store: S3UnderStore;
  readonly gate: RequestGate;
  /** How long the client chose to wait, each time. */
  readonly waitsMs: readonly number[];
};

class RecordingClock extends PausingClock {
  readonly waitsMs: number[] = [];

  override sleep(durationMs: number, signal?: AbortSignal): Promise<void> {
    this.waitsMs.push(durationMs);
    return super.sleep(durationMs, signal);
  }
}

function claim(name: string, body: (opened: Opened) => Promise<void>, limits: Partial<RequestLimits> = {}): void {
  test(`s3 client: ${name}`, async () => {
    const server = await ScriptedHttpServer.start();
    server.put("/b/model.bin", bytes);
    const clock = new RecordingClock();
    const metrics = underStoreMetrics(new Metrics());
    const gateLimits = { backoffMinMs: 1, backoffMaxMs: 5, pauseMaxMs: 2000, ...limits };
    const gate = new RequestGate({ clock, random: new Random(seed), metrics, store: "s3://b", limits: gateLimits });
    const store = new S3UnderStore({
      settings: {
        bucket: "b",
        prefix: "",
        region: "us-east-1",
        endpoint: server.origin,
        pathStyle: true,
        credentials: { accessKeyId: "key", secretAccessKey: "hidden" },
        anonymous: false,
        checksums: true,
        requestTimeoutMs: 300,
        requestsMax: 16,
      },
      gate,
      http: new HttpClient({ clock }),
      clock,
      logger: silentLogger,
      metrics,
    });
    try {
      await body({ server, store, gate, waitsMs: clock.waitsMs });
    } finally {
      await store.close();
      await server.close();
    }
  });
}

async function readsWhole(store: S3UnderStore): Promise<void> {
  assert.equal(Buffer.compare(await readBytes(store, "model.bin", whole), bytes), 0, `seed ${seed}`);
}

claim("a body that breaks off resumes where it broke, byte for byte", async ({ server, store }) => {
  for (const afterBytes of [1, 300_000, 200_000]) server.inject({ kind: "cut", afterBytes });
  await readsWhole(store);
  const ranges = server.requests.map(({ headers }) => headers.range);
  assert.deepEqual([ranges.length, ranges[0], ranges.at(-1)], [4, "bytes=0-999999", "bytes=500001-999999"]);
  assert.equal(server.sentBytes, bytes.length, "no byte was sent twice");
});

claim("a body that advances is resumed however often it breaks off", async ({ server, store }) => {
  server.inject({ kind: "cut", afterBytes: 70_000 }, { times: 12 });
  await readsWhole(store);
  assert.deepEqual([server.requests.length, server.sentBytes], [13, bytes.length]);
});

claim("a body that breaks off at once at every try ends in an error that is retryable", async ({ server, store }) => {
  server.inject({ kind: "cut", afterBytes: 10 }, { times: 100 });
  const error = await rejectsWith("under-store", readBytes(store, "model.bin", whole));
  assert.equal(error.retryable, true);
  assert.equal(server.requests.length, 6);
});

claim("a body that stalls is aborted after the timeout, and resumed", async ({ server, store }) => {
  server.inject({ kind: "stall", afterBytes: 400_000 });
  server.inject({ kind: "silence" });
  await readsWhole(store);
  assert.equal(server.requests.length, 3);
});

claim("content that changes in the middle is never mixed", async ({ server, store }) => {
  const change = (): void => server.put("/b/model.bin", new Uint8Array(1_000_000));
  server.inject({ kind: "cut", afterBytes: 500_000 });
  let taken = 0;
  const reading = store.read("model.bin", {
    ...whole,
    onChunk: (chunk) => {
      assert.equal(Buffer.compare(chunk, bytes.subarray(taken, taken + chunk.length)), 0, "a byte of the new content");
      taken += chunk.length;
      change();
    },
  });
  await rejectsWith("version-mismatch", reading);
});

claim("an answer with another etag is refused, though the server ignored the condition", async ({ server, store }) => {
  server.inject({ kind: "headers", headers: { etag: '"another"' } });
  await rejectsWith("version-mismatch", readBytes(store, "model.bin", whole));
});

claim("an answer that is not the range asked for is refused, a shorter one completed", async ({ server, store }) => {
  server.inject({ kind: "wrong-range" }, { times: 100 });
  const error = await rejectsWith("under-store", readBytes(store, "model.bin", { position: 10, length: 20, etag }));
  assert.match(error.message, /asked for bytes from 10, got 11-29/);
  server.clearFaults();
  server.inject({ kind: "shorter-range", length: 400_000 }, { times: 3 });
  await readsWhole(store);
});

claim("a server that ignores the range gives no byte more than was asked for", async ({ server, store }) => {
  server.inject({ kind: "ignore-range" });
  const got = await readBytes(store, "model.bin", { position: 500_000, length: 1000, etag });
  assert.equal(Buffer.compare(got, bytes.subarray(500_000, 501_000)), 0);
  server.inject({ kind: "ignore-range" });
  await readsWhole(store);
});

claim(
  "throttling halves the requests, waits as long as asked, and then continues",
  async ({ server, store, gate, waitsMs }) => {
    const before = gate.allowance;
    const slowDown = "<Error><Code>SlowDown</Code><Message>Please reduce your request rate.</Message></Error>";
    server.inject({ kind: "status", status: 503, headers: { "retry-after": "0.2" }, body: slowDown });
    await readsWhole(store);
    assert.ok((waitsMs[0] ?? 0) >= 200, `waited ${waitsMs} ms`);
    assert.ok(gate.allowance < before && gate.allowance >= before / 2, `${gate.allowance} of ${before}`);
  },
);

claim("one burst of throttled requests counts once, and none of them is lost", async ({ server, store, gate }) => {
  server.inject({ kind: "status", status: 503, headers: { "retry-after": "0.1" } }, { times: 12 });
  const reads = Array.from({ length: 12 }, (_, i) => readBytes(store, "model.bin", { position: i, length: 10, etag }));
  for (const [i, got] of (await Promise.all(reads)).entries())
    assert.deepEqual(got, Buffer.from(bytes.subarray(i, i + 10)));
  assert.ok(gate.allowance >= 16, `${gate.allowance}`);
});

claim("a store that keeps throttling, or asks for too long a pause, is overloaded", async ({ server, store }) => {
  server.inject({ kind: "status", status: 503, headers: { "retry-after": "600" } });
  const long = await rejectsWith("overloaded", readBytes(store, "model.bin", whole));
  assert.equal(long.details?.["retryAfterMs"], 600_000);
  server.inject({ kind: "status", status: 429, headers: { "retry-after": "0" } }, { times: 100 });
  await rejectsWith("overloaded", readBytes(store, "model.bin", whole));
});

claim("statuses become the matching errors, and only transient ones are retried", async ({ server, store }) => {
  const cases = [
    [403, "AccessDenied", "denied"],
    [403, "SignatureDoesNotMatch", "denied"],
    [403, "RequestTimeTooSkewed", "denied"],
    [404, "NoSuchKey", "not-found"],
    [404, "NoSuchBucket", "not-found"],
    [412, "PreconditionFailed", "version-mismatch"],
    [416, "InvalidRange", "invalid"],
    [301, "PermanentRedirect", "invalid"],
    [400, "Whatever", "under-store"],
  ] as const;
  for (const [status, code, ours] of cases) {
    server.requests.length = 0;
    server.inject({ kind: "status", status, body: xml(code) });
    const error = await rejectsWith(ours, readBytes(store, "model.bin", whole));
    assert.equal(error.retryable, false, code);
    assert.match(error.message, /bucket b/);
    assert.equal(server.requests.length, 1, code);
  }
  server.inject({ kind: "status", status: 500, body: xml("InternalError") }, { times: 2 });
  await readsWhole(store);
});

claim(
  "a write that is denied while its directory is being removed is tried again, a few times",
  async ({ server, store }) => {
    const denied = { kind: "status", status: 403, body: xml("AccessDenied") } as const;
    server.inject(denied, { method: "PUT" });
    await store.write("new", { body: bodyOf("mine") });
    server.requests.length = 0;
    server.inject(denied, { method: "PUT", times: 100 });
    const error = await rejectsWith("denied", store.write("new", { body: bodyOf("mine") }));
    assert.equal(error.retryable, false);
    assert.ok(server.requests.length > 1 && server.requests.length < 10, String(server.requests.length));
  },
);

claim("an object is read as it is stored, whatever its writer noted as its encoding", async ({ server, store }) => {
  for (const coding of ["gzip", "aws-chunked", ""]) {
    server.inject({ kind: "headers", headers: { "content-encoding": coding } });
    await readsWhole(store);
  }
  server.inject({ kind: "headers", headers: { "content-encoding": "gzip", etag: `W/${etag}` } });
  await rejectsWith("unsupported", readBytes(store, "model.bin", whole));
});

claim("one content has one identity, however servers write its ETag", async ({ server, store }) => {
  const plain = etag.replaceAll('"', "");
  for (const written of [etag, plain, `W/${etag}`]) {
    const headers = { etag: written };
    server.inject({ kind: "headers", headers }, { method: "HEAD" });
    server.inject({
      kind: "status",
      status: 200,
      body: listing(`<Contents><Key>model.bin</Key>${size(written)}</Contents>`),
    });
    const found = await store.head("model.bin");
    const { entries } = await store.list("");
    for (const entry of [found, entries[0]]) assert.equal(entry?.kind === "file" && entry.info.etag, etag, written);
    server.inject({ kind: "headers", headers });
    await readsWhole(store);
  }
});

const size = (written: string): string => `<Size>1000000</Size><ETag>${written}</ETag>`;
const listing = (content: string, end = "<IsTruncated>false</IsTruncated>"): string =>
  `<?xml version="1.0"?><ListBucketResult><EncodingType>url</EncodingType>${end}${content}</ListBucketResult>`;
const more = (token: string): string => `<IsTruncated>true</IsTruncated>${token}`;
const token = (text: string): string => more(`<NextContinuationToken>${text}</NextContinuationToken>`);
const directory = (name: string): string =>
  `<KeyCount>0</KeyCount><CommonPrefixes><Prefix>${name}/</Prefix></CommonPrefixes>`;

claim(
  "a directory exists if names are below it, whatever count is reported and however late they come",
  async (opened) => {
    const { server, store } = opened;
    const answer = (body: string): void => server.inject({ kind: "status", status: 200, body });
    server.inject({ kind: "status", status: 404 }, { method: "HEAD", times: 3 });
    answer(listing(directory("org/model")));
    assert.equal((await store.head("org"))?.kind, "directory");
    answer(listing("", token("one")));
    answer(listing(directory("org/model")));
    assert.equal((await store.head("org"))?.kind, "directory");
    answer(listing("", token("one")));
    answer(listing(""));
    assert.equal(await store.head("org"), undefined);
    answer(listing("<Contents><Key>org/</Key></Contents>", token("one")));
    answer(listing(directory("org/model")));
    await rejectsWith("not-empty", store.removeDirectory("org"));
  },
);

claim("a server that knows only the first version of listings is listed to its end", async ({ server, store }) => {
  const answer = (body: string): void => server.inject({ kind: "status", status: 200, body });
  answer(listing(directory("a%2Bb"), more("")));
  answer(listing(directory("c")));
  const first = await store.list("");
  const second = await store.list("", { continuation: first.next as string });
  const keys = [...first.entries, ...second.entries].map((entry) => entry.kind === "directory" && entry.key);
  assert.deepEqual([keys, second.next], [["a+b", "c"], undefined]);
  assert.match(server.requests[1]?.query ?? "", /marker=a%2Bb%2F/);
  answer(listing("", more("")));
  assert.match((await rejectsWith("under-store", store.list(""))).message, /truncated a listing/);
});

claim("the region that the store names is the one that is asked from then on", async ({ server, store }) => {
  const headers = { "x-amz-bucket-region": "eu-west-3" };
  server.inject({ kind: "status", status: 400, headers }, { method: "HEAD" });
  await store.head("model.bin");
  await readsWhole(store);
  const regions = server.requests.map((request) => /\/([^/]+)\/s3\//.exec(request.headers.authorization ?? "")?.[1]);
  assert.deepEqual(regions, ["us-east-1", "eu-west-3", "eu-west-3"]);
});

claim("a machine whose clock is wrong signs with the time of the store", async ({ server, store }) => {
  const body = "<Error><Code>RequestTimeTooSkewed</Code><Message>m</Message></Error>";
  const aheadMs = 3_600_000;
  server.inject({ kind: "status", status: 403, body, headers: { date: new Date(Date.now() + aheadMs).toUTCString() } });
  await readsWhole(store);
  const [first, second] = server.requests.map(({ headers }) =>
    Date.parse(String(headers["x-amz-date"]).replace(/(....)(..)(..)T(..)(..)(..)Z/, "$1-$2-$3T$4:$5:$6Z")),
  );
  assert.ok(Math.abs((second as number) - (first as number) - aheadMs) < 60_000);
});

claim("an operation that the store does not support is refused at once, without effect", async ({ server, store }) => {
  const body = "<Error><Code>NotImplemented</Code><Message>no x-amz-checksum-crc32</Message></Error>";
  server.inject({ kind: "status", status: 501, body }, { method: "PUT", times: 100 });
  const error = await rejectsWith("unsupported", store.write("slot", { ...exclusive(), ifAbsent: false }));
  assert.match(error.message, /checksums=false/);
  assert.equal(server.requests.length, 1);
});

claim("a conflict on completing an upload reports the object's actual state", async ({ server, store }) => {
  const upload = async (): Promise<unknown> => {
    server.requests.length = 0;
    const started = "<InitiateMultipartUploadResult><UploadId>u</UploadId></InitiateMultipartUploadResult>";
    server.inject({ kind: "status", status: 200, body: started }, { method: "POST" });
    server.inject({ kind: "status", status: 200, headers: { etag: '"part"' } }, { method: "PUT", times: 2 });
    server.inject({ kind: "status", status: 409, body: xml("ConditionalRequestConflict") }, { method: "POST" });
    server.inject({ kind: "status", status: 404, body: xml("NoSuchUpload") }, { method: "POST" });
    return store.write("slot", { body: bodyOf(new Uint8Array(17 * 1024 * 1024), 1 << 20), ifAbsent: true });
  };
  const error = await rejectsWith("under-store", upload());
  assert.deepEqual([error.retryable, error.outcome], [true, "none"]);
  server.put("/b/slot", Buffer.from("theirs"));
  await rejectsWith("already-exists", upload());
});

const xml = (code: string): string => `<Error><Code>${code}</Code><Message>m</Message></Error>`;

const exclusive = (): { readonly body: AsyncIterable<Uint8Array>; readonly ifAbsent: true } => {
  return { body: bodyOf("mine"), ifAbsent: true };
};

claim(
  "an exclusive write whose response is lost is recognized as the winner by its mark",
  async ({ server, store }) => {
    server.inject({ kind: "lost-answer" }, { method: "PUT" });
    const info = await store.write("slot", exclusive());
    assert.equal(info.etag, `"${digestHex("md5", "mine")}"`);
    assert.equal(server.requests.filter(({ method }) => method === "PUT").length, 1);
  },
);

claim("an exclusive write that lost is reported as such, although the connection broke", async ({ server, store }) => {
  server.put("/b/slot", Buffer.from("theirs"), { "x-amz-meta-headpond-write": "another" });
  server.inject({ kind: "early-refusal" }, { method: "PUT", times: 2 });
  const body = bodyOf(new Uint8Array(4_000_000), 1 << 20);
  await rejectsWith("already-exists", store.write("slot", { body, ifAbsent: true }));
  server.inject({ kind: "status", status: 500 }, { method: "PUT" });
  await rejectsWith("already-exists", store.write("slot", exclusive()));
  assert.equal(Buffer.from(server.get("/b/slot") ?? []).toString(), "theirs");
});

claim("an exclusive write that failed before it took effect is tried again", async ({ server, store }) => {
  server.inject({ kind: "status", status: 500 }, { method: "PUT" });
  server.inject({ kind: "silence" }, { method: "PUT" });
  server.inject({ kind: "lost-answer" }, { method: "PUT" });
  await store.write("slot", exclusive());
  assert.equal(Buffer.from(server.get("/b/slot") ?? []).toString(), "mine");
});

claim("a write that is cancelled in flight may have happened, and says so", async ({ server, store }) => {
  server.inject({ kind: "silence" }, { method: "PUT" });
  const controller = new AbortController();
  const writing = store.write("slot", { ...exclusive(), signal: controller.signal });
  setTimeout(() => controller.abort(), 50);
  assert.equal((await rejectsWith("cancelled", writing)).outcome, "unknown");
});

claim("a write whose effect cannot be determined has an unknown outcome", async ({ server, store }) => {
  for (const ifAbsent of [true, false]) {
    server.clearFaults();
    server.inject({ kind: "lost-answer" }, { method: "PUT" });
    server.inject({ kind: "status", status: 500 }, { method: "PUT", times: 100 });
    server.inject({ kind: "status", status: 500 }, { method: "HEAD", times: 100 });
    await rejectsWith("unknown-outcome", store.write(`slot-${ifAbsent}`, { body: bodyOf("mine"), ifAbsent }));
  }
});

claim("a confirmed write succeeds although the store fails afterwards", async ({ server, store }) => {
  server.inject({ kind: "status", status: 500 }, { method: "HEAD", times: 100 });
  const written = await store.write("slot", { body: bodyOf("mine") });
  assert.deepEqual([written.etag, written.sizeBytes], [`"${digestHex("md5", "mine")}"`, 4]);
});

claim("a conditional write that was only throttled is tried again", async ({ server, store }) => {
  server.inject({ kind: "status", status: 503, headers: { "retry-after": "0" } }, { method: "PUT", times: 2 });
  server.inject({ kind: "status", status: 412 }, { method: "PUT" });
  await rejectsWith("already-exists", store.write("slot", { body: bodyOf("mine"), ifAbsent: true }));
  assert.equal(server.requests.filter(({ method }) => method === "PUT").length, 3);
});

claim("an unreachable server is a retryable fault that names the bucket", async ({ server, store }) => {
  await server.close();
  const error = await rejectsWith("under-store", store.head("model.bin"));
  assert.equal(error.retryable, true);
  assert.match(error.message, /bucket b.*ECONNREFUSED/);
  await rejectsWith("under-store", readBytes(store, "model.bin", whole));
});

claim(
  "an abort ends a request that waits for a slot, for a pause, or for a response",
  async ({ server, store }) => {
    for (const fault of [
      { kind: "silence" },
      { kind: "stall", afterBytes: 10 },
      { kind: "status", status: 503, headers: { "retry-after": "1" } },
    ] as const) {
      server.inject(fault);
      const controller = new AbortController();
      const reading = readBytes(store, "model.bin", { ...whole, signal: controller.signal });
      const waiting = readBytes(store, "model.bin", { ...whole, signal: controller.signal });
      setTimeout(() => controller.abort(), 50);
      await rejectsWith("cancelled", reading);
      await rejectsWith("cancelled", waiting);
      server.clearFaults();
    }
  },
  { requestsMax: 1 },
);

claim(
  "requests beyond the queue limit are refused",
  async ({ server, store }) => {
    server.inject({ kind: "stall", afterBytes: 0 });
    const controller = new AbortController();
    const reads = Array.from({ length: 3 }, () =>
      readBytes(store, "model.bin", { ...whole, signal: controller.signal }),
    );
    const settled = Promise.allSettled(reads);
    await rejectsWith("overloaded", readBytes(store, "model.bin", whole));
    controller.abort();
    await settled;
  },
  { requestsMax: 1, queueMax: 2 },
);
