/** Headpond's requests go to the same URLs as the AWS SDK's. They are only compared, never sent. */

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { constants, existsSync } from "node:fs";
import { mkdtemp, rm, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { afterEach, test } from "node:test";
import { HeadObjectCommand } from "@aws-sdk/client-s3";
import { NodeDisk } from "../../io/disk/node-disk.ts";
import { silentLogger } from "../../io/logger.ts";
import { Metrics } from "../../io/metrics.ts";
import { NodeClock } from "../../io/node-clock.ts";
import { readBytes } from "../../testing/contracts/under-store.ts";
import { ScriptedHttpServer } from "../../testing/processes/scripted-http-server.ts";
import { openUnderStore } from "../open.ts";
import type { UnderStore } from "../under-store.ts";
import { S3Connection } from "./connection.ts";
import { s3Scheme } from "./scheme.ts";
import type { S3Settings } from "./settings.ts";

const before = { ...process.env };

afterEach(() => {
  process.env = { ...before };
});

/** Opened as a mount is, with what the SDK finds. */
async function openStore(endpoint: string): Promise<UnderStore> {
  const common = { disk: new NodeDisk(), clock: new NodeClock(), logger: silentLogger, metrics: new Metrics() };
  return openUnderStore("s3://b", { endpoint }, { ...common, environment: {} });
}

type Place = { readonly host: string; readonly path: string; readonly region: string | undefined };

function regionOf(headers: Readonly<Record<string, string>>): string | undefined {
  return /Credential=[^/]+\/\d+\/([^/]+)\//.exec(headers["authorization"] ?? "")?.[1];
}

/** The URLs at which the SDK and Headpond request an object. */
async function placesOf(settings: Partial<S3Settings>): Promise<{ readonly sdk: Place; readonly own: Place }> {
  const connection = new S3Connection(
    {
      bucket: "models",
      prefix: "",
      credentials: { accessKeyId: "a", secretAccessKey: "b" },
      anonymous: false,
      checksums: true,
      requestTimeoutMs: 1000,
      requestsMax: 4,
      ...settings,
    },
    new NodeClock(),
  );
  try {
    let sdk: Place | undefined;
    connection.client.middlewareStack.add(
      () => async (args) => {
        const request = args.request as {
          hostname: string;
          port?: number;
          path: string;
          headers: Record<string, string>;
        };
        const host = request.port === undefined ? request.hostname : `${request.hostname}:${request.port}`;
        sdk = { host, path: request.path, region: regionOf(request.headers) };
        throw new Error("seen");
      },
      { step: "finalizeRequest", priority: "low" },
    );
    const command = new HeadObjectCommand({ Bucket: settings.bucket ?? "models", Key: "a/b c" });
    await connection.client.send(command).catch(() => {});
    const { url, target, headers } = await connection.signedGet("a/b c", {});
    assert.ok(sdk !== undefined);
    return { sdk, own: { host: new URL(url).host, path: target, region: regionOf(headers) } };
  } finally {
    connection.close();
  }
}

test("objects are read where the SDK lists them: partitions, FIPS, dual stack, names with dots", async () => {
  const cases: readonly (readonly [Partial<S3Settings>, Readonly<Record<string, string>>, string])[] = [
    [{ region: "us-east-1" }, {}, "models.s3.us-east-1.amazonaws.com/a/b%20c"],
    [{ region: "cn-north-1" }, {}, "models.s3.cn-north-1.amazonaws.com.cn/a/b%20c"],
    [{ region: "eusc-de-east-1" }, {}, "models.s3.eusc-de-east-1.amazonaws.eu/a/b%20c"],
    [{ region: "us-east-1" }, { AWS_USE_FIPS_ENDPOINT: "true" }, "models.s3-fips.us-east-1.amazonaws.com/a/b%20c"],
    [
      { region: "us-east-1" },
      { AWS_USE_DUALSTACK_ENDPOINT: "true" },
      "models.s3.dualstack.us-east-1.amazonaws.com/a/b%20c",
    ],
    [{ region: "us-east-1", bucket: "a.b" }, {}, "s3.us-east-1.amazonaws.com/a.b/a/b%20c"],
    [{ region: "r", endpoint: "http://127.0.0.1:9/base" }, {}, "127.0.0.1:9/base/models/a/b%20c"],
    [{ region: "r", endpoint: "http://s3.local:9", pathStyle: false }, {}, "models.s3.local:9/a/b%20c"],
  ];
  for (const [settings, environment, expected] of cases) {
    Object.assign(process.env, environment);
    const { sdk, own } = await placesOf(settings);
    assert.deepEqual(own, sdk);
    assert.equal(own.host + own.path, expected);
    assert.equal(own.region, settings.region);
    process.env = { ...before };
  }
});

test("endpoint and region of the profile count, and such an endpoint gets the bucket in the path", async () => {
  const directory = await mkdtemp(join(tmpdir(), "headpond-profile-"));
  try {
    process.env["AWS_CONFIG_FILE"] = join(directory, "config");
    for (const name of ["AWS_REGION", "AWS_DEFAULT_REGION", "AWS_ENDPOINT_URL", "AWS_PROFILE"])
      delete process.env[name];
    await writeFile(join(directory, "config"), "[default]\nregion = eu-west-3\nendpoint_url = http://s3.local:9000\n");
    const { sdk, own } = await placesOf({});
    assert.deepEqual(own, sdk);
    assert.deepEqual(own, { host: "s3.local:9000", path: "/models/a/b%20c", region: "eu-west-3" });
  } finally {
    await rm(directory, { recursive: true });
  }
});

const profiles = {
  "a file": (key: string) => `aws_access_key_id = ${key}\naws_secret_access_key = s\naws_session_token = t`,
  "a slow program": (key: string) =>
    `credential_process = sleep 0.5 && echo '${JSON.stringify({ Version: 1, AccessKeyId: key, SecretAccessKey: "s" })}'`,
};

for (const [source, profile, method] of [
  ["a file", profiles["a file"], "GET"],
  ["a file", profiles["a file"], "HEAD"],
  ["a slow program", profiles["a slow program"], "GET"],
] as const) {
  test(`requests wait for new credentials from ${source} when the store refuses a ${method} with expired ones`, async () => {
    const directory = await mkdtemp(join(tmpdir(), "headpond-credentials-"));
    const server = await ScriptedHttpServer.start();
    server.put("/b/f", Buffer.from("abc"));
    const path = join(directory, "credentials");
    const renew = (key: string): Promise<void> => writeFile(path, `[default]\n${profile(key)}\n`);
    for (const name of Object.keys(process.env)) if (name.startsWith("AWS_")) delete process.env[name];
    Object.assign(process.env, { AWS_SHARED_CREDENTIALS_FILE: path, AWS_CONFIG_FILE: path });
    Object.assign(process.env, { AWS_EC2_METADATA_DISABLED: "true" });
    await renew("OLD");
    const store = await openStore(server.origin);
    try {
      const found = await store.head("f");
      assert.ok(found?.kind === "file");
      await renew("NEW");
      const body = "<Error><Code>ExpiredToken</Code><Message>m</Message></Error>";
      server.inject({ kind: "status", status: 400, body }, { method });
      const { etag } = found.info;
      if (method === "HEAD") assert.deepEqual(await store.head("f"), found);
      else assert.equal(String(await readBytes(store, "f", { position: 0, length: 3, etag })), "abc");
      await store.head("f");
      const keys = server.requests.map(({ headers }) => /Credential=([^/]+)/.exec(headers.authorization ?? "")?.[1]);
      assert.deepEqual(keys, ["OLD", "OLD", "NEW", "NEW"]);
    } finally {
      await store.close();
      await server.close();
      await rm(directory, { recursive: true });
    }
  });
}

test("a time of modification is understood however the server writes it", async () => {
  const server = await ScriptedHttpServer.start();
  server.put("/b/f", Buffer.from("abc"));
  Object.assign(process.env, { AWS_ACCESS_KEY_ID: "a", AWS_SECRET_ACCESS_KEY: "b" });
  const store = await openStore(server.origin);
  const times = [
    "Mon, 01 Jan 2024 00:00:00 GMT",
    "Mon, 01 Jan 2024 00:00:00 +0000",
    "2024-01-01T00:00:00Z",
    "nonsense",
  ];
  const found: (number | undefined)[] = [];
  for (const time of times) {
    server.inject({ kind: "headers", headers: { "last-modified": time } }, { method: "HEAD" });
    const entry = await store.head("f");
    found.push(entry?.kind === "file" ? entry.info.modifiedMs : undefined);
  }
  const rightMs = Date.UTC(2024, 0, 1);
  assert.deepEqual(found, [rightMs, rightMs, rightMs, 0]);
  await store.close();
  await server.close();
});

test("a request that waits for new credentials can be cancelled", async () => {
  const directory = await mkdtemp(join(tmpdir(), "headpond-credentials-"));
  const server = await ScriptedHttpServer.start();
  server.put("/b/f", Buffer.from("abc"));
  const path = join(directory, "credentials");
  for (const name of Object.keys(process.env)) if (name.startsWith("AWS_")) delete process.env[name];
  Object.assign(process.env, { AWS_SHARED_CREDENTIALS_FILE: path, AWS_CONFIG_FILE: path });
  Object.assign(process.env, { AWS_EC2_METADATA_DISABLED: "true" });
  await writeFile(path, `[default]\n${profiles["a file"]("OLD")}\n`);
  const store = await openStore(server.origin);
  try {
    const found = await store.head("f");
    assert.ok(found?.kind === "file");
    const [asked, released] = [join(directory, "asked"), join(directory, "released")];
    const wait = `exec 3<>${released} && touch ${asked} && timeout 20 head -n 1 <&3`;
    execFileSync("mkfifo", [released]);
    await writeFile(path, `[default]\n${profiles["a slow program"]("NEW").replace("sleep 0.5", wait)}\n`);
    server.inject({ kind: "status", status: 400, body: "<Error><Code>ExpiredToken</Code></Error>" });
    const range = { position: 0, length: 3, etag: found.info.etag };
    const reading = readBytes(store, "f", range);
    while (!existsSync(asked)) await new NodeClock().sleep(10);
    await assert.rejects(store.head("f", { signal: AbortSignal.timeout(100) }));
    await assert.rejects(readBytes(store, "f", { ...range, signal: AbortSignal.timeout(100) }));
    // Fails with ENXIO if the requests have outlasted the program.
    await writeFile(released, "\n", { flag: constants.O_WRONLY | constants.O_NONBLOCK });
    assert.equal(String(await reading), "abc");
  } finally {
    await store.close();
    await server.close();
    await rm(directory, { recursive: true });
  }
});

test("a directory bucket is refused with its remedy, and an ordinary one with a similar name is not", () => {
  assert.throws(() => s3Scheme.normalise?.("s3://weights--use1-az4--x-s3/models"), /Express.*general purpose bucket/);
  assert.equal(s3Scheme.normalise?.("s3://weights-x-s3"), "s3://weights-x-s3");
});
