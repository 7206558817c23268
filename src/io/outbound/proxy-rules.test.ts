/** Only decisions are tested here: nothing connects. */

import assert from "node:assert/strict";
import { test } from "node:test";
import * as fc from "fast-check";
import { isHeadpondError } from "../../base/errors.ts";
import { testSeed } from "../../testing/seed.ts";
import { originOf, type ProxyServer, proxyFor, readProxySettings } from "./proxy-rules.ts";

function proxyOf(url: string, environment: Readonly<Record<string, string>>): ProxyServer | undefined {
  return proxyFor(readProxySettings(environment), originOf(new URL(url)));
}

const both = { HTTP_PROXY: "http://plain.test:1", HTTPS_PROXY: "http://secure.test:2" };

test("each scheme has its own variable, lower case wins, and an empty variable is not set", () => {
  assert.equal(proxyOf("http://a.test", both)?.host, "plain.test");
  assert.equal(proxyOf("https://a.test", both)?.host, "secure.test");
  assert.equal(proxyOf("https://a.test", { ...both, https_proxy: " lower.test:3128 " })?.host, "lower.test");
  assert.equal(proxyOf("https://a.test", { ...both, https_proxy: "" })?.host, "secure.test");
  assert.equal(proxyOf("https://a.test", { HTTP_PROXY: both.HTTP_PROXY }), undefined);
  assert.equal(proxyOf("https://a.test", { ...both, no_proxy: "a.test", NO_PROXY: "b.test" }), undefined);
});

test("NO_PROXY matches domains, ports, addresses and ranges", () => {
  const cases: readonly [noProxy: string, direct: string, proxied: string][] = [
    ["corp.test", "s3.corp.test", "notcorp.test"],
    [".corp.test", "corp.test", "corp.test.other.test"],
    ["*.CORP.test.", "a.b.corp.test.", "test"],
    ["x.test, corp.test:9000 y.test", "corp.test:9000", "corp.test"],
    ["corp.test:443", "corp.test", "corp.test:9000"],
    ["192.0.2.0/25", "192.0.2.127", "192.0.2.128"],
    ["192.0.2.7,2.8", "192.0.2.7", "192.0.2.8"],
    ["2001:db8::/48", "[2001:db8:0:1::5]", "[2001:db8:1::5]"],
    ["[2001:DB8:0::1]:9000", "[2001:db8::1]:9000", "[2001:db8::1]"],
    ["192.0.2.0/99,2001:db8::1", "[2001:db8::1]", "192.0.2.1"],
  ];
  for (const [NO_PROXY, direct, proxied] of cases) {
    assert.equal(proxyOf(`https://${direct}`, { ...both, NO_PROXY }), undefined, `${NO_PROXY} ${direct}`);
    assert.notEqual(proxyOf(`https://${proxied}`, { ...both, NO_PROXY }), undefined, `${NO_PROXY} ${proxied}`);
  }
  assert.equal(proxyOf("https://a.test", { ...both, NO_PROXY: "*" }), undefined);
});

test("this machine, metadata services and Kubernetes services never use the proxy", () => {
  const hosts = [
    ...["localhost", "127.0.0.9", "[::1]", "169.254.170.23", "[fd00:ec2::23]", "metadata.google.internal."],
    ...["kubernetes.default.svc", "minio.storage.svc.cluster.local", "192.0.2.1"],
  ];
  const environment = { ...both, KUBERNETES_SERVICE_HOST: "192.0.2.1" };
  for (const host of hosts) assert.equal(proxyOf(`http://${host}`, environment), undefined, host);
});

test("credentials are percent-decoded, and a malformed proxy is refused without quoting them", () => {
  const { headers } = proxyOf("https://a.test", { HTTPS_PROXY: "http://corp%5Cann:p%40ss%@proxy.test:1" }) ?? {};
  assert.deepEqual(headers, { "proxy-authorization": `Basic ${btoa("corp\\ann:p@ss%")}` });
  for (const HTTPS_PROXY of ["socks5://a:hidden@p.test", "http://a:hidden/x@p.test", "http://a:1#hidden@p.test"]) {
    assert.throws(
      () => proxyOf("https://a.test", { HTTPS_PROXY }),
      (error) =>
        isHeadpondError(error, "invalid") && error.message.startsWith("HTTPS_PROXY") && !/hidden/.test(error.message),
    );
  }
});

test("no text in NO_PROXY fails or disables the entries after it", async () => {
  const junk = fc.string({ unit: fc.constantFrom(..."019af.:/[]*%, ") });
  const property = fc.property(junk, fc.constantFrom("a.test", "192.0.2.1", "[2001:db8::1]"), (text, host) => {
    assert.equal(proxyOf(`https://${host}`, { ...both, NO_PROXY: `${text},${host}` }), undefined);
  });
  await fc.assert(property, { seed: testSeed(35), numRuns: 500 });
});
