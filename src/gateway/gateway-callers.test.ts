import assert from "node:assert/strict";
import { beforeEach, test } from "node:test";
import { HeadpondError } from "../base/errors.ts";
import { type Path, rootPath } from "../base/path.ts";
import type { HeadpondClient } from "../client/connect.ts";
import { ManualClock } from "../testing/memory/manual-clock.ts";
import { MemoryPolicy } from "../testing/memory/policy.ts";
import { GatewayCallers, knownMs } from "./gateway-callers.ts";

const models = "/models" as Path;
const alice = { token: "hp_a_secret" };

let clock: ManualClock;
let policy: MemoryPolicy;
let callers: GatewayCallers;
beforeEach(() => {
  clock = new ManualClock();
  policy = new MemoryPolicy().token(alice.token, "alice").grant("alice", "read", "/models");
  callers = new GatewayCallers({ client: { identify: policy.identify } as unknown as HeadpondClient, clock });
});

test("a thousand requests of one caller cost the masters one request", async () => {
  const all = await Promise.all(Array.from({ length: 1000 }, async () => callers.find(alice)));
  assert.ok(all.every((caller) => caller === all[0] && caller.mayDo("read", models)));
  assert.equal(policy.asked, 1);
  // A cached response causes no wait.
  assert.ok(!(callers.find(alice) instanceof Promise));
});

test("a revoked permission or token takes effect in the stated time, even under continuous requests", async () => {
  await callers.find(alice);
  policy.revoke("alice");
  const askFor = async (durationMs: number): Promise<void> => {
    for (let passedMs = 0; passedMs < durationMs; passedMs += 500) {
      await clock.advance(500);
      await callers.find(alice);
    }
  };
  await askFor(knownMs);
  assert.equal((await callers.find(alice)).mayDo("read", models), false);
  policy.takeBack(alice.token);
  await clock.advance(knownMs);
  await assert.rejects(async () => callers.find(alice), { code: "unauthenticated" });
});

test("a wrong token is cached as invalid, and a new token is accepted within a second", async () => {
  const bob = { token: "hp_b_secret" };
  for (let i = 0; i < 100; i++) await assert.rejects(async () => callers.find(bob), { code: "unauthenticated" });
  assert.equal(policy.asked, 1);
  policy.token(bob.token, "bob");
  await clock.advance(1000);
  assert.equal((await callers.find(bob)).name, "bob");
});

test("a caller without a credential is anonymous, and does not get the gateway's identity", async () => {
  const stranger = await callers.find({});
  assert.deepEqual([stranger.isAnonymous, stranger.mayDo("read", rootPath)], [true, false]);
  assert.throws(() => stranger.require("read", models), { code: "unauthenticated" });
});

test("while access control is off one response covers all callers, and it expires when it is turned on", async () => {
  policy.isOn = false;
  const everybody = await callers.find({});
  assert.equal(await callers.find({ token: "anything" }), everybody);
  assert.deepEqual([everybody.isLimited, everybody.mayDo("admin", rootPath), policy.asked], [false, true, 1]);
  policy.isOn = true;
  await clock.advance(knownMs);
  assert.equal((await callers.find({})).mayDo("read", models), false);
  await assert.rejects(async () => callers.find({ token: "anything" }), { code: "unauthenticated" });
});

test("while no master is reachable the last decision holds, and unknown callers are refused", async () => {
  await callers.find(alice);
  policy.trouble = new HeadpondError("unavailable", "no master can be reached");
  await clock.advance(3600_000);
  assert.equal((await callers.find(alice)).mayDo("read", models), true);
  await assert.rejects(async () => callers.find({}), { code: "unavailable" });
});

test("a gateway that is cut off admits its callers for ten minutes after the last leader, and again after the outage", async () => {
  let ledMs = 0;
  const client = { identify: policy.identify } as unknown as HeadpondClient;
  callers = new GatewayCallers({ client, clock, ledMs: () => ledMs });
  await callers.find(alice);
  await clock.advance(3600_000);
  ledMs = clock.wallMs();
  policy.trouble = new HeadpondError("unavailable", "no master can be reached");
  await clock.advance(589_000);
  assert.equal((await callers.find(alice)).mayDo("read", models), true);
  await clock.advance(11_000);
  await assert.rejects(async () => callers.find(alice), { code: "unavailable", message: /no leader for 10/ });
  policy.trouble = undefined;
  await clock.advance(1000);
  assert.equal((await callers.find(alice)).mayDo("read", models), true);
});

test("a master that is cut off together with the gateway does not extend those ten minutes", async () => {
  let hasLeader = true;
  const identify: typeof policy.identify = (credential) =>
    credential?.isAfterLookup === true && !hasLeader
      ? Promise.reject(new HeadpondError("unavailable", "no master leads"))
      : policy.identify(credential);
  const ledMs = clock.wallMs();
  callers = new GatewayCallers({ client: { identify } as unknown as HeadpondClient, clock, ledMs: () => ledMs });
  hasLeader = false;
  await clock.advance(589_000);
  assert.equal((await callers.find(alice)).mayDo("read", models), true);
  await clock.advance(11_000);
  await assert.rejects(async () => callers.find(alice), { code: "unavailable", message: /no leader for 10/ });
  hasLeader = true;
  await clock.advance(1000);
  assert.equal((await callers.find(alice)).mayDo("read", models), true);
});

test("while no master is reachable and access control was off, new callers are admitted too", async () => {
  policy.isOn = false;
  await callers.find({});
  policy.trouble = new HeadpondError("unavailable", "no master can be reached");
  await clock.advance(3600_000);
  assert.equal((await callers.find({ accessKeyId: "of-the-configuration" })).isLimited, false);
});

test("an unreachable token issuer delays no other caller", async () => {
  policy.trouble = new HeadpondError("unavailable", "the keys that tokens are checked by cannot be had");
  await assert.rejects(async () => callers.find({ token: "eyJ.of.pod" }), { code: "unavailable" });
  policy.trouble = undefined;
  assert.equal((await callers.find(alice)).mayDo("read", models), true);
});

test("an unreachable token issuer does not leave a gateway open once access control is on", async () => {
  policy.isOn = false;
  await callers.find({});
  await clock.advance(knownMs);
  policy.trouble = new HeadpondError("unavailable", "the keys that tokens are checked by cannot be had");
  await assert.rejects(async () => callers.find({ token: "eyJ.of.pod" }), { code: "unavailable" });
});

test("a revoked token stays invalid when the masters become unreachable", async () => {
  await callers.find(alice);
  policy.takeBack(alice.token);
  await clock.advance(knownMs);
  await assert.rejects(async () => callers.find(alice), { code: "unauthenticated" });
  policy.trouble = new HeadpondError("unavailable", "no master can be reached");
  await clock.advance(knownMs);
  await assert.rejects(async () => callers.find(alice), { code: "unavailable" });
});

test("an access key that a master cannot decrypt authenticates no caller", async () => {
  policy.trouble = new HeadpondError(
    "unsupported",
    "access key HPKEY is sealed by a key that this master does not have",
  );
  await assert.rejects(async () => callers.find({ accessKeyId: "HPKEY" }), { code: "unsupported" });
  policy.trouble = undefined;
  assert.equal((await callers.find({})).mayDo("read", models), false);
});
