/** Messages as the documentation of their senders shows them, through a whole master. */

import assert from "node:assert/strict";
import { sign } from "node:crypto";
import { afterEach, beforeEach, describe, it } from "node:test";
import { exportJWK, generateKeyPair, SignJWT } from "jose";
import { makeAuthority } from "../../io/tls/authority.ts";
import { masterService } from "../../rpc/master-service.ts";
import {
  addHook,
  hookSecret,
  incomingHook,
  type MadeUpWorld,
  mountBucket,
  postToHook,
  s3Records,
  startHooked,
} from "../../testing/fixtures/hooks.ts";
import type { TestMaster } from "../../testing/fixtures/master.ts";

let test: TestMaster;
let world: MadeUpWorld;
beforeEach(async () => {
  ({ test, world } = await startHooked());
});
afterEach(() => test.close());

const isKnown = (path: string): boolean => test.namespace.find(path as never) !== undefined;

describe("Amazon SNS", () => {
  const address = "https://sns.us-west-2.amazonaws.com";
  let key: string;
  beforeEach(async () => {
    await mountBucket(test);
    await addHook(test, "bucket", incomingHook());
    const made = await makeAuthority("sns.amazonaws.com", Date.now(), 30);
    key = made.key;
    world.answer = ({ url }) => ({ status: 200, body: String(url).endsWith(".pem") ? made.certificate : "<ok/>" });
  });

  /** https://docs.aws.amazon.com/sns/latest/dg/http-notification-json.html */
  function message(fields: Record<string, string>): Record<string, string> {
    const all: Record<string, string> = {
      Type: "Notification",
      MessageId: "22b80b92-fdea-4c2c-8f9d-bdfb0c7bf324",
      TopicArn: "arn:aws:sns:us-west-2:123456789012:MyTopic",
      Subject: "Amazon S3 Notification",
      Timestamp: new Date().toISOString(),
      SignatureVersion: "1",
      SigningCertURL: `${address}/SimpleNotificationService-f3ecfb7224c7233fe7bb5f59f96de52f.pem`,
      ...fields,
    };
    const isNotice = all["Type"] === "Notification";
    const signed = isNotice
      ? ["Message", "MessageId", "Subject", "Timestamp", "TopicArn", "Type"]
      : ["Message", "MessageId", "SubscribeURL", "Timestamp", "Token", "TopicArn", "Type"];
    const text = signed.map((name) => (all[name] === undefined ? "" : `${name}\n${all[name]}\n`)).join("");
    const algorithm = all["SignatureVersion"] === "2" ? "sha256" : "sha1";
    return { ...all, Signature: sign(algorithm, Buffer.from(text), key).toString("base64") };
  }
  const post = (body: unknown): Promise<Response> =>
    postToHook(test, "bucket", body, { "content-type": "text/plain; charset=UTF-8" }, `?secret=${hookSecret}`);

  it("delivers an S3 event once", async () => {
    test.memory.put("a", new Uint8Array(1));
    for (const SignatureVersion of ["1", "2"]) {
      const sent = message({
        Message: JSON.stringify(s3Records(["prod/a"])),
        SignatureVersion,
        MessageId: SignatureVersion,
      });
      assert.deepEqual(await (await post(sent)).json(), { looks: 1 });
      assert.deepEqual(await (await post(sent)).json(), { known: true });
    }
    assert.ok(isKnown("/models/a"));
    assert.equal(world.sent.length, 1, "the certificate is fetched once");
  });

  it("gets a response to its subscription confirmation", async () => {
    const SubscribeURL = `${address}/?Action=ConfirmSubscription&TopicArn=arn:aws:sns:us-west-2:123456789012:MyTopic&Token=2336`;
    const asked = message({
      Type: "SubscriptionConfirmation",
      Message: "You have chosen",
      Token: "2336",
      SubscribeURL,
    });
    assert.equal((await post(asked)).status, 200);
    assert.equal(String(world.sent.at(-1)?.url), SubscribeURL);
  });

  it("is rejected if a message is altered, old, or signed with another certificate", async () => {
    const Message = JSON.stringify(s3Records(["prod/a"]));
    const good = message({ Message });
    const hour = 3600_000;
    const bad = [
      { ...good, Message: JSON.stringify(s3Records(["prod/b"])) },
      { ...good, Signature: "" },
      { ...good, SigningCertURL: "https://sns.us-west-2.amazonaws.com.example.org/x.pem" },
      { ...good, SigningCertURL: "http://sns.us-west-2.amazonaws.com/x.pem" },
      { ...good, SigningCertURL: "https://169.254.169.254/x.pem" },
      message({ Message, Timestamp: new Date(Date.now() - 2 * hour).toISOString() }),
      message({ Message, Timestamp: "soon" }),
      message({ Type: "SubscriptionConfirmation", Message, SubscribeURL: "https://example.org/", Token: "1" }),
    ];
    for (const body of bad) assert.equal((await post(body)).status, 400, JSON.stringify(body));
    assert.ok(world.sent.every(({ url }) => String(url).startsWith(`${address}/`)));
    assert.equal(test.store.requests("head"), 0);
  });

  it("is asked to retry when its certificate cannot be fetched", async () => {
    const { answer } = world;
    world.answer = () => ({ status: 500 });
    const sent = message({ Message: JSON.stringify(s3Records([])) });
    assert.equal((await post(sent)).status, 503);
    world.answer = answer;
    assert.equal((await post(sent)).status, 200);
  });
});

