/** Judged by their text alone: nothing here opens a connection (under-store/address-guard.test.ts does, on loopback). */

import assert from "node:assert/strict";
import { test } from "node:test";
import { AddressGuard, isLinkLocalOrMetadata } from "./address-guard.ts";

test("link-local addresses and metadata services are recognized in every spelling", () => {
  const hostOf = (host: string): string => new URL(`http://${host}/`).hostname.replace(/^\[|\]$/g, "");
  for (const host of [
    "169.254.169.254",
    "169.254.0.1",
    "2852039166",
    "0xa9fea9fe",
    "0251.0376.0251.0376",
    "169.254.43518",
    "[::ffff:169.254.169.254]",
    "[::ffff:a9fe:a9fe]",
    "[::169.254.169.254]",
    "[64:ff9b::169.254.169.254]",
    "[2002:a9fe:a9fe::1]",
    "[fe80::1]",
    "[febf::1]",
    "[fd00:ec2::254]",
    "[fd20:ce::254]",
    "100.100.100.200",
    "168.63.129.16",
  ]) {
    assert.ok(isLinkLocalOrMetadata(hostOf(host)), host);
  }
  assert.ok(isLinkLocalOrMetadata("fe80::1%eth0"));
  for (const host of [
    "10.0.0.1",
    "192.168.1.1",
    "127.0.0.1",
    "169.253.1.1",
    "[::1]",
    "[fd00::1]",
    "[2001:db8::1]",
    "h",
  ]) {
    assert.ok(!isLinkLocalOrMetadata(hostOf(host)), host);
  }
});

test("a name is refused if one of its addresses is blocked, and the error names it", async () => {
  const known: Readonly<Record<string, readonly string[]>> = {
    "store.test": ["10.0.0.1", "10.0.0.2"],
    "both.test": ["10.0.0.1", "169.254.169.254"],
    "none.test": [],
  };
  const guard = new AddressGuard({
    resolve: (host, _options, callback) =>
      callback(
        null,
        (known[host] ?? []).map((address) => ({ address, family: 4 })),
      ),
  });
  const lookUp = (host: string, all: boolean): Promise<unknown> =>
    new Promise((resolve, reject) => {
      guard.lookup(host, { all }, (error, address) => (error === null ? resolve(address) : reject(error)));
    });
  assert.equal(await lookUp("store.test", false), "10.0.0.1");
  assert.equal(((await lookUp("store.test", true)) as unknown[]).length, 2);
  for (const all of [true, false]) {
    await assert.rejects(lookUp("both.test", all), {
      code: "denied",
      message: /both\.test \(169\.254\.169\.254\).*cluster\.linkLocalStores/,
    });
  }
  await assert.rejects(lookUp("none.test", true), /no address/);
});
