import assert from "node:assert/strict";
import type net from "node:net";
import { test } from "node:test";
import { rotatingLookup } from "./lookup.ts";

test("concurrent lookups of a host share one call to the resolver, and still get different addresses", () => {
  const calls: Parameters<net.LookupFunction>[2][] = [];
  const resolver: net.LookupFunction = (_host, _options, callback) => void calls.push(callback);
  const found: unknown[] = [];
  const ask = (host: string): void => rotatingLookup(resolver)(host, {}, (_error, address) => found.push(address));
  for (const host of ["a.test", "a.test", "b.test"]) ask(host);
  assert.equal(calls.length, 2);
  const addresses = ["192.0.2.1", "192.0.2.2"];
  calls[0]?.(
    null,
    addresses.map((address) => ({ address, family: 4 })),
  );
  assert.deepEqual(new Set(found), new Set(addresses));
  ask("a.test");
  assert.equal(calls.length, 3);
});
