import assert from "node:assert/strict";
import { test } from "node:test";
import { refuseCrossSiteRequest } from "./foreign-pages.ts";

const ask = (headers: Record<string, string>) => () => refuseCrossSiteRequest({ headers });

test("programs, and pages served from this server's address or local name, may make changes", () => {
  ask({ host: "headpond.example.com:7071" })();
  for (const host of [
    "127.0.0.1:7071",
    "[::1]:7071",
    "localhost:7071",
    "GPU-17:7071",
    "m1.internal:7071",
    "10.0.0.1",
  ]) {
    ask({ host, origin: `http://${host}` })();
  }
});

test("a page of another site may not make changes", () => {
  assert.throws(ask({ host: "localhost:7071", origin: "http://evil.example" }), { code: "denied" });
  assert.throws(ask({ host: "localhost:7071", origin: "null" }), { code: "denied" });
});

test("a page whose DNS name was pointed at this server may make changes only with credentials", () => {
  const rebound = { host: "evil.example:7071", origin: "http://evil.example:7071" };
  assert.throws(ask(rebound), { code: "denied", message: /outsider/ });
  assert.throws(ask({ host: "evil.example.:7071", origin: "http://evil.example.:7071" }), { code: "denied" });
  ask({ ...rebound, authorization: "Bearer hp_a_b" })();
});