it("Amazon EventBridge may name keys as they are or URL-encoded", async () => {
  await mountBucket(test);
  await addHook(test, "bucket", incomingHook());
  for (const key of ["a+b%20c", "a b c"]) test.memory.put(key, new Uint8Array(1));
  // https://docs.aws.amazon.com/AmazonS3/latest/userguide/ev-events.html
  const event = {
    version: "0",
    id: "17793124-05d4-b198-2fde-7ededc63b103",
    "detail-type": "Object Created",
    source: "aws.s3",
    region: "ca-central-1",
    resources: ["arn:aws:s3:::weights"],
    detail: {
      version: "0",
      bucket: { name: "weights" },
      object: { key: "prod/a+b%20c", size: 5 },
      reason: "PutObject",
    },
  };
  assert.deepEqual(await (await postToHook(test, "bucket", event)).json(), { looks: 2 });
  assert.ok(isKnown("/models/a+b%20c") && isKnown("/models/a b c"));
  assert.deepEqual(await (await postToHook(test, "bucket", event)).json(), { known: true });
});

describe("Google Cloud Storage", () => {
  const account = "pusher@project.iam.gserviceaccount.com";
  /** https://docs.cloud.google.com/storage/docs/pubsub-notifications, as https://docs.cloud.google.com/pubsub/docs/push wraps it */
  const push = (objectId: string, messageId: string): object => ({
    message: {
      attributes: {
        bucketId: "weights",
        eventTime: "2026-04-23T20:34:34.333805Z",
        eventType: "OBJECT_FINALIZE",
        notificationConfig: "projects/_/buckets/weights/notificationConfigs/3",
        objectGeneration: "1556051674333936",
        objectId,
        payloadFormat: "JSON_API_V1",
      },
      data: "ewogICJraW5kIjogIn==",
      messageId,
      publishTime: "2026-04-23T20:34:34.678Z",
    },
    subscription: "projects/myproject/subscriptions/headpond",
  });
  beforeEach(async () => {
    await mountBucket(test, "/models", "gs://weights/prod");
    for (const name of ["a+b c", "d"]) test.memory.put(name, new Uint8Array(1));
  });

  it("names objects by attributes, as they are", async () => {
    await addHook(test, "bucket", incomingHook("gcs"));
    assert.deepEqual(
      await (await postToHook(test, "bucket", push("prod/a+b c", "1"), {}, `?secret=${hookSecret}`)).json(),
      {
        looks: 1,
      },
    );
    assert.ok(isKnown("/models/a+b c"));
    const unwrapped = {
      kind: "storage#object",
      id: "weights/prod/d/1",
      name: "prod/d",
      bucket: "weights",
      generation: "1",
    };
    assert.equal((await postToHook(test, "bucket", unwrapped)).status, 200);
    assert.ok(isKnown("/models/d"));
    assert.equal((await postToHook(test, "bucket", { message: { data: "aGk=", messageId: "2" } })).status, 400);
  });

  it("has to be signed by the account that the webhook names", async () => {
    const { publicKey, privateKey } = await generateKeyPair("RS256");
    const keys = [{ ...(await exportJWK(publicKey)), kid: "1", alg: "RS256" }];
    world.answer = () => ({ status: 200, body: JSON.stringify({ keys }) });
    await addHook(test, "bucket", incomingHook("gcs", "/models", { account }));
    const token = (claims: object): Promise<string> =>
      new SignJWT({ aud: "headpond", email: account, email_verified: true, sub: "1137", ...claims })
        .setProtectedHeader({ alg: "RS256", kid: "1" })
        .setIssuer("https://accounts.google.com")
        .setExpirationTime("1h")
        .sign(privateKey);
    const post = (jwt: string | undefined): Promise<Response> =>
      postToHook(
        test,
        "bucket",
        push("prod/d", "3"),
        jwt === undefined ? {} : { authorization: `Bearer ${jwt}` },
        `?secret=${hookSecret}`,
      );
    const bad = [{ email: "me@example.org" }, { aud: "https://example.org" }, { email_verified: false }];
    for (const claims of bad) assert.equal((await post(await token(claims))).status, 400, JSON.stringify(claims));
    assert.equal((await post(undefined)).status, 400);
    assert.equal((await post(await token({}))).status, 200);
    assert.ok(world.sent.every(({ url }) => url === "https://www.googleapis.com/oauth2/v3/certs"));
  });
});

