/** A master whose state may be outdated after a start, as it is without a leader. */

import assert from "node:assert/strict";
import { test } from "node:test";
import { rootPath } from "../../base/path.ts";
import type { AccessRecord } from "../../io/access-record.ts";
import { SecretKeys } from "../../io/crypto/seal.ts";
import { digestHex } from "../../io/hash/hash.ts";
import { silentLogger } from "../../io/logger.ts";
import type { Policy } from "../../namespace/policy.ts";
import type { MasterMethods } from "../../rpc/master-service.ts";
import type { Handlers, RequestContext } from "../../rpc/server.ts";
import { policyOf } from "../../testing/fixtures/access-policy.ts";
import { ManualClock } from "../../testing/memory/manual-clock.ts";
import { Access } from "./access.ts";
import { AccessService } from "./access-service.ts";
import { guarded } from "./auth-middleware.ts";
import type { IdResolver } from "./rules/rule.ts";

const off = policyOf({ version: 0, isOn: false });
const ann = { id: "ann", name: "ann", groups: [], hash: digestHex("sha256", "secret"), madeMs: 0, madeBy: "root" };
const onAt = (version: number) =>
  policyOf({ version, isOn: true }, [{ to: "ann", right: "read", path: rootPath }], [ann]);
const on = onAt(5);

function start(policy: Policy, record: AccessRecord | undefined, isExpected = false) {
  const state = { policy, hasCaughtUp: false, saved: [] as object[] };
  const access = new Access({
    ...{ namespace: state, secrets: new SecretKeys(), clock: new ManualClock(), logger: silentLogger },
    nodeToken: "node",
    memory: { record, isExpected, save: async (saved) => void state.saved.push(saved) },
    hasCaughtUp: () => state.hasCaughtUp,
    asLeader: () => "m1",
  });
  const inner = { journalStatus: () => ({}) } as unknown as Handlers<MasterMethods>;
  const handlers = guarded(inner, { access, where: {} as IdResolver, catchUp: () => undefined });
  const ask = async (token?: string): Promise<string> => {
    try {
      await handlers.journalStatus({}, { peer: { token } } as RequestContext);
      return "ok";
    } catch (error) {
      return (error as { code: string }).code;
    }
  };
  return { state, access, answers: () => Promise.all([ask(), ask("hp_ann_secret"), ask("node")]) };
}

test("a state that is older than the stored setting admits only nodes, and does not overwrite the setting", async () => {
  for (const [what, policy, record, isExpected] of [
    ["access control is still off", off, { isOn: true, version: 5 }, false],
    ["a revocation is missing", on, { isOn: true, version: 6 }, false],
    ["the record is unreadable", off, { isOn: true, version: 0 }, false],
    ["it may have been turned on meanwhile", off, undefined, true],
  ] as const) {
    const { state, access, answers } = start(policy, record, isExpected);
    assert.deepEqual(await answers(), ["unavailable", "unavailable", "ok"], what);
    assert.throws(() => access.identify({ isNobody: true }, {} as RequestContext), { code: "unavailable" });
    assert.equal(access.updates().isBehind, true);
    await access.refresh();
    assert.deepEqual(state.saved, []);
    state.policy = onAt(7);
    assert.deepEqual(await answers(), ["unauthenticated", "ok", "ok"], what);
    await access.refresh();
    assert.deepEqual(state.saved, [{ isOn: true, version: 7 }]);
  }
});

test("a state that a leader has confirmed counts, whatever was stored", async () => {
  const { state, answers } = start(off, { isOn: true, version: 5 }, true);
  state.hasCaughtUp = true;
  assert.deepEqual(await answers(), ["ok", "ok", "ok"]);
});

test("without a leader, a current state is served, with or without access control", async () => {
  assert.deepEqual(await start(off, undefined).answers(), ["ok", "ok", "ok"]);
  assert.deepEqual(await start(on, { isOn: true, version: 5 }, true).answers(), ["unauthenticated", "ok", "ok"]);
});

test("a new master does not report that access control is on while it only assumes so", () => {
  const { state, access } = start(off, undefined, true);
  const service = new AccessService({ access } as never);
  const ask = () => service.state({ peer: { token: "node" } } as RequestContext);
  assert.throws(ask, { code: "unavailable", retryable: true });
  state.hasCaughtUp = true;
  assert.equal(ask().isOn, false);
});
