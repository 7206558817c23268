import assert from "node:assert/strict";
import { test } from "node:test";
import type { WorkerOrder } from "../../base/worker-messages.ts";
import { newSecretKey, SecretKeys } from "../../io/crypto/seal.ts";
import type { SecretKeysRequest } from "../../rpc/master/administration.ts";
import { masterService } from "../../rpc/master-service.ts";
import { eventually, FakeWorker, TestMaster } from "../../testing/fixtures/master.ts";
import { MemoryUnderStore } from "../../testing/under-stores/memory.ts";
import { accessKeyContext } from "../auth/access.ts";
import { MountSecrets } from "./mount-secrets.ts";

const { methods } = masterService;
const secret = "wJalrXUtnFEMI";

/** All that the master has written to its disk. */
async function written({ disk }: TestMaster): Promise<string> {
  let text = "";
  for (const name of await disk.list("/journal")) {
    if ((await disk.stat(`/journal/${name}`)).kind !== "file") continue;
    const file = await disk.open(`/journal/${name}`, "read");
    const bytes = new Uint8Array((await file.stat()).sizeBytes);
    await file.read(bytes, 0);
    await file.close();
    text += Buffer.from(bytes).toString("latin1");
  }
  return text;
}

function mountsOf({ orders }: FakeWorker): Extract<WorkerOrder, { kind: "mounts" }>["mounts"] {
  return orders.findLast((order) => order.kind === "mounts")?.mounts ?? [];
}

test("with a key, mount secrets are encrypted in the journal and decrypted to open the store", async () => {
  const opened: Readonly<Record<string, string>>[] = [];
  const secrets = new SecretKeys([newSecretKey()]);
  const openUnderStore = async (_uri: string, options: Readonly<Record<string, string>>) => {
    opened.push(options);
    return new MemoryUnderStore({ clock: master.clock });
  };
  const master = await TestMaster.start({ secrets, openUnderStore });
  try {
    const { sessionId } = await master.client.call(methods.openSession, { client: "test" });
    const origin = { sessionId, sequence: 1, acknowledged: 0 };
    const request = { path: "/m", uri: "memory://a", options: { secret, region: "eu" }, origin };
    const mount = await master.client.call(methods.mount, request);
    assert.deepEqual(mount.options, { region: "eu" });
    assert.deepEqual(await master.client.call(methods.mount, request), mount, "a retry is a retry");
    await master.restart();
    assert.ok(!(await written(master)).includes(secret));
    await master.client.call(methods.stat, { path: "/m" });
    for (const options of opened) assert.deepEqual(options, { secret, region: "eu" });
    assert.ok(opened.length >= 2);
    const worker = await FakeWorker.attach(master, { id: "w1" });
    const [reported] = await eventually("the mounts", () =>
      mountsOf(worker).length > 0 ? mountsOf(worker) : undefined,
    );
    assert.deepEqual(reported?.options, { secret, region: "eu" });
    await worker.close();
    const found = master.namespace.mountWithSecrets(mount.id)?.options["secret"] ?? "";
    const theft = { path: "/n", uri: "memory://b", options: { secret: found } };
    await assert.rejects(master.client.call(methods.mount, theft), { code: "invalid", message: /give the secret/ });
  } finally {
    await master.close();
  }
});

test("without its key an encrypted mount is refused with the key's name, and other mounts work", async () => {
  const secrets = new SecretKeys([newSecretKey()]);
  const master = await TestMaster.start({ secrets });
  try {
    await master.client.call(methods.mount, { path: "/sealed", uri: "memory://a", options: { secret } });
    const { id = "" } = secrets;
    const kept = () => master.namespace.mounts().flatMap((each) => master.namespace.mountWithSecrets(each.id) ?? []);
    assert.equal(new MountSecrets(secrets).warning(kept()), undefined);
    await secrets.replace([]);
    await master.restart();
    await master.client.call(methods.mount, { path: "/plain", uri: "memory://b", options: { secret } });
    assert.equal((await master.client.call(methods.stat, { path: "/plain" })).status.kind, "directory");
    await assert.rejects(master.client.call(methods.stat, { path: "/sealed/a" }), { message: new RegExp(id) });
    assert.match(new MountSecrets(secrets).warning(kept()) ?? "", /\/sealed cannot be opened/);
    const [, plain] = kept();
    assert.match(new MountSecrets(secrets).warning(plain === undefined ? [] : [plain]) ?? "", /1 mounts are plain/);
  } finally {
    await master.close();
  }
});

test("a new key re-encrypts the secrets of mounts, access keys and webhooks before the old one is forgotten", async () => {
  const secrets = new SecretKeys([newSecretKey()]);
  const master = await TestMaster.start({ secrets });
  const step = (request: SecretKeysRequest) => master.client.call(methods.secretKeys, request);
  const accessKey = "wJalrXUtnFEMI/K7MDENG";
  try {
    await master.client.call(methods.mount, { path: "/m", uri: "memory://a", options: { secret } });
    const credential = { id: "AKIA1", name: "alice", secret: accessKey };
    await master.client.call(methods.changeAccess, { addCredentials: [credential] });
    const hook = { direction: "in", kind: "generic", path: "/m", secret: `whsec_${accessKey}` } as const;
    await master.client.call(methods.setHook, { name: "release", hook });
    const before = master.namespace.policy.credentials.get("AKIA1");
    const { made: id = "" } = await step({ step: "make" });
    await step({ step: "use", id });
    await assert.rejects(step({ step: "forget", id }), {
      code: "not-empty",
      message: /1 mounts, 1 access keys and 1 webhooks/,
    });
    const { sealed, sealedByOthers, accessKeysByOthers, hooksByOthers } = await step({ step: "seal" });
    assert.deepEqual([sealed, sealedByOthers, accessKeysByOthers, hooksByOthers], [1, 0, 0, 0]);
    assert.deepEqual((await step({ step: "forget", id })).ids, [id]);
    const after = master.namespace.policy.credentials.get("AKIA1");
    assert.deepEqual({ ...after, sealed: "" }, { ...before, sealed: "" });
    assert.equal(secrets.open(after?.sealed ?? "", accessKeyContext("AKIA1")), accessKey);
    const reported = await fetch(`${master.http}/hooks/release`, {
      method: "POST",
      headers: { authorization: `Bearer whsec_${accessKey}` },
      body: '{"paths": []}',
    });
    assert.equal(reported.status, 200);
    await master.client.call(methods.stat, { path: "/m" });
  } finally {
    await master.close();
  }
});

test("the first key encrypts nothing before it is activated, because the other masters lack it", async () => {
  const secrets = new SecretKeys([]);
  const master = await TestMaster.start({ secrets });
  try {
    const step = (request: SecretKeysRequest) => master.client.call(methods.secretKeys, request);
    const { made = "" } = await step({ step: "make" });
    assert.equal(secrets.id, undefined);
    assert.deepEqual((await step({ step: "use", id: made })).ids, [made]);
    assert.equal(secrets.id, made);
  } finally {
    await master.close();
  }
});
