/** The clouds' own libraries against mocks. Every identity and metadata endpoint is the mock's. */

import assert from "node:assert/strict";
import { type TestContext, test } from "node:test";
import { NodeDisk } from "../../io/disk/node-disk.ts";
import { silentLogger } from "../../io/logger.ts";
import { Metrics } from "../../io/metrics.ts";
import { NodeClock } from "../../io/node-clock.ts";
import { temporaryDirectory } from "../../testing/fixtures/temporary-directory.ts";
import { FakeRegistry } from "../../testing/under-stores/fake-registry.ts";
import { openUnderStore } from "../open.ts";
import { OptionReader } from "../options.ts";
import { identityOf } from "./cloud-login.ts";
import { ociScheme } from "./scheme.ts";

class SkippingClock extends NodeClock {
  skippedMs = 0;

  override monotonicMs(): number {
    return super.monotonicMs() + this.skippedMs;
  }
}

const hourMs = 3_600_000;

/** The identity services hand out the registry's current password. */
async function start(context: TestContext, identity: string, settings: Partial<Pick<FakeRegistry, "login" | "user">>) {
  const registry = Object.assign(await FakeRegistry.start(), settings, { password: "first" });
  context.after(() => registry.close());
  registry.push("acme/chat:v1", { a: "1" });
  const mock = `http://${registry.host("tokens")}`;
  for (const name of Object.keys(process.env))
    if (/^(AWS|AZURE|GOOGLE|GCE|CLOUDSDK|IDENTITY|MSI|IMDS)_|_proxy$/i.test(name)) delete process.env[name];
  Object.assign(process.env, {
    HOME: temporaryDirectory("cloud-login"),
    AWS_REGION: "eu-west-1",
    AWS_ENDPOINT_URL: mock,
    AWS_EC2_METADATA_SERVICE_ENDPOINT: mock,
    AWS_CONTAINER_CREDENTIALS_FULL_URI: `${mock}/pod`,
    GCE_METADATA_HOST: registry.host("tokens"),
    METADATA_SERVER_DETECTION: "assume-present",
    AZURE_TOKEN_CREDENTIALS: "ManagedIdentityCredential",
    AZURE_AUTHORITY_HOST: `https://${registry.host("tokens")}`,
    AZURE_POD_IDENTITY_AUTHORITY_HOST: mock,
    IDENTITY_ENDPOINT: `${mock}/managed`,
    IDENTITY_HEADER: "secret",
  });
  const cloud = { status: 200 };
  registry.intercept = ({ url }, response) => {
    const { password } = registry;
    const expiry = new Date(Date.now() + 12 * hourMs);
    const seconds = Math.floor(expiry.getTime() / 1000);
    const body = {
      "/pod": `{"AccessKeyId":"POD","SecretAccessKey":"s","Token":"t","Expiration":"${expiry.toISOString()}"}`,
      "/": `{"authorizationData":[{"authorizationToken":"${btoa(`AWS:${password}`)}","expiresAt":${seconds}}]}`,
      "/computeMetadata/v1/instance/service-accounts/default/token": `{"access_token":"${password}","expires_in":3600}`,
      "/managed": `{"access_token":"entra","expires_on":"${seconds}"}`,
      "/oauth2/exchange": `{"refresh_token":"${password}"}`,
    }[url.pathname];
    if (body === undefined) return false;
    response
      .writeHead(url.pathname === "/" ? cloud.status : 200, {
        "content-type": "application/json",
        "metadata-flavor": "Google",
      })
      .end(body);
    return true;
  };
  const clock = new SkippingClock();
  const environment = { HEADPOND_REGISTRY_IDENTITY_HOSTS: registry.host() };
  const runtime = { disk: new NodeDisk(), clock, logger: silentLogger, metrics: new Metrics(), environment };
  const store = await openUnderStore(`oci://${registry.host()}/acme/chat:v1`, { plainHttp: "true", identity }, runtime);
  context.after(() => store.close());
  const poll = () => store.head("");
  const pollAndRevoke = async (): Promise<void> => {
    await Promise.all([poll(), poll()]);
    registry.password = "second";
    registry.expire();
    await poll();
  };
  const requestsTo = (path: string) => registry.requests.filter(({ url }) => url.pathname.endsWith(path));
  return { cloud, clock, poll, pollAndRevoke, requestsTo };
}

test("ECR: the pod's role gets a password, renews it in time, and keeps it through an outage", async (context) => {
  const { cloud, clock, poll, pollAndRevoke, requestsTo } = await start(context, "aws", {
    login: "basic",
    user: "AWS",
  });
  await pollAndRevoke();
  const headers = requestsTo("/")[0]?.headers ?? {};
  assert.equal(headers["x-amz-target"], "AmazonEC2ContainerRegistry_V20150921.GetAuthorizationToken");
  assert.match(headers.authorization ?? "", /Credential=POD\/\d+\/eu-west-1\/ecr\//);
  cloud.status = 503;
  for (const expected of [2, 3]) {
    clock.skippedMs += 4 * hourMs;
    await poll();
    assert.equal(requestsTo("/").length, expected);
  }
});

test("ECR: a role without the permission is told which one it needs", async (context) => {
  const { cloud, poll } = await start(context, "aws", { login: "basic", user: "AWS" });
  cloud.status = 400;
  await assert.rejects(poll(), { code: "denied", message: /ecr:GetAuthorizationToken/ });
});

test("Artifact Registry: the machine's access token is the password, and a revoked one is replaced", async (context) => {
  const { pollAndRevoke, requestsTo } = await start(context, "google", { login: "bearer", user: "oauth2accesstoken" });
  await pollAndRevoke();
  const scopes = requestsTo("default/token").map(({ url }) => url.searchParams.get("scopes"));
  assert.deepEqual(scopes, Array(2).fill("https://www.googleapis.com/auth/cloud-platform"));
});

test("Azure: the managed identity's token is exchanged for a refresh token, and again when that is refused", async (context) => {
  const { pollAndRevoke, requestsTo } = await start(context, "azure", { login: "bearer" });
  await pollAndRevoke();
  assert.equal(requestsTo("/managed")[0]?.url.searchParams.get("resource"), "https://containerregistry.azure.net");
  assert.equal(requestsTo("/exchange").length, 2);
  assert.match(requestsTo("/exchange")[0]?.body ?? "", /^grant_type=access_token&service=127.+&access_token=entra$/);
});

test("only a cloud's own registry gets its identity", () => {
  const cloudOf = (url: string, given: Record<string, string> = {}) => {
    const options = new OptionReader("oci", ociScheme.options, given, { disk: new NodeDisk(), environment: {} });
    return identityOf({ options, environment: {} }, new URL(url))?.cloud;
  };
  assert.equal(cloudOf("https://123456789012.dkr.ecr.us-gov-west-1.amazonaws.com"), "aws");
  assert.equal(cloudOf("https://europe-west4-docker.pkg.dev"), "google");
  assert.equal(cloudOf("https://acme.azurecr.io"), "azure");
  for (const given of [{ identity: "none" }, { dockerConfig: "{}" }])
    assert.equal(cloudOf("https://acme.azurecr.io", given), undefined);
  for (const url of ["http://acme.azurecr.io", "https://acme.azurecr.io.example"]) {
    assert.equal(cloudOf(url), undefined);
    assert.throws(() => cloudOf(url, { identity: "azure" }), /HEADPOND_REGISTRY_IDENTITY_HOSTS/);
  }
});
