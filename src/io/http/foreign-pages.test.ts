import assert from "node:assert/strict";
import { test } from "node:test";
import { foreignName, foreignPage, refuseCrossSiteRequest } from "./foreign-pages.ts";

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
  assert.throws(ask({ ...rebound, authorization: "Bearer unverified" }), { code: "denied" });
  refuseCrossSiteRequest({ headers: rebound }, { hasCredential: true });
});

test("a browser's read by a public name is recognized whichever headers its page changes, and a program's is not", () => {
  const nameOf = (headers: Record<string, string>) => foreignName({ headers: { host: "evil.example", ...headers } });
  assert.match(nameOf({ "user-agent": "Mozilla/5.0", "accept-language": "en" }) ?? "", /evil\.example/);
  assert.match(nameOf({ "user-agent": "node", "accept-language": "*" }) ?? "", /evil\.example/);
  assert.equal(nameOf({ "user-agent": "node", "accept-language": "*", "sec-fetch-mode": "cors" }), undefined);
  assert.equal(nameOf({ "user-agent": "curl/8" }), undefined);
  assert.equal(nameOf({ "user-agent": "Mozilla/5.0", host: "localhost:7071" }), undefined);
});

test("what a foreign page embeds is foreign, and a link that a person follows is not", () => {
  const pageOf = (dest: string) => foreignPage({ headers: { "sec-fetch-site": "cross-site", "sec-fetch-dest": dest } });
  for (const dest of ["script", "image", "iframe", "empty"]) assert.match(pageOf(dest) ?? "", /another origin/);
  assert.equal(pageOf("document"), undefined);
});
