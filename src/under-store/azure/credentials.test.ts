import assert from "node:assert/strict";
import fs from "node:fs";
import os from "node:os";
import path from "node:path";
import { after, test } from "node:test";
import { NodeDisk } from "../../io/disk/node-disk.ts";
import { silentLogger } from "../../io/logger.ts";
import { Metrics } from "../../io/metrics.ts";
import { NodeClock } from "../../io/node-clock.ts";
import { rejectsWith } from "../../testing/contracts/under-store.ts";
import {
  type AnsweringServer,
  type ScriptedAnswer,
  startAnsweringServer,
} from "../../testing/processes/scripted-answers.ts";
import { normaliseUnderStoreUri, openUnderStore, redactUnderStoreOptions, type UnderStoreOptions } from "../open.ts";
import type { UnderStore } from "../under-store.ts";

const key = Buffer.from("the hidden key of an account").toString("base64");
const listing: ScriptedAnswer = {
  status: 200,
  body: "<EnumerationResults><Blobs /><NextMarker /></EnumerationResults>",
};

class ClockAhead extends NodeClock {
  aheadMs = 0;

  override monotonicMs(): number {
    return super.monotonicMs() + this.aheadMs;
  }
}

function open(
  uri: string,
  options: UnderStoreOptions = {},
  environment: Readonly<Record<string, string>> = {},
  clock = new NodeClock(),
): Promise<UnderStore> {
  const dependencies = { disk: new NodeDisk(), clock, logger: silentLogger, metrics: new Metrics() };
  return openUnderStore(uri, options, { ...dependencies, environment });
}

async function withServer(body: (server: AnsweringServer) => Promise<void>): Promise<void> {
  const server = await startAnsweringServer();
  try {
    await body(server);
  } finally {
    await server.close();
  }
}

test("az: the container names that other programs use are accepted and normalized", () => {
  const whole = "az://models@acme.blob.core.windows.net/a/b";
  for (const [uri, normal] of [
    ["az://models/a/b/", "az://models/a/b"],
    ["abfs://models", "az://models"],
    ["AZ://models@acme.blob.core.windows.net/a/b", whole],
    ["abfss://models@acme.dfs.core.windows.net/a/b/", whole],
    ["wasbs://models@acme.blob.core.windows.net/a/b", whole],
    ["abfss://models@acme.dfs.core.chinacloudapi.cn", "az://models@acme.blob.core.chinacloudapi.cn"],
  ] as const) {
    assert.equal(normaliseUnderStoreUri(uri), normal);
    assert.equal(normaliseUnderStoreUri(normal), normal, "a mount is opened by what it was written as");
  }
});

test("az: a missing or ambiguous container or account is refused with the correct form", async () => {
  const cases: readonly [uri: string, options: UnderStoreOptions, message: RegExp][] = [
    ["az://models", {}, /option accountName/],
    ["az://Models", { accountName: "acme" }, /write az:\/\/container/],
    ["az://models@acme", {}, /az:\/\/container@account\.blob\.core\.windows\.net/],
    ["az://models", { accountName: "Acme!" }, /3 to 24/],
    [
      "az://models@acme.blob.core.windows.net",
      { accountName: "other", accountKey: key },
      /two accounts, other and acme/,
    ],
    ["az://models", { accountName: "acme", accountKey: "short" }, /copy the complete key/],
    ["az://models", { accountName: "acme", accountKey: key, sasToken: "x" }, /accountKey and sasToken exclude/],
    ["az://models", { connectionString: "hidden" }, /names no account/],
    ["az://models", { connectionString: "BlobEndpoint=localhost:1/a;SharedAccessSignature=hidden" }, /http:/],
    ["az://models", { account_key: key }, /do you mean accountKey\?/],
  ];
  for (const [uri, options, message] of cases) {
    const error = await rejectsWith("invalid", open(uri, options));
    assert.match(error.message, message);
    assert.doesNotMatch(error.message, /hidden|short/);
  }
  for (const uri of ["az://models/x?sv=1&sig=hidden", "az://acme:hidden@models/x"]) {
    assert.doesNotMatch((await rejectsWith("invalid", open(uri))).message, /hidden/);
  }
  const options = { accountName: "acme", accountKey: key, sasToken: "env:SAS", connectionString: "x" };
  const shown = { accountName: "acme", accountKey: "***", sasToken: "env:SAS", connectionString: "***" };
  assert.deepEqual(redactUnderStoreOptions("abfss://models@acme.dfs.core.windows.net", options), shown);
});

