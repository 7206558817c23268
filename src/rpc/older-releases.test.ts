import assert from "node:assert/strict";
import { test } from "node:test";
import { isTooOld, oldestRelease } from "../base/releases.ts";
import { Appended, Type } from "../base/schema.ts";
import { silentLogger } from "../io/logger.ts";
import { clientSelf, clock, loopback, network, serverSelf } from "../testing/rpc-test-service.ts";
import { RpcClient } from "./client.ts";
import { service, unary } from "./method.ts";
import { RpcServer } from "./server.ts";

const text = Type.String();
const allFields = { a: text, b: Type.Optional(text), c: Appended(text) };
const refusal = { code: "unsupported", outcome: "none", retryable: false, message: /is older than .*: upgrade it/ };

function serviceWith(fieldCount: number) {
  const request = Type.Object(Object.fromEntries(Object.entries(allFields).slice(0, fieldCount)));
  return service("test", 1, { ask: unary("ask", request, text) });
}

/** One call between two programs with these releases, of which the client knows `fieldCount` fields. */
async function call({ server = oldestRelease, client = "headpond", fieldCount = 3 }): Promise<string> {
  const parts = { clock, logger: silentLogger };
  const handlers = { ask: () => "served" };
  const self = { ...serverSelf, software: server };
  const listening = new RpcServer({ ...parts, service: serviceWith(3), handlers, self });
  const address = await listening.listen(network, loopback);
  const known = serviceWith(fieldCount);
  const caller = new RpcClient({
    ...parts,
    network,
    address,
    service: known,
    self: { ...clientSelf, software: client },
  });
  try {
    return await caller.call(known.methods.ask, { a: "" });
  } finally {
    await Promise.all([caller.close(), listening.close()]);
  }
}

test("releases are compared by number, and a text that names none is not too old", () => {
  const releases = ["0.0.9", "0.0.100", oldestRelease, `${oldestRelease}-rc1`, "0.100.0", "1.0.0", "headpond", ""];
  assert.deepEqual(releases.filter(isTooOld), ["0.0.9", "0.0.100"]);
});

test("a node of an older release is refused when it connects, and is not used as a server", async () => {
  assert.equal(await call({ client: oldestRelease }), "served");
  await assert.rejects(call({ client: "0.0.9" }), refusal);
  await assert.rejects(call({ server: "0.0.9" }), refusal);
});

test("a client is refused if its request lacks a field that the oldest release sends, but not a later one", async () => {
  assert.equal(await call({ fieldCount: 2 }), "served");
  await assert.rejects(call({ fieldCount: 1 }), refusal);
});
