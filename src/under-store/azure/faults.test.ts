import assert from "node:assert/strict";
import { test } from "node:test";
import { inspect } from "node:util";
import type { HeadpondError } from "../../base/errors.ts";
import { Random } from "../../base/random.ts";
import { KiB } from "../../base/units.ts";
import { digestHex } from "../../io/hash/hash.ts";
import { HttpClient } from "../../io/http/client.ts";
import { silentLogger } from "../../io/logger.ts";
import { Metrics } from "../../io/metrics.ts";
import { bodyOf, listAll, readBytes, rejectsWith } from "../../testing/contracts/under-store.ts";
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
import { entryOrderKey, type UnderStore } from "../under-store.ts";
import { AzureBlobs, azureRequestHooks } from "./blobs.ts";
import type { AzureCredentials } from "./credentials.ts";

const seed = testSeed();
const bytes = new Random(seed).bytes(1_000_000);
const etag = `"${digestHex("md5", bytes)}"`;
const whole = { position: 0, length: bytes.length, etag };
const sas: AzureCredentials = { kind: "sas", query: "sv=2021&sig=hidden" };

/** Tokens are numbered. */
function openStore(endpoint: string, given?: AzureCredentials, requestsMax = 64): UnderStore {
  const clock = new PausingClock();
  const metrics = underStoreMetrics(new Metrics());
  let count = 0;
  const open = async (): Promise<() => Promise<string>> => {
    const token = `token-${++count}`;
    return async () => token;
  };
  const credentials: AzureCredentials = given ?? { kind: "tokens", tokens: new AccessTokens({ clock, open }) };
  const settings = { container: "models", endpoint, access: async () => credentials };
  const limits = { requestsMax, backoffMinMs: 1, backoffMaxMs: 5, pauseMaxMs: 2000 };
  const requests = new ObjectRequests({
    uploads: new PartUploads({ clock }),
    gate: new RequestGate({ clock, random: new Random(seed), metrics, store: "az://models", limits }),
    http: new HttpClient({ clock }),
    requestTimeoutMs: 300,
    ...azureRequestHooks(settings, clock),
  });
  const protocol = new AzureBlobs({ settings, requests, partSizeBytes: 64 * KiB, clock });
  const rest = { gate: requests.gate, requestTimeoutMs: 300, logger: silentLogger, metrics };
  return new ObjectUnderStore({ uri: "az://models", prefix: "", protocol, ...rest });
}

function reads(name: string, body: (server: ScriptedHttpServer, store: UnderStore) => Promise<void>): void {
  test(`az client: ${name}`, async () => {
    const server = await ScriptedHttpServer.start();
    server.put("/models/model.bin", bytes);
    const store = openStore(server.origin);
    try {
      await body(server, store);
    } finally {
      await store.close();
      await server.close();
    }
  });
}

