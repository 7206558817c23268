/** Every kind of store and token endpoint behind a real proxy that requires a login, with a private CA. */

import assert from "node:assert/strict";
import fs from "node:fs";
import http from "node:http";
import https from "node:https";
import { after, before, describe, type TestContext, test } from "node:test";
import { Random } from "../base/random.ts";
import { NodeDisk } from "../io/disk/node-disk.ts";
import { crc32, digestHex } from "../io/hash/hash.ts";
import { HttpClient } from "../io/http/client.ts";
import { silentLogger } from "../io/logger.ts";
import { Metrics } from "../io/metrics.ts";
import { NodeClock } from "../io/node-clock.ts";
import { readOutboundSettings } from "../io/outbound/settings.ts";
import { boundAddress, listenOn } from "../io/tcp-network.ts";
import { issue, makeAuthority } from "../io/tls/authority.ts";
import { startForwardProxy, whyNoProxy } from "../testing/processes/forward-proxy.ts";
import type { RunningServer } from "../testing/processes/server-program.ts";
import { openUnderStore, type UnderStoreOptions } from "./open.ts";
import type { Environment } from "./options.ts";
import type { UnderStore } from "./under-store.ts";

const clock = new NodeClock();
const host = "store.corp.test";
const mirror = "mirror.corp.test";
const content = Buffer.from(new Random(35).bytes(3_000_000));
const authority = await makeAuthority("company", clock.wallMs(), 10);
const issued = await issue(authority, { names: [host, mirror], use: "master", nowMs: clock.wallMs(), days: 1 });
const requests: { readonly url: string; readonly headers: http.IncomingHttpHeaders; readonly body: Buffer }[] = [];

/** By a part of the request's URL. Any other request is for `content`. */
function documents(origin: string): Readonly<Record<string, string | object>> {
  const role =
    "<AccessKeyId>OFTHEROLE</AccessKeyId><SecretAccessKey>s</SecretAccessKey><SessionToken>t</SessionToken>" +
    "<Expiration>2100-01-01T00:00:00Z</Expiration>";
  return {
    "list-type=2": "<ListBucketResult><IsTruncated>false</IsTruncated></ListBucketResult>",
    "comp=list": "<EnumerationResults><Blobs/><NextMarker/></EnumerationResults>",
    "/storage/v1/": {},
    "/api/models/": { id: "acme/tiny", sha: "a".repeat(40), private: false, gated: false },
    "/sts": `<AssumeRoleWithWebIdentityResponse><AssumeRoleWithWebIdentityResult><Credentials>${role}</Credentials></AssumeRoleWithWebIdentityResult></AssumeRoleWithWebIdentityResponse>`,
    "/openid-configuration": {
      issuer: `${origin}/adfs`,
      ...{
        token_endpoint: `${origin}/adfs/token`,
        authorization_endpoint: `${origin}/adfs/a`,
        jwks_uri: `${origin}/k`,
      },
    },
    "/token": { access_token: "granted", expires_in: 3600, token_type: "Bearer" },
  };
}

async function respond(request: http.IncomingMessage, response: http.ServerResponse): Promise<void> {
  const { url = "", headers, method } = request;
  requests.push({ url, headers, body: Buffer.concat(await request.toArray()) });
  if (headers.host?.startsWith(mirror)) {
    response.writeHead(308, { location: `https://${headers.host.replace(mirror, host)}${url}` }).end();
    return;
  }
  const [, document] = Object.entries(documents(`https://${headers.host}`)).find(([part]) => url.includes(part)) ?? [];
  const range = headers.range && { "content-range": `bytes 0-${content.length - 1}/${content.length}` };
  if (typeof document === "object")
    response.setHeader("content-type", "application/json").end(JSON.stringify(document));
  else if (document !== undefined || method === "PUT") response.setHeader("etag", '"1"').end(document);
  else response.writeHead(range ? 206 : 200, { etag: '"1"', "content-length": content.length, ...range }).end(content);
}

function serve(request: http.IncomingMessage, response: http.ServerResponse): void {
  respond(request, response).catch(() => response.destroy());
}

