import assert from "node:assert/strict";
import { type TestContext, test } from "node:test";
import type { SessionId } from "../../base/ids.ts";
import { digestHex } from "../../io/hash/hash.ts";
import { masterService } from "../../rpc/master-service.ts";
import type { Method } from "../../rpc/method.ts";
import { TestMaster } from "../../testing/fixtures/master.ts";

const { mkdir, openSession, keepSession, closeSession, changeAccess } = masterService.methods;

/** `ann2` is a second token of `ann`. */
async function start(context: TestContext, isOn: boolean, options: { featureLevel?: number } = {}) {
  const master = await TestMaster.start(options);
  context.after(() => master.close());
  const hash = digestHex("sha256", "s");
  await master.client.call(changeAccess, {
    isOn,
    addCredentials: ["root", "ann", "ann2", "bob"].map((id) => ({ id, name: id.replace("2", ""), hash })),
    grant: [
      { to: "root", right: "admin", path: "/" },
      { to: "ann", right: "write", path: "/a" },
      { to: "bob", right: "write", path: "/b" },
    ],
  });
  const call = async <Request, Reply>(id: string, method: Method<Request, Reply>, request: NoInfer<Request>) => {
    const client = master.connect(`hp_${id}_s`);
    try {
      return await client.call(method, request);
    } finally {
      await client.close();
    }
  };
  return { master, call };
}

const originOf = (sessionId: SessionId, sequence: number) => ({ sessionId, sequence, acknowledged: sequence - 1 });

test("only its caller can renew, use or close a session, with any of its tokens and under the next leader", async (context) => {
  const { master, call } = await start(context, true);
  const { sessionId } = await call("ann", openSession, { client: "é".repeat(256) });
  const request = { path: "/a", origin: originOf(sessionId, 1) };
  const first = await call("ann", mkdir, request);
  await master.restart();
  await assert.rejects(call("bob", keepSession, { sessionId, acknowledged: 9 }), { code: "not-found" });
  await assert.rejects(call("bob", mkdir, { path: "/b", origin: originOf(sessionId, 9) }), { code: "unknown-outcome" });
  await assert.rejects(call("bob", closeSession, { sessionId }), { code: "not-found" });
  await call("bob", closeSession, { sessionId, background: true });
  assert.deepEqual(await call("ann2", mkdir, request), first);
  await call("ann2", keepSession, { sessionId, acknowledged: 1 });
  await call("ann2", closeSession, { sessionId });
  assert.equal(master.namespace.hasSession(sessionId), false);
});

test("two callers can use one request id, and each gets its own first result", async (context) => {
  const { master, call } = await start(context, true);
  const requestId = "step-100";
  const ofAnn = await call("ann", mkdir, { path: "/a", requestId });
  const ofBob = await call("bob", mkdir, { path: "/b", requestId });
  await master.restart();
  assert.deepEqual(await call("ann2", mkdir, { path: "/a", requestId }), ofAnn);
  const response = await fetch(`${master.http}/api/v1/rpc/mkdir`, {
    method: "POST",
    headers: { authorization: "Bearer hp_bob_s", "content-type": "application/json" },
    body: JSON.stringify({ path: "/b", requestId }),
  });
  assert.deepEqual(await response.json(), ofBob);
  await assert.rejects(call("ann", mkdir, { path: "/a/x", requestId }), /id "step-100" came before with other/);
  await call("root", changeAccess, { isOn: false });
  assert.deepEqual(await call("ann", mkdir, { path: "/a", requestId }), ofAnn);
});

test("a retry across `access on` is applied once, and the session is then its caller's", async (context) => {
  const { call } = await start(context, false);
  const { sessionId } = await call("ann", openSession, { client: "sdk" });
  const send = async () => [
    await call("ann", mkdir, { path: "/a", origin: originOf(sessionId, 1) }),
    await call("ann", mkdir, { path: "/a/x", requestId: "x" }),
  ];
  const first = await send();
  await call("root", changeAccess, { isOn: true });
  assert.deepEqual(await send(), first);
  await assert.rejects(call("bob", closeSession, { sessionId }), { code: "not-found" });
});
