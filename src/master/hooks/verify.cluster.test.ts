/** Signed webhooks in the Standard Webhooks and GitHub formats, including replays and clock skew. */

import assert from "node:assert/strict";
import { createHmac } from "node:crypto";
import { afterEach, beforeEach, describe, it } from "node:test";
import { webhookHeaders } from "../../io/http/webhook-signature.ts";
import {
  addHook,
  incomingHook,
  mountBucket,
  postToHook,
  signingSecret,
  startHooked,
} from "../../testing/fixtures/hooks.ts";
import type { TestMaster } from "../../testing/fixtures/master.ts";

describe("a publisher that signs its messages", () => {
  let test: TestMaster;
  beforeEach(async () => {
    ({ test } = await startHooked());
    await mountBucket(test);
    await addHook(test, "release", incomingHook("generic"));
    test.memory.put("acme/tiny/config.json", new Uint8Array(1));
  });
  afterEach(() => test.close());

  const seconds = (): number => Math.floor(Date.now() / 1000);
  const body = JSON.stringify({ paths: ["acme/tiny"] });
  const signed = (id: string, timestampSeconds = seconds(), secret = signingSecret): Promise<Response> =>
    postToHook(test, "release", body, webhookHeaders(secret, { id, timestampSeconds, body: Buffer.from(body) }));

  it("has a whole model refreshed", async () => {
    assert.deepEqual(await (await signed("msg_1")).json(), { looks: 1 });
    assert.ok(test.namespace.find("/models/acme/tiny/config.json" as never) !== undefined);
  });

  it("is processed once: a repeated message is recognized", async () => {
    const nowSeconds = seconds();
    await signed("msg_1", nowSeconds);
    const before = test.store.requests("list");
    for (let n = 0; n < 3; n++) assert.deepEqual(await (await signed("msg_1", nowSeconds)).json(), { known: true });
    assert.equal(test.store.requests("list"), before);
  });

  it("is refused, with the current time, when its clock is wrong", async () => {
    for (const off of [-3600, 3600]) {
      const answer = await signed("msg_2", seconds() + off);
      assert.equal(answer.status, 400);
      assert.match(((await answer.json()) as { message: string }).message, /clock/);
    }
    assert.equal(test.store.requests("list"), 1);
  });

  it("cannot be imitated by another secret, another body or a header that is cut", async () => {
    assert.equal((await signed("msg_3", seconds(), `whsec_${Buffer.alloc(32).toString("base64")}`)).status, 401);
    const headers = webhookHeaders(signingSecret, {
      id: "msg_3",
      timestampSeconds: seconds(),
      body: Buffer.from(body),
    });
    assert.equal((await postToHook(test, "release", body.replace("tiny", "huge"), headers)).status, 401);
    const cut = { ...headers, "webhook-signature": headers["webhook-signature"]?.slice(0, 10) ?? "" };
    assert.equal((await postToHook(test, "release", body, cut)).status, 401);
    assert.equal((await postToHook(test, "nobody", body, headers)).status, 401);
    assert.equal((await postToHook(test, "release", "x".repeat(70_000), headers)).status, 413);
  });

  it("may sign as GitHub does, with the time in the body", async () => {
    const github = (text: string): Promise<Response> => {
      const digest = createHmac("sha256", signingSecret).update(text).digest("hex");
      return postToHook(test, "release", text, { "x-hub-signature-256": `sha256=${digest}` });
    };
    const fresh = JSON.stringify({ paths: ["acme/tiny"], timestamp: new Date().toISOString() });
    assert.deepEqual(await (await github(fresh)).json(), { looks: 1 });
    assert.deepEqual(await (await github(fresh)).json(), { known: true });
    assert.equal((await github(body)).status, 400);
  });

  it("may present the secret instead, and may name only its own paths", async () => {
    const post = (paths: unknown): Promise<Response> =>
      postToHook(test, "release", { paths }, { authorization: `Bearer ${signingSecret}` });
    assert.equal((await post(["/models/acme/tiny"])).status, 200);
    for (const paths of [["/etc"], ["../x"], [""], "acme/tiny", [1]]) assert.equal((await post(paths)).status, 400);
  });
});
