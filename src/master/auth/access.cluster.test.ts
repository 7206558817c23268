/** Permissions at a master over real connections: tokens, grants and refusals. */

import assert from "node:assert/strict";
import { after, before, test } from "node:test";
import type { TokenOwner } from "../../base/auth/issuers.ts";
import { HeadpondError } from "../../base/errors.ts";
import { newSecretKey, SecretKeys } from "../../io/crypto/seal.ts";
import { digestHex } from "../../io/hash/hash.ts";
import type { AccessChange } from "../../rpc/access-schemas.ts";
import type { RpcClient } from "../../rpc/client.ts";
import { masterService } from "../../rpc/master-service.ts";
import { FakeWorker, nodeToken, TestMaster } from "../../testing/fixtures/master.ts";

const { methods } = masterService;
let test1: TestMaster;
let admin: RpcClient;

const tokenOf = (id: string): string => `hp_${id}_secret-of-${id}`;
const made = (id: string, name: string, more = {}) => ({
  id,
  name,
  hash: digestHex("sha256", `secret-of-${id}`),
  ...more,
});

/** Knows one token, `eyJ.good`, after it has checked it. */
const elsewhere = {
  isChecked: false,
  known: (token: string): TokenOwner | undefined => {
    const issuer = { issuer: "https://elsewhere.test", prefix: "" };
    const owner = { name: "pod", groups: ["pods"], expiresMs: Date.now() + 60_000, issuer };
    return elsewhere.isChecked && token === "eyJ.good" ? owner : undefined;
  },
  check: async (token: string): Promise<TokenOwner> => {
    elsewhere.isChecked ||= token === "eyJ.good";
    const owner = elsewhere.known(token);
    if (owner === undefined) throw new HeadpondError("unauthenticated", "the token of elsewhere is not taken");
    return owner;
  },
};

before(async () => {
  test1 = await TestMaster.start({ issuers: elsewhere });
  await test1.client.call(methods.changeAccess, {
    isOn: true,
    addCredentials: [made("root", "root"), made("ann", "ann", { groups: ["research"] }), made("bo", "bo")],
    grant: [
      { to: "root", right: "admin", path: "/" },
      { to: "ann", right: "write", path: "/ann" },
      { to: "group:research", right: "read", path: "/papers" },
      { to: "group:pods", right: "read", path: "/papers" },
    ],
  });
  admin = test1.connect(tokenOf("root"));
});
after(async () => {
  await admin.close();
  await test1.close();
});

async function as(token: string | undefined, use: (client: RpcClient) => Promise<void>): Promise<void> {
  const client = test1.connect(token);
  try {
    await use(client);
  } finally {
    await client.close();
  }
}

test("a master identifies a caller and returns only that caller's grants", async () => {
  await as(tokenOf("ann"), async (client) => {
    const { isOn, caller, grants } = await client.call(methods.identify, {});
    assert.ok(isOn);
    assert.deepEqual(caller, { name: "ann", groups: ["research"], isPart: false });
    assert.deepEqual(
      grants.map(({ path }) => path),
      ["/ann", "/papers"],
    );
    await assert.rejects(client.call(methods.identify, { accessKeyId: "root" }), { code: "denied" });
    const { credentials } = await client.call(methods.access, {});
    assert.deepEqual(
      credentials.map(({ id }) => id),
      ["ann"],
    );
  });
});

test("a wrong, expired or revoked token identifies no caller", async () => {
  const asks = (token: string): Promise<void> =>
    as(token, async (client) => void (await client.call(methods.identify, {})));
  for (const wrong of ["hp_ann_secret-of-bo", "hp_none_x", "hp_ann_", "hp_", "", "hf_abc", `${tokenOf("ann")}x`]) {
    await assert.rejects(asks(wrong), (error: Error & { code?: string }) => {
      assert.ok(!error.message.includes("secret-of"), "the secret is not in the message");
      return error.code === "unauthenticated";
    });
  }
  await admin.call(methods.changeAccess, { addCredentials: [made("short", "ann", { expiresMs: 1 })] });
  await assert.rejects(asks(tokenOf("short")), { code: "unauthenticated", message: /expired/ });
  await as(tokenOf("bo"), async (client) => {
    await client.call(methods.identify, {});
    await admin.call(methods.changeAccess, { removeCredentials: ["bo"] });
    await assert.rejects(
      client.call(methods.identify, {}),
      { code: "unauthenticated" },
      "also on a connection from before",
    );
  });
});

