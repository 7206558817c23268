import assert from "node:assert/strict";
import { test } from "node:test";
import { loadConfig } from "../base/config-loader.ts";
import { withListenFamily } from "./listen-family.ts";

function hosts(addresses: readonly string[], flags = {}): (string | undefined)[] {
  const given = { "gateways.files": ":7084", "master.http": "127.0.0.1:7071", ...flags };
  const config = withListenFamily(loadConfig({ flags: given }).config, addresses);
  return [config["master.rpc"].host, config["gateways.files"]?.host, config["master.http"].host];
}

test("wildcard listeners accept IPv6 on an IPv6-only machine, and if an IPv6 address is advertised", () => {
  const widened = ["::", "::", "127.0.0.1"];
  assert.deepEqual(hosts(["2001:db8::7", "fe80::1", "169.254.172.5"]), widened);
  assert.deepEqual(hosts(["192.0.2.7", "2001:db8::7"], { "worker.advertise": "2001:db8::7" }), widened);
});

test("a machine with IPv4, or without any address yet, is not exposed by IPv6", () => {
  for (const addresses of [["192.0.2.7", "2001:db8::7"], ["fe80::1"], []]) {
    assert.deepEqual(hosts(addresses), ["0.0.0.0", "0.0.0.0", "127.0.0.1"]);
  }
});
