import assert from "node:assert/strict";
import fs from "node:fs";
import os from "node:os";
import path from "node:path";
import { test } from "node:test";
import { NodeDisk } from "../../io/disk/node-disk.ts";
import { silentLogger } from "../../io/logger.ts";
import { Metrics } from "../../io/metrics.ts";
import { NodeClock } from "../../io/node-clock.ts";
import { rejectsWith } from "../../testing/contracts/under-store.ts";
import { type AnsweringServer, startAnsweringServer } from "../../testing/processes/scripted-answers.ts";
import { openUnderStore, type UnderStoreOptions } from "../open.ts";
import type { UnderStore } from "../under-store.ts";

const listing = { status: 200, body: "{}" };
const json = { "content-type": "application/json" };

function open(server: AnsweringServer, options: UnderStoreOptions = {}): Promise<UnderStore> {
  const dependencies = { disk: new NodeDisk(), clock: new NodeClock(), logger: silentLogger, metrics: new Metrics() };
  return openUnderStore("gs://b", { endpoint: server.origin, ...options }, { ...dependencies, environment: {} });
}

/** Google's library looks for credentials in many places: here all of them are this server, or a directory that is empty. */
async function inCloudOf(body: (server: AnsweringServer, directory: string) => Promise<void>): Promise<void> {
  const server = await startAnsweringServer();
  const directory = fs.mkdtempSync(path.join(os.tmpdir(), "headpond-google-"));
  const before = { ...process.env };
  Object.assign(process.env, {
    HOME: directory,
    CLOUDSDK_CONFIG: directory,
    GCE_METADATA_HOST: server.origin.slice("http://".length),
    METADATA_SERVER_DETECTION: "assume-present",
    GOOGLE_CLOUD_PROJECT: "test",
  });
  delete process.env["GOOGLE_APPLICATION_CREDENTIALS"];
  try {
    await body(server, directory);
  } finally {
    process.env = before;
    await server.close();
    fs.rmSync(directory, { recursive: true });
  }
}

test("gs: a machine in Google's cloud authenticates with its own account", () =>
  inCloudOf(async (server) => {
    const token = JSON.stringify({ access_token: "of-the-machine", expires_in: 3600, token_type: "Bearer" });
    // Google's library would send this request to the proxy, which here is the same server.
    process.env["HTTPS_PROXY"] = server.origin;
    server.answer({ status: 200, headers: { ...json, "metadata-flavor": "Google" }, body: token }, listing, listing);
    const store = await open(server);
    for (let i = 0; i < 2; i++) await store.list("");
    await store.close();
    const asked = server.asked.map(({ url, headers }) => `${url.replace(/\?.*/s, "")} ${headers.authorization ?? ""}`);
    const list = "/storage/v1/b/b/o Bearer of-the-machine";
    assert.deepEqual(asked, ["/computeMetadata/v1/instance/service-accounts/default/token ", list, list]);
  }));

test("gs: a mount may have credentials of its own, in a file that is read here", () =>
  inCloudOf(async (server, directory) => {
    const [identity, key] = [path.join(directory, "identity"), path.join(directory, "key.json")];
    fs.writeFileSync(identity, "who-i-am");
    const credentials = {
      type: "external_account",
      audience: "//iam.googleapis.com/projects/1/locations/global/workloadIdentityPools/p/providers/x",
      subject_token_type: "urn:ietf:params:oauth:token-type:jwt",
      token_url: `${server.origin}/token`,
      credential_source: { file: identity },
    };
    fs.writeFileSync(key, JSON.stringify(credentials));
    const issued = { issued_token_type: "urn:ietf:params:oauth:token-type:access_token", token_type: "Bearer" };
    const token = JSON.stringify({ access_token: "of-the-mount", expires_in: 3600, ...issued });
    const given = { status: 200, headers: json, body: token };
    server.answer(given, listing);
    const store = await open(server, { credentials: `file:${key}` });
    await store.list("");
    assert.match(server.asked[0]?.body ?? "", /subject_token=who-i-am/);
    assert.deepEqual([server.asked.length, server.asked[1]?.headers.authorization], [2, "Bearer of-the-mount"]);
    // A credential that the store refuses may have been replaced.
    fs.writeFileSync(key, JSON.stringify({ ...credentials, audience: "//replaced" }));
    server.answer({ status: 401 }, given, listing);
    await store.list("");
    assert.match(decodeURIComponent(server.asked[3]?.body ?? ""), /audience=\/\/replaced/);
    await store.close();
  }));

test("gs: a federated identity from AWS signs with the machine's role, and one that runs a program is refused", () =>
  inCloudOf(async (server) => {
    Object.assign(process.env, { AWS_REGION: "us-east-1", AWS_ACCESS_KEY_ID: "OFAWS", AWS_SECRET_ACCESS_KEY: "s" });
    const withSource = (source: object): UnderStoreOptions => ({
      credentials: JSON.stringify({
        type: "external_account",
        audience: "//pool",
        subject_token_type: "urn:ietf:params:aws:token-type:aws4_request",
        token_url: `${server.origin}/token`,
        credential_source: source,
      }),
    });
    const source = { environment_id: "aws1", url: server.origin, regional_cred_verification_url: server.origin };
    server.answer({ status: 200, headers: json, body: '{"access_token":"federated","expires_in":3600}' }, listing);
    const store = await open(server, withSource(source));
    await store.list("");
    await store.close();
    assert.match(server.asked[0]?.body ?? "", /subject_token=.*AWS4-HMAC-SHA256.*OFAWS/);
    const error = await rejectsWith("invalid", open(server, withSource({ executable: { command: "/bin/true" } })));
    assert.match(error.message, /names a program/);
  }));

test("gs: invalid credentials are refused without being quoted", () =>
  inCloudOf(async (server) => {
    const error = await rejectsWith("invalid", open(server, { credentials: "{ hidden" }));
    assert.match(error.message, /option credentials.*file:/);
    assert.doesNotMatch(`${error.message} ${error.stack} ${String(error.cause)}`, /hidden/);
    await rejectsWith("invalid", open(server, { credentials: '{"type":"x"}', anonymous: "true" }));
  }));