describe("Azure Event Grid", () => {
  const topic = "/subscriptions/1/resourceGroups/Storage/providers/Microsoft.Storage/storageAccounts/myaccount";
  /** https://learn.microsoft.com/azure/event-grid/event-schema-blob-storage */
  const event = (key: string, more: object = {}): object => ({
    topic,
    subject: `/blobServices/default/containers/weights/blobs/${key}`,
    eventType: "Microsoft.Storage.BlobCreated",
    eventTime: "2026-06-26T18:41:00.9584103Z",
    id: `id of ${key}`,
    data: { api: "PutBlockList", url: `https://myaccount.blob.core.windows.net/weights/${key}` },
    dataVersion: "",
    metadataVersion: "1",
    ...more,
  });
  beforeEach(async () => {
    await mountBucket(test, "/models", "az://weights@myaccount.blob.core.windows.net/prod");
    await addHook(test, "blobs", incomingHook("azure"));
    for (const name of ["a", "b/c", "d"]) test.memory.put(name, new Uint8Array(1));
  });
  const post = (body: unknown): Promise<Response> => postToHook(test, "blobs", body, {}, `?secret=${hookSecret}`);

  it("gets a response to its validation request, in both schemas", async () => {
    const asks = [
      {
        id: "1",
        topic: "",
        subject: "",
        data: { validationCode: "512d38b6" },
        eventType: "Microsoft.EventGrid.SubscriptionValidationEvent",
      },
    ];
    const answer = await post(asks);
    assert.deepEqual([answer.status, await answer.json()], [200, { validationResponse: "512d38b6" }]);
    const options = (query: string): Promise<Response> =>
      fetch(`${test.http}/hooks/blobs${query}`, {
        method: "OPTIONS",
        headers: { "webhook-request-origin": "eventgrid.azure.net" },
      });
    const allowed = await options(`?secret=${hookSecret}`);
    assert.deepEqual([allowed.status, allowed.headers.get("webhook-allowed-origin")], [200, "eventgrid.azure.net"]);
    const refused = await options("");
    assert.deepEqual([refused.status, refused.headers.get("webhook-allowed-origin")], [401, null]);
  });

  it("sends one or many changes, as its own events or as CloudEvents", async () => {
    assert.deepEqual(await (await post([event("prod/a"), event("prod/b/c"), event("other/a")])).json(), { looks: 2 });
    assert.ok(isKnown("/models/a") && isKnown("/models/b/c"));
    const { subject, data } = event("prod/d") as { subject: string; data: object };
    const cloud = {
      source: topic,
      subject,
      type: "Microsoft.Storage.BlobCreated",
      time: "2026-01-01T00:00:00Z",
      id: "9",
      data,
      specversion: "1.0",
    };
    assert.equal(
      (
        await postToHook(
          test,
          "blobs",
          cloud,
          { "content-type": "application/cloudevents+json; charset=utf-8" },
          `?secret=${hookSecret}`,
        )
      ).status,
      200,
    );
    assert.ok(isKnown("/models/d"));
  });

  it("reports renamed directories, and accounts that are not mounted", async () => {
    const data = {
      sourceUrl: "https://myaccount.dfs.core.windows.net/weights/prod/old",
      destinationUrl: "https://myaccount.dfs.core.windows.net/weights/prod/b",
    };
    const renamed = event("prod/b", { eventType: "Microsoft.Storage.DirectoryRenamed", data });
    assert.deepEqual(await (await post([renamed])).json(), { looks: 2 });
    assert.ok(isKnown("/models/b/c"));
    assert.deepEqual(await (await post([event("prod/a", { topic: topic.replace("myaccount", "another") })])).json(), {
      looks: 0,
    });
  });
});

it("the Hugging Face Hub reports which repository has new commits, and discussions are ignored", async () => {
  await test.client.call(masterService.methods.mount, {
    path: "/models/acme/tiny",
    uri: "hf://acme/tiny",
    options: { sync: "never" },
  });
  await addHook(test, "hub", incomingHook("hub"));
  test.memory.put("config.json", new Uint8Array(1));
  // https://huggingface.co/docs/hub/webhooks
  const event = (scope: string, name: string): object => ({
    event: { action: "update", scope },
    repo: {
      type: "model",
      name,
      id: "6366c000a2abcdf2fd69a080",
      private: false,
      headSha: "c379e821c9c95d613899e8c4343e4bfee2b0c600",
    },
    updatedRefs: [{ ref: "refs/heads/main", oldSha: null, newSha: "575db8b7a51b6f85eb06eee540738584589f131c" }],
    webhook: { id: "6390e855e30d9209411de93b", version: 3 },
  });
  assert.deepEqual(await (await postToHook(test, "hub", event("discussion.comment", "acme/tiny"))).json(), {
    looks: 0,
  });
  assert.deepEqual(await (await postToHook(test, "hub", event("repo.content", "acme/other"))).json(), { looks: 0 });
  assert.deepEqual(await (await postToHook(test, "hub", event("repo.content", "acme/tiny"))).json(), { looks: 1 });
  assert.ok(isKnown("/models/acme/tiny/config.json"));
});
