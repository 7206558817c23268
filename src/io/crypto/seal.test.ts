import assert from "node:assert/strict";
import { test } from "node:test";
import { isSealed } from "../../base/auth/sealed.ts";
import { MemoryDisk } from "../../testing/memory/memory-disk.ts";
import { newSecretKey, parseSecretKeys, SecretKeys, secretKeyId } from "./seal.ts";

test("a ciphertext decrypts only with the same key and context, and reveals nothing of the plaintext", () => {
  const keys = new SecretKeys([newSecretKey()]);
  for (const text of ["", "wJalrXUtnFEMI", "geheim: ☃\n", "sealed:1:no"]) {
    const sealed = keys.seal(text, "the secret of /a");
    assert.ok(isSealed(sealed) && (text === "" || !sealed.includes(text)));
    assert.equal(keys.seal(text, "the secret of /a"), sealed);
    assert.notEqual(keys.seal(text, "the secret of /b").slice(-8), sealed.slice(-8));
    assert.equal(keys.open(sealed, "the secret of /a"), text);
    assert.throws(() => keys.open(sealed, "the secret of /b"), { code: "corrupt" });
  }
});

test("a changed or truncated ciphertext is refused without being quoted", () => {
  const keys = new SecretKeys([newSecretKey()]);
  const sealed = keys.seal("hidden", "it");
  const at = sealed.lastIndexOf(":") + 1;
  for (let index = at; index < sealed.length - 1; index++) {
    const changed = `${sealed.slice(0, index)}${sealed[index] === "A" ? "B" : "A"}${sealed.slice(index + 1)}`;
    assert.throws(() => keys.open(changed, "it"), { code: "corrupt" });
    assert.throws(
      () => keys.open(sealed.slice(0, index), "it"),
      (error: Error) => !error.message.includes(sealed.slice(at, at + 8)),
    );
  }
});

test("a new key encrypts from now on, and the old one decrypts until it is removed", async () => {
  const [old, next] = [newSecretKey(), newSecretKey()];
  const keys = new SecretKeys([old]);
  const before = keys.seal("one", "it");
  await keys.replace([next, old]);
  assert.equal(keys.id, secretKeyId(next));
  assert.ok(keys.seal("two", "it").includes(secretKeyId(next)));
  assert.equal(keys.open(before, "it"), "one");
  await keys.replace([next]);
  assert.throws(() => keys.open(before, "it"), { code: "unsupported", message: new RegExp(secretKeyId(old)) });
});

test("without a key, the error says how to create one", () => {
  const keys = new SecretKeys();
  assert.equal(keys.id, undefined);
  assert.throws(() => keys.seal("a", "it"), { code: "unsupported", message: /headpond secrets rotate/ });
});

test("the key file is read as it was written, and a damaged one is refused without being quoted", async () => {
  const disk = new MemoryDisk();
  await disk.makeDirectory("/m");
  const first = await SecretKeys.of(disk, "/m/secrets.key");
  assert.deepEqual(first.ids, []);
  const keys = [newSecretKey(), newSecretKey()];
  await first.replace(keys);
  assert.deepEqual((await SecretKeys.of(disk, "/m/secrets.key")).keys, keys);
  const cut = keys[0]?.slice(0, -3) ?? "";
  assert.throws(
    () => parseSecretKeys(`# mine\n${cut}\n`, "secrets.key"),
    (error: Error) => /secrets\.key, line 2/.test(error.message) && !error.message.includes(cut),
  );
  assert.throws(() => parseSecretKeys("# none\n", "secrets.key"), /has no key/);
});