test("a token's owner can create only tokens for itself, with no more permissions", async () => {
  await as(tokenOf("ann"), async (client) => {
    const within = [{ right: "read" as const, path: "/ann/public" }];
    await client.call(methods.changeAccess, { addCredentials: [made("less", "ann", { within })] });
    for (const change of [
      { addCredentials: [made("other", "root")] },
      { addCredentials: [made("part", "ann", { isPart: true })] },
      { addCredentials: [made("group", "ann", { groups: ["admins"] })] },
      { grant: [{ to: "ann", right: "read" as const, path: "/" }] },
      { revoke: [{ to: "root", path: "/" }] },
      { removeCredentials: ["root"] },
      { isOn: false },
    ]) {
      await assert.rejects(client.call(methods.changeAccess, change), { code: "denied" }, JSON.stringify(change));
    }
  });
  await as(tokenOf("less"), async (client) => {
    for (const change of [
      { addCredentials: [made("more", "ann")] },
      { addCredentials: [made("more", "ann", { within: [{ right: "read", path: "/ann" }] })] },
      { removeCredentials: ["ann"] },
    ]) {
      await assert.rejects(client.call(methods.changeAccess, change), { code: "denied" }, JSON.stringify(change));
    }
  });
});

test("a trusted issuer's token identifies a caller, on its own connection and through a gateway", async () => {
  await as(undefined, async (door) => {
    assert.equal((await door.call(methods.identify, { token: "eyJ.good" })).caller.name, "pod");
    await assert.rejects(door.call(methods.identify, { token: "eyJ.bad" }), {
      code: "unauthenticated",
      message: /elsewhere/,
    });
  });
  elsewhere.isChecked = false;
  await as("eyJ.good", async (client) => {
    await assert.rejects(client.call(methods.stat, { path: "/papers" }), { code: "not-found" });
    await assert.rejects(client.call(methods.stat, { path: "/ann" }), { code: "denied" });
  });
  await as("eyJ.bad", async (client) => {
    await assert.rejects(client.call(methods.stat, { path: "/papers" }), { code: "unauthenticated" });
  });
});

test("access control is not turned on while a live worker could not authenticate as a node", async () => {
  const master = await TestMaster.start();
  const worker = await FakeWorker.attach(master, { id: "worker-1" });
  const beat = {
    workerId: worker.id,
    incarnation: worker.incarnation,
    ...{ usedBytes: 0, capacityBytes: 1, originBytes: 0, originRate: 0, peerRate: 0, problems: [] },
  };
  const on = { isOn: true, addCredentials: [made("root", "root")], grant: [{ to: "root", right: "admin", path: "/" }] };
  try {
    await master.client.call(methods.heartbeat, beat);
    await assert.rejects(master.client.call(methods.changeAccess, on as AccessChange), {
      code: "invalid",
      message: /worker-1.*access.tokenFile/,
    });
    const node = master.connect(nodeToken);
    await node.call(methods.heartbeat, beat);
    await node.close();
    await master.client.call(methods.changeAccess, on as AccessChange);
  } finally {
    await worker.close();
    await master.close();
  }
});

test("an access key is encrypted in the journal, sent only to nodes, and encrypted again under a new key", async () => {
  const secrets = new SecretKeys([newSecretKey()]);
  const master = await TestMaster.start({ secrets });
  const root = master.connect(tokenOf("root"));
  const node = master.connect(nodeToken);
  const key = { id: "HPKEY", name: "ann", secret: "signs-requests-of-ann" };
  try {
    await master.client.call(methods.changeAccess, {
      isOn: true,
      addCredentials: [made("root", "root"), key],
      grant: [{ to: "root", right: "admin", path: "/" }],
    });
    const stored = (): string => JSON.stringify(master.namespace.policy.credentials.get(key.id));
    assert.ok(!stored().includes(key.secret));
    const { caller, secretAccessKey } = await node.call(methods.identify, { accessKeyId: key.id });
    assert.deepEqual([caller.name, secretAccessKey], ["ann", key.secret]);
    await assert.rejects(root.call(methods.identify, { accessKeyId: key.id }), { code: "denied" });
    await secrets.replace([newSecretKey(), ...secrets.keys]);
    const before = stored();
    await root.call(methods.secretKeys, { step: "seal" });
    assert.notEqual(stored(), before);
    await root.call(methods.secretKeys, { step: "forget", id: secrets.id ?? "" });
    assert.equal((await node.call(methods.identify, { accessKeyId: key.id })).secretAccessKey, key.secret);
  } finally {
    await root.close();
    await node.close();
    await master.close();
  }
});