test("az: keys and signatures come from options, or from the variables of Azure's command line", () =>
  withServer(async (server) => {
    const connection = `AccountName=acme;AccountKey=${key};BlobEndpoint=${server.origin}/acme;`;
    const endpoint = server.origin;
    const cases: readonly [options: UnderStoreOptions, environment: Record<string, string>, authenticate: RegExp][] = [
      [{ connectionString: connection }, {}, /^\/acme\/models\?\S+ SharedKey acme:/],
      [{}, { AZURE_STORAGE_CONNECTION_STRING: connection }, /^\/acme\/models\?\S+ SharedKey acme:/],
      [{ endpoint, accountName: "acme", accountKey: "env:KEY" }, { KEY: key }, /SharedKey acme:/],
      [{ endpoint }, { AZURE_STORAGE_ACCOUNT: "acme", AZURE_STORAGE_KEY: key }, /SharedKey acme:/],
      [{ endpoint, sasToken: "?sv=1&sig=a%2Bb" }, {}, /&sv=1&sig=a%2Bb undefined$/],
      [
        { endpoint, anonymous: "true" },
        { AZURE_STORAGE_KEY: key, AZURE_STORAGE_ACCOUNT: "acme" },
        /^\/models\?\S+ undefined$/,
      ],
    ];
    for (const [options, environment, authenticate] of cases) {
      server.answer(listing);
      const store = await open("az://models", options, environment);
      await store.list("");
      await store.close();
      const { url, headers } = server.asked.at(-1) as (typeof server.asked)[number];
      assert.match(`${url} ${headers.authorization}`, authenticate);
    }
  }));

test("az: a SAS that is replaced in its file is used from then on, and the old one while the file has none", () =>
  withServer(async (server) => {
    const directory = fs.mkdtempSync(path.join(os.tmpdir(), "headpond-azure-"));
    const file = path.join(directory, "sas");
    fs.writeFileSync(file, "sig=first\n");
    const clock = new ClockAhead();
    const store = await open("az://models", { endpoint: server.origin, sasToken: `file:${file}` }, {}, clock);
    const ask = async (): Promise<string | undefined> => {
      server.answer(listing);
      await store.list("");
      return /sig=\w+$/.exec(server.asked.at(-1)?.url ?? "")?.[0];
    };
    const used = [await ask()];
    fs.writeFileSync(file, "sig=second\n");
    clock.aheadMs += 61_000;
    used.push(await ask());
    fs.rmSync(directory, { recursive: true });
    clock.aheadMs += 61_000;
    used.push(await ask());
    assert.deepEqual(used, ["sig=first", "sig=second", "sig=second"]);
    await store.close();
  }));

/** The library remembers for the life of a process where it got its first token. */
const cloud = await startAnsweringServer();
after(() => cloud.close());

/**
 * Azure's library searches many places for credentials. Here they are all one server, or an empty directory. Returns
 * that server's requests.
 */
async function inCloud(body: () => Promise<void>): Promise<AnsweringServer["asked"]> {
  const before = { ...process.env };
  const askedBefore = cloud.asked.length;
  const home = fs.mkdtempSync(path.join(os.tmpdir(), "headpond-azure-"));
  for (const name of Object.keys(process.env)) if (/^(AZURE|IDENTITY|MSI|IMDS)_/.test(name)) delete process.env[name];
  Object.assign(process.env, {
    HOME: home,
    AZURE_TOKEN_CREDENTIALS: "ManagedIdentityCredential",
    AZURE_POD_IDENTITY_AUTHORITY_HOST: cloud.origin,
    IDENTITY_ENDPOINT: `${cloud.origin}/token`,
    IDENTITY_HEADER: "of-the-machine",
  });
  try {
    await body();
  } finally {
    process.env = before;
    fs.rmSync(home, { recursive: true });
  }
  return cloud.asked.slice(askedBefore);
}

function tokenFor(seconds: number): ScriptedAnswer {
  const expiresSeconds = Math.floor(Date.now() / 1000) + seconds;
  const token = { access_token: "its-token", expires_on: String(expiresSeconds), resource: "x", token_type: "Bearer" };
  return { status: 200, headers: { "content-type": "application/json" }, body: JSON.stringify(token) };
}

test("az: a machine in Azure authenticates with its own identity, with one token for many requests", async () => {
  const asked = await inCloud(async () => {
    cloud.answer(tokenFor(24 * 3600), listing, listing);
    const clientId = "11111111-2222-3333-4444-555555555555";
    const store = await open("az://models", { endpoint: cloud.origin, clientId });
    for (let i = 0; i < 2; i++) await store.list("");
    await store.close();
  });
  const authenticate = asked.map(({ headers }) => headers.authorization);
  assert.deepEqual(authenticate, [undefined, "Bearer its-token", "Bearer its-token"]);
  const question = decodeURIComponent(asked[0]?.url ?? "");
  assert.match(question, /^\/token\?.*resource=https:\/\/storage\.azure\.com/);
  assert.match(question, /client_id=11111111-/);
});

test("az: an unexpired token is used when no new one is available", async () => {
  const asked = await inCloud(async () => {
    // It is renewed this close to its expiry.
    cloud.answer(tokenFor(200), listing, { status: 400 }, listing);
    const store = await open("az://models", { endpoint: cloud.origin });
    for (let i = 0; i < 2; i++) await store.list("");
    await store.close();
  });
  const authenticate = asked.map(({ headers }) => headers.authorization);
  assert.deepEqual(authenticate, [undefined, "Bearer its-token", undefined, "Bearer its-token"]);
});

test("az: without an identity, the error lists the other ways to authenticate", async () => {
  await inCloud(async () => {
    cloud.answer({ status: 400 });
    const store = await open("az://models", { endpoint: cloud.origin, clientId: "another" });
    assert.match((await rejectsWith("denied", store.list(""))).message, /accountKey, sasToken or connectionString/);
    await store.close();
  });
});
