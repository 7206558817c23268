/** Webhooks with access control and at standbys, and the handling of their secrets. */

import assert from "node:assert/strict";
import { test } from "node:test";
import { digestHex } from "../../io/hash/hash.ts";
import { silentLogger } from "../../io/logger.ts";
import { TcpNetwork } from "../../io/tcp-network.ts";
import { encodeCommand } from "../../namespace/command-codec.ts";
import type { NewHook } from "../../rpc/hook-schemas.ts";
import { masterService } from "../../rpc/master-service.ts";
import {
  addHook,
  hookSecret,
  incomingHook,
  mountBucket,
  postToHook,
  s3Records,
  signingSecret,
  startHooked,
} from "../../testing/fixtures/hooks.ts";
import { nodeToken, TestMaster } from "../../testing/fixtures/master.ts";
import { LeaderRefresh } from "./leader-refresh.ts";
import type { StoreRefresh } from "./store-refresh.ts";

const { methods } = masterService;

test("webhooks work with access control on, only administrators manage them, and refusals are audited", async () => {
  const { test: master } = await startHooked();
  const hash = digestHex("sha256", "secret");
  try {
    await mountBucket(master);
    await master.client.call(methods.changeAccess, {
      isOn: true,
      addCredentials: ["root", "ann"].map((id) => ({ id, name: id, hash })),
      grant: [
        { to: "root", right: "admin", path: "/" },
        { to: "ann", right: "admin", path: "/models" },
      ],
    });
    const [root, ann] = [master.connect("hp_root_secret"), master.connect("hp_ann_secret")];
    const made = { name: "bucket", hook: incomingHook() };
    await assert.rejects(ann.call(methods.setHook, made), { code: "denied" });
    await assert.rejects(ann.call(methods.hooks, {}), { code: "denied" });
    await assert.rejects(root.call(methods.lookAtStores, { hook: "bucket", looks: [] }), { code: "denied" });
    await root.call(methods.setHook, made);
    assert.equal((await postToHook(master, "bucket", s3Records(["prod/a"]))).status, 200);
    assert.equal(
      (await postToHook(master, "bucket", s3Records([]), { authorization: "Bearer hp_root_secret" })).status,
      401,
    );
    const entries = (await root.call(methods.audit, { limit: 100 })).entries.map(
      ({ caller, door, action, target, outcome }) => [caller, door, action, target, outcome].join(" "),
    );
    assert.ok(entries.includes("root master setHook bucket ok"), entries.join("\n"));
    assert.ok(entries.includes("anonymous hooks tell bucket unauthenticated"), entries.join("\n"));
    await Promise.all([root.close(), ann.close()]);
  } finally {
    await master.close();
  }
});

test("a standby asks the leader to refresh, and reports when there is none", async () => {
  const { test: leader } = await startHooked();
  const { clock } = leader;
  const journal = {
    role: "standby",
    leaderAddress: `127.0.0.1:${leader.master.rpcAddress.port}` as string | undefined,
  };
  const leadership = {
    leads: false,
    journal,
    requireLeader: () => assert.fail("the leader is known"),
  } as unknown as ConstructorParameters<typeof LeaderRefresh>[0]["leadership"];
  const self = { software: "test", role: "master", name: "m2", token: nodeToken };
  const storeRefresh = {} as StoreRefresh;
  const standby = new LeaderRefresh({
    leadership,
    storeRefresh,
    network: new TcpNetwork(),
    self,
    clock,
    logger: silentLogger,
  });
  try {
    await mountBucket(leader);
    await addHook(leader, "bucket", incomingHook());
    leader.memory.put("a", new Uint8Array(1));
    await standby.refresh("bucket", [{ path: "/models/a", isTree: false }], 5000);
    assert.ok(leader.namespace.find("/models/a" as never) !== undefined);
    const { hooks } = await leader.client.call(methods.hooks, {});
    assert.equal(hooks[0]?.state, "ok");
    journal.leaderAddress = undefined;
    await assert.rejects(standby.refresh("bucket", [], 5000), /the leader is known/);
  } finally {
    await standby.close();
    await leader.close();
  }
});

test("a repeated request creates a webhook once, and it gets no messages of a former one", async () => {
  const { test: master, world } = await startHooked();
  const url = "https://example.org/receiver";
  const hook: NewHook = { direction: "out", url, secret: signingSecret, on: ["ready"] };
  const left = { kind: "set-setting", key: "hook-mail/chat/msg_1", value: '{"id":"msg_1"}', timeMs: 1 } as const;
  try {
    await master.journal.propose(encodeCommand(left));
    await addHook(master, "chat", hook);
    // Its answer was lost.
    await addHook(master, "chat", hook);
    await assert.rejects(addHook(master, "chat", { ...hook, on: ["failed"] }), { code: "already-exists" });
    assert.deepEqual(master.namespace.documents.settings("hook-mail/", 10), []);
    await master.client.call(methods.testHook, { name: "chat" });
    assert.equal(world.sent.length, 1);
  } finally {
    await master.close();
  }
});

test("secrets never reach the journal in plain text, and one that must be encrypted needs a key", async () => {
  const { test: master } = await startHooked();
  try {
    await addHook(master, "bucket", incomingHook());
    await addHook(master, "release", incomingHook("generic"));
    const url = "https://example.org/T000/B000";
    await addHook(master, "chat", { direction: "out", url, secret: signingSecret, on: ["ready"] });
    const kept = JSON.stringify(master.namespace.documents.settings("hook", 10));
    for (const secret of [hookSecret, signingSecret, "T000"]) assert.ok(!kept.includes(secret), kept);
  } finally {
    await master.close();
  }
  const without = await TestMaster.start();
  try {
    await assert.rejects(addHook(without, "release", incomingHook("generic")), {
      code: "unsupported",
      message: /headpond secrets rotate/,
    });
    await addHook(without, "bucket", incomingHook());
    await addHook(without, "release", {
      direction: "in",
      kind: "generic",
      path: "/",
      hash: digestHex("sha256", hookSecret),
    });
    assert.equal((await postToHook(without, "release", { paths: [] })).status, 200);
  } finally {
    await without.close();
  }
});