describe("behind a proxy", { skip: whyNoProxy() }, () => {
  const servers = {
    http: http.createServer(),
    https: https.createServer({ cert: issued.certificate, key: issued.key }),
  };
  const originOf = (scheme: "http" | "https"): string => `${scheme}://${host}:${boundAddress(servers[scheme]).port}`;
  const fileOf = (name: string): string => `${proxy.directory}/${name}`;
  let proxy: RunningServer;

  function proxied(login = "ann:secret@"): Environment {
    const url = `http://${login}127.0.0.1:${proxy.port}`;
    return { HTTPS_PROXY: url, http_proxy: url };
  }

  async function open(t: TestContext, uri: string, options: UnderStoreOptions, more = {}): Promise<UnderStore> {
    const environment = { ...proxied(), ...more };
    const dependencies = { disk: new NodeDisk(), clock, logger: silentLogger, metrics: new Metrics(), environment };
    const store = await openUnderStore(uri, options, dependencies);
    t.after(() => store.close());
    return store;
  }

  /** The cloud libraries read the real environment. */
  function setVariables(t: TestContext, variables: Environment): void {
    const previous = process.env;
    process.env = { HOME: proxy.directory, ...variables };
    t.after(() => {
      process.env = previous;
    });
  }

  before(async () => {
    proxy = await startForwardProxy([host, mirror], "ann", "secret");
    fs.writeFileSync(fileOf("ca.pem"), authority.certificate);
    fs.writeFileSync(fileOf("identity"), "who-i-am");
    for (const server of Object.values(servers)) {
      server.on("request", serve);
      await listenOn(server, { host: "127.0.0.1", port: 0 });
    }
  });
  after(async () => {
    await proxy.close();
    for (const server of Object.values(servers)) server.close();
  });

  for (const scheme of ["http", "https"] as const) {
    test(`${scheme}: every store is reached, and none sees the proxy's login`, async (t) => {
      const options = { endpoint: originOf(scheme), ca: fileOf("ca.pem") };
      for (const uri of ["s3://b", "gs://b", "az://container"]) {
        await (await open(t, uri, { ...options, anonymous: "true" })).list("");
      }
      await (await open(t, "hf://acme/tiny", options)).head("");
      const web = await open(t, `${originOf(scheme)}/files/`, { ca: authority.certificate });
      assert.notEqual(await web.head("weights"), undefined);
      assert.ok(requests.some(({ url }) => url.startsWith("/api/models/")));
      assert.ok(requests.every(({ headers }) => headers["proxy-authorization"] === undefined));
    });

    test(`${scheme}: large bodies pass whole in both directions, also to a slow reader`, async (t) => {
      const options = { endpoint: originOf(scheme), anonymous: "true", checksums: "false" };
      const store = await open(t, "s3://b", options, { AWS_CA_BUNDLE: fileOf("ca.pem") });
      for (const destination of [{}, { into: new Uint8Array(content.length) }]) {
        const chunks: Buffer[] = [];
        const onChunk = async (chunk: Uint8Array): Promise<void> => {
          await clock.sleep(1);
          chunks.push(Buffer.from(chunk));
        };
        await store.read("k", { position: 0, length: content.length, etag: '"1"', onChunk, ...destination });
        assert.ok(Buffer.concat(chunks).equals(content));
      }
      requests.length = 0;
      await store.write("k", { body: ReadableStream.from([content]), sizeBytes: content.length });
      assert.ok(requests.some(({ body }) => body.equals(content)));
    });

    test(`${scheme}: a part has its CRC, and its bytes are signed unless TLS protects them`, async (t) => {
      const options = { endpoint: originOf(scheme), ca: fileOf("ca.pem"), accessKeyId: "a", secretAccessKey: "s" };
      const { staging } = await open(t, "s3://b", { ...options, region: "us-east-1" });
      await staging?.stage("k", JSON.stringify({ UploadId: "u", mark: "m" }), { body: ReadableStream.from([content]) });
      const { headers } = requests.at(-1) ?? assert.fail("no part was sent");
      assert.equal(Buffer.from(String(headers["x-amz-checksum-crc32"]), "base64").readUInt32BE(), crc32(content));
      assert.equal(
        headers["x-amz-content-sha256"],
        scheme === "https" ? "UNSIGNED-PAYLOAD" : digestHex("sha256", content),
      );
    });

    test(`${scheme}: a missing login and a dead proxy are reported as such`, async (t) => {
      const get = async (environment: Environment): Promise<unknown> => {
        const client = new HttpClient({ clock, outbound: readOutboundSettings(environment) });
        t.after(() => client.close());
        return client.request({ method: "GET", url: originOf(scheme) });
      };
      await assert.rejects(get(proxied("")), /through the proxy 127.*407, the proxy requires a login/);
      const dead = http.createServer();
      await listenOn(dead, { host: "127.0.0.1", port: 0 });
      const url = `ann:hidden@127.0.0.1:${boundAddress(dead).port}`;
      dead.close();
      await assert.rejects(get({ HTTP_PROXY: url, HTTPS_PROXY: url }), /^(?!.*hidden).*to the proxy .*ECONNREFUSED/);
      const store = await open(t, "s3://b", { endpoint: originOf(scheme), anonymous: "true" }, proxied(""));
      await assert.rejects(store.list(""), /the proxy requires a login/);
    });
  }

  test("a forbidden host, a wrong password and a missing CA file are reported as such", async (t) => {
    const get = (url: string, environment: Environment): Promise<unknown> =>
      new HttpClient({ clock, outbound: readOutboundSettings(environment) }).request({ method: "GET", url });
    await assert.rejects(get("https://other.corp.test", proxied()), /forbids it: allow other\.corp\.test and port 443/);
    await assert.rejects(get(originOf("https"), proxied("ann:wrong@")), /rejects the login/);
    await assert.rejects(get(originOf("https"), proxied()), /through the proxy.*unknown CA/);
    await assert.rejects(open(t, "gs://b", { ca: `file:${fileOf("none")}` }), /option ca .*none\) cannot be read/);
  });

  test("a Hub mirror may pass requests on to an allowed host, which does not get the token", async (t) => {
    const options = { endpoint: originOf("https").replace(host, mirror), ca: fileOf("ca.pem"), token: "hidden" };
    await assert.rejects((await open(t, "hf://acme/tiny", options)).head(""), /store\.corp\.test.*redirectHosts/);
    await (await open(t, "hf://acme/tiny", { ...options, redirectHosts: "a.test, *.CORP.test" })).head("");
    const { host: last, authorization } = requests.at(-1)?.headers ?? {};
    assert.deepEqual([last, authorization], [new URL(originOf("https")).host, undefined]);
  });

  test("AWS STS is reached for a pod's role", async (t) => {
    setVariables(t, {
      ...{ AWS_ROLE_ARN: "arn:aws:iam::1:role/r", AWS_WEB_IDENTITY_TOKEN_FILE: fileOf("identity") },
      ...{ AWS_ENDPOINT_URL_STS: `${originOf("https")}/sts`, AWS_EC2_METADATA_DISABLED: "true" },
    });
    await (await open(t, "s3://b", { endpoint: originOf("https"), ca: fileOf("ca.pem") })).list("");
    assert.match(requests.at(-1)?.headers.authorization ?? "", /Credential=OFTHEROLE/);
  });

  test("Google's token endpoint is reached, with the mount's credentials and with the default ones", async (t) => {
    const credentials = JSON.stringify({
      ...{ type: "external_account", audience: "//pool", subject_token_type: "urn:ietf:params:oauth:token-type:jwt" },
      ...{ token_url: `${originOf("https")}/token`, credential_source: { file: fileOf("identity") } },
    });
    fs.writeFileSync(fileOf("google.json"), credentials);
    setVariables(t, {
      ...{ GOOGLE_APPLICATION_CREDENTIALS: fileOf("google.json"), GOOGLE_CLOUD_PROJECT: "test" },
      METADATA_SERVER_DETECTION: "none",
    });
    for (const own of [{ credentials }, {}]) {
      await (await open(t, "gs://b", { endpoint: originOf("https"), ca: fileOf("ca.pem"), ...own })).list("");
      assert.equal(requests.at(-1)?.headers.authorization, "Bearer granted");
    }
  });

  test("Azure's token endpoint is reached", async (t) => {
    // For the tenant "adfs" the library contacts only the authority host.
    setVariables(t, {
      ...{ AZURE_TOKEN_CREDENTIALS: "EnvironmentCredential", AZURE_AUTHORITY_HOST: originOf("https") },
      ...{ AZURE_TENANT_ID: "adfs", AZURE_CLIENT_ID: "c", AZURE_CLIENT_SECRET: "s" },
    });
    await (await open(t, "az://container", { endpoint: originOf("https"), ca: fileOf("ca.pem") })).list("");
    assert.equal(requests.at(-1)?.headers.authorization, "Bearer granted");
  });
});

test("a bucket at an IPv6 address is listed and read directly", async (t) => {
  const server = http.createServer(serve);
  const error = await listenOn(server, { host: "::1", port: 0 }).catch((failure: unknown) => failure);
  if (error !== undefined) return t.skip("this machine has no IPv6");
  t.after(() => server.close());
  const address = `[::1]:${boundAddress(server).port}`;
  const options = { endpoint: `http://${address}`, accessKeyId: "a", secretAccessKey: "s", region: "us-east-1" };
  const dependencies = { disk: new NodeDisk(), clock, logger: silentLogger, metrics: new Metrics(), environment: {} };
  const store = await openUnderStore("s3://b", options, dependencies);
  t.after(() => store.close());
  requests.length = 0;
  await store.list("");
  await store.read("k", { position: 0, length: content.length, etag: '"1"', onChunk: () => {} });
  assert.deepEqual(
    requests.map(({ headers }) => headers.host),
    [address, address],
  );
});