function asks(
  name: string,
  body: (server: AnsweringServer, store: UnderStore) => Promise<void>,
  credentials?: AzureCredentials,
): void {
  test(`az client: ${name}`, async () => {
    const server = await startAnsweringServer();
    const store = openStore(server.origin, credentials);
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

const failure = (code: string, message = "m"): string =>
  `<?xml version="1.0"?><Error><Code>${code}</Code><Message>${message}\nRequestId:1\nTime:2</Message></Error>`;

reads("a body that breaks off resumes where it broke, with the same content", async (server, store) => {
  for (const afterBytes of [1, 300_000]) server.inject({ kind: "cut", afterBytes });
  await readsWhole(store);
  assert.deepEqual(
    server.requests.map(({ headers }) => `${headers.range} ${headers["if-match"]}`),
    [0, 1, 300_001].map((first) => `bytes=${first}-999999 ${etag}`),
  );
});

reads("content that changes in the middle is never mixed in", async (server, store) => {
  server.inject({ kind: "cut", afterBytes: 500_000 });
  let taken = 0;
  const reading = store.read("model.bin", {
    ...whole,
    onChunk: (chunk) => {
      assert.equal(Buffer.compare(chunk, bytes.subarray(taken, taken + chunk.length)), 0);
      taken += chunk.length;
      server.put("/models/model.bin", new Uint8Array(1_000_000));
    },
  });
  await rejectsWith("version-mismatch", reading);
});

reads("a server that ignores the range gives no byte more than was asked for", async (server, store) => {
  server.inject({ kind: "ignore-range" });
  const got = await readBytes(store, "model.bin", { position: 500_000, length: 1000, etag });
  assert.equal(Buffer.compare(got, bytes.subarray(500_000, 501_000)), 0);
});

reads("a busy account is awaited as long as it asks, or the caller gets the delay", async (server, store) => {
  const busy = { kind: "status", status: 503, body: failure("ServerBusy") } as const;
  server.inject({ ...busy, headers: { "retry-after": "0.1" } });
  await readsWhole(store);
  server.inject({ ...busy, headers: { "retry-after": "600" } });
  const { details } = await rejectsWith("overloaded", readBytes(store, "model.bin", whole));
  assert.equal(details?.["retryAfterMs"], 600_000);
});

reads("an expired token is replaced once, and missing permissions are reported", async (server, store) => {
  const expired = { kind: "status", status: 401, body: failure("InvalidAuthenticationInfo", "expired") } as const;
  server.inject(expired);
  await readsWhole(store);
  assert.deepEqual(
    server.requests.map(({ headers }) => headers.authorization),
    ["Bearer token-1", "Bearer token-2"],
  );
  server.inject(expired, { times: 100 });
  const { message } = await rejectsWith("denied", readBytes(store, "model.bin", whole));
  assert.match(message, /container models, blob "model.bin": the token is not accepted.*expired/);
  assert.doesNotMatch(message, /token-/);
});

reads("refusals become the matching errors, with a remedy", async (server, store) => {
  const cases = [
    [403, "AuthorizationPermissionMismatch", "denied", /Storage Blob Data Reader/],
    [403, "KeyBasedAuthenticationNotPermitted", "denied", /leave out accountKey/],
    [409, "PublicAccessNotPermitted", "denied", /leave out anonymous/],
    [409, "BlobArchived", "denied", /another tier/],
    [404, "ContainerNotFound", "not-found", /container models.*does not exist/],
    [416, "InvalidRange", "invalid", /past the end/],
    [400, "Whatever", "under-store", /Whatever/],
  ] as const;
  for (const [status, code, ours, remedy] of cases) {
    server.inject({ kind: "status", status, body: failure(code) });
    const error = await rejectsWith(ours, readBytes(store, "model.bin", whole));
    assert.match(error.message, remedy);
    assert.equal(error.retryable, false, code);
  }
});

const stored = (headers: object = {}): ScriptedAnswer => {
  const date = new Date(0).toUTCString();
  return { status: 200, headers: { etag: '"0x8D"', "last-modified": date, "content-length": 0, ...headers } };
};
const created: ScriptedAnswer = { ...(stored() as object), status: 201 };
const exists: ScriptedAnswer = { status: 409, body: failure("BlobAlreadyExists") };
const absent: ScriptedAnswer = { status: 404, headers: { "x-ms-error-code": "BlobNotFound" } };
/** The blob as the request before wanted it. */
const ours: ScriptedAnswer = (asked) => {
  const put = asked.findLast(({ method }) => method === "PUT");
  return stored({ "x-ms-meta-headpondwrite": put?.headers["x-ms-meta-headpondwrite"] });
};
const exclusive = () => ({ body: bodyOf("mine"), ifAbsent: true });

asks("an exclusive write whose response is lost is recognized as the winner by its mark", async (server, store) => {
  server.answer("cut", ours);
  assert.equal((await store.write("slot", exclusive())).etag, '"0x8D"');
  assert.equal(server.asked[0]?.headers["if-none-match"], "*");
  server.answer("cut", absent, exists, ours);
  await store.write("slot", exclusive());
});

test("az client: a lost response is investigated also where only one request may be in flight", {
  timeout: 10_000,
}, async () => {
  const server = await startAnsweringServer();
  const store = openStore(server.origin, undefined, 1);
  try {
    server.answer("cut", ours);
    const signal = AbortSignal.timeout(5000);
    assert.equal((await store.write("slot", { ...exclusive(), signal })).etag, '"0x8D"');
  } finally {
    await store.close();
    await server.close();
  }
});

asks("an exclusive write that lost is reported as such, also if its response was lost first", async (server, store) => {
  server.answer(exists);
  await rejectsWith("already-exists", store.write("slot", exclusive()));
  server.answer({ status: 500 }, absent, exists, stored({ "x-ms-meta-headpondwrite": "another" }));
  await rejectsWith("already-exists", store.write("slot", exclusive()));
});

asks("a write whose effect cannot be determined has an unknown outcome", async (_server, store) => {
  for (const ifAbsent of [true, false]) {
    await rejectsWith("unknown-outcome", store.write("slot", { body: bodyOf("mine"), ifAbsent }));
  }
});

asks("a store that drops metadata is named as the cause, and nothing is published", async (server, store) => {
  const staging = store.staging ?? assert.fail("no staging");
  const handle = await staging.begin("slot");
  const withoutMark: ScriptedAnswer = (asked) => (asked.at(-1)?.url.includes(handle) ? stored() : absent);
  server.answer(created, withoutMark, withoutMark);
  const { receipt } = await staging.stage("slot", handle, { body: bodyOf("mine") });
  const error = await rejectsWith("unsupported", staging.publish("slot", handle, { receipt }));
  assert.match(error.message, /drops the metadata/);
  assert.equal(server.asked.filter(({ method }) => method === "PUT").length, 1);
});

const large = (): AsyncIterable<Uint8Array> => bodyOf(new Uint8Array(100 * KiB), 10_000);

asks("a write whose blocks another write has discarded reports the blob's actual state", async (server, store) => {
  const gone: ScriptedAnswer = { status: 400, body: failure("InvalidBlockList") };
  server.answer(created, created, gone, stored());
  await rejectsWith("already-exists", store.write("slot", { body: large(), ifAbsent: true }));
  server.answer(created, created, ...Array<ScriptedAnswer>(6).fill(gone));
  const error = await rejectsWith("under-store", store.write("slot", { body: large() }));
  assert.match(error.message, /write it again/);
  assert.deepEqual([error.retryable, error.outcome], [true, "none"]);
});

asks(
  "no error contains a SAS",
  async (server, store) => {
    server.answer({ status: 403, body: failure("AuthenticationFailed") }, { status: 400 });
    for (const code of ["denied", "under-store", "under-store"] as const) {
      const error = await rejectsWith(code, store.head("x"));
      assert.doesNotMatch(`${error.message} ${JSON.stringify(error)} ${inspect(error)}`, /hidden/);
    }
    assert.equal(server.asked[0]?.url, "/models/x?sv=2021&sig=hidden");
  },
  sas,
);

const blob = (name: string, more = ""): string =>
  `<Blob><Name>${name}</Name><Properties><Last-Modified>Thu, 01 Jan 2026 00:00:00 GMT</Last-Modified><Etag>0x8D</Etag><Content-Length>1</Content-Length>${more}</Properties></Blob>`;
const prefix = (name: string): string => `<BlobPrefix><Name>${name}/</Name></BlobPrefix>`;

asks(
  "accounts with a hierarchical namespace, which list directories first, are listed in order",
  async (server, store) => {
    const names = ["a", "a-b", "a-b-c", "a.txt", "ab", "b"];
    const isDirectory = (name: string): boolean => ["a", "a-b", "b"].includes(name);
    // As such an account would: by whole names, and a page at a time.
    const page: ScriptedAnswer = (asked) => {
      const query = new URL(asked.at(-1)?.url ?? "", "http://x").searchParams;
      const first = Number(query.get("marker") ?? 0);
      const end = first + Number(query.get("maxresults"));
      const rows = names.slice(first, end).map((name) => (isDirectory(name) ? prefix(name) : blob(name)));
      const next = end < names.length ? String(end) : "";
      const body = `<EnumerationResults><Blobs>${rows.join("")}</Blobs><NextMarker>${next}</NextMarker></EnumerationResults>`;
      return { status: 200, body };
    };
    for (const limit of [1, 2, 3, 4, 100]) {
      server.answer(...Array<ScriptedAnswer>(20).fill(page));
      const listed = (await listAll(store, "", limit)).map(entryOrderKey);
      assert.deepEqual(listed, ["a-b-c", "a-b/", "a.txt", "a/", "ab", "b/"], `${limit} a page`);
    }
  },
);

asks("names that XML cannot hold, and those that look like it, are listed", async (server, store) => {
  const encoded = blob("x").replace("<Name>x", '<Name Encoded="true">a%EF%BF%BEb');
  const rows = [
    blob("a &lt;b&gt; &amp;amp; &#x1F600;"),
    encoded,
    blob("dir", "<ResourceType>directory</ResourceType>"),
  ];
  server.answer({
    status: 200,
    body: `<EnumerationResults><Blobs>${rows.join("")}</Blobs><NextMarker /></EnumerationResults>`,
  });
  const { entries } = await store.list("");
  assert.deepEqual(entries.map(entryOrderKey), ["a <b> &amp; 😀", "a\ufffeb", "dir/"]);
});

asks("a slow copy is awaited, and a failed one removes nothing", async (server, store) => {
  const pending = { "x-ms-copy-status": "pending" };
  const found = stored({ "content-length": 5, etag });
  server.answer(
    found,
    { status: 202, headers: pending },
    stored(pending),
    stored({ "x-ms-copy-status": "success" }),
    found,
    found,
    {
      status: 202,
    },
  );
  await store.rename("from", "to");
  assert.deepEqual(
    server.asked.map(({ method, url }) => `${method} ${url}`),
    [
      "HEAD /models/from",
      "PUT /models/to",
      "HEAD /models/to",
      "HEAD /models/to",
      "HEAD /models/to",
      "HEAD /models/from",
      "DELETE /models/from",
    ],
  );
  server.answer(found, { status: 202, headers: pending }, stored({ "x-ms-copy-status": "failed" }));
  await rejectsWith("under-store", store.rename("from", "to"));
  assert.equal(server.asked.filter(({ method }) => method === "DELETE").length, 1);
});

const refused = (status: number, code: string): ScriptedAnswer => ({ status, headers: { "x-ms-error-code": code } });

asks("a directory of a hierarchical namespace is removed, and so is a marker with snapshots", async (server, store) => {
  const empty = { status: 200, body: "<EnumerationResults><Blobs/></EnumerationResults>" };
  const marker = { status: 200, headers: { "x-ms-meta-hdi_isfolder": "true" } };
  server.answer(empty, marker, { status: 202 }, refused(400, "InvalidUri"));
  await store.removeDirectory("old");
  server.answer(empty, marker, refused(409, "SnapshotsPresent"), { status: 202 }, refused(404, "BlobNotFound"));
  await store.removeDirectory("flat");
  const deletes = server.asked.filter(({ method }) => method === "DELETE");
  assert.deepEqual(
    deletes.map(({ url, headers }) => `${url.slice("/models/".length)} ${headers["x-ms-delete-snapshots"] ?? ""}`),
    ["old ", "old/ ", "flat ", "flat include", "flat/ "],
  );
});

asks("a login page or a truncated listing does not pass for a directory", async (server, store) => {
  for (const body of ["", "<html>Sign in</html>", "<EnumerationResults><Blobs><BlobPrefix><Name>a/</Name>"]) {
    server.answer({ status: 200, body });
    assert.match((await rejectsWith("under-store", store.list(""))).message, /not a list of blobs/);
  }
});

for (const exists of [false, true]) {
  asks(
    `another program's uncommitted blocks are ${exists ? "reported if the blob exists" : "discarded"}`,
    async (server, store) => {
      const azure: ScriptedAnswer = (asked) => {
        const { method, headers } = asked.at(-1) as (typeof asked)[number];
        if (method === "HEAD") return exists ? { status: 200, headers: { etag } } : refused(404, "BlobNotFound");
        if (method === "DELETE") return { status: headers["if-none-match"] === "*" ? 202 : 403 };
        const isCleared = asked.some((request) => request.method === "DELETE");
        return isCleared ? { status: 201, headers: { etag } } : refused(400, "InvalidBlobOrBlock");
      };
      server.answer(...Array.from({ length: 50 }, () => azure));
      const writing = store.write("model.bin", { body: ReadableStream.from([bytes.subarray(0, 200_000)]) });
      if (exists) assert.match((await rejectsWith("denied", writing)).message, /unfinished upload: remove the blob/);
      else assert.equal((await writing).sizeBytes, 200_000);
      assert.equal(server.asked.filter(({ method }) => method === "DELETE").length, exists ? 0 : 1);
    },
  );
}

asks("every attempt of a delete names its version, and a lease is still a refusal", async (server, store) => {
  const refused = (code: string): ScriptedAnswer => ({ status: 412, headers: { "x-ms-error-code": code } });
  server.answer(stored(), "cut", refused("ConditionNotMet"));
  await store.remove("file", { ifEtag: '"0x8D"' });
  assert.deepEqual(
    server.asked.slice(1).map(({ method, headers }) => `${method} ${headers["if-match"]}`),
    ['DELETE "0x8D"', 'DELETE "0x8D"'],
  );
  server.answer(stored(), refused("LeaseIdMissing"));
  await assert.rejects(store.remove("file", { ifEtag: '"0x8D"' }), (error: HeadpondError) => {
    return error.code !== "version-mismatch";
  });
});
