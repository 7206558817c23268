import assert from "node:assert/strict";
import { homedir } from "node:os";
import { join } from "node:path";
import { test } from "node:test";
import { parse as parseYaml } from "yaml";
import { type NamedCluster, parseClusters } from "./clusters-file.ts";

const read = (text: string): readonly NamedCluster[] => parseClusters("/etc/headpond/clusters.yml", parseYaml(text));

test("a cluster entry has masters and credentials, and its paths are relative to the clusters file", () => {
  const [eu, us] = read(`
clusters:
  prod-eu:
    masters: [h1:7070, h2]
    tokenFile: eu.token
    tls: { ca: eu/ca.pem, certificate: /certs/me.pem, key: ~/me.key }
    timeout: 2s
  prod-us: h7:7070, h8:7070
`);
  assert.deepEqual(eu, {
    name: "prod-eu",
    masters: ["h1:7070", "h2:7070"],
    tokenFile: "/etc/headpond/eu.token",
    tls: {
      ca: "/etc/headpond/eu/ca.pem",
      certificate: "/certs/me.pem",
      key: join(homedir(), "me.key"),
      mode: "require",
      serverName: undefined,
    },
    timeoutMs: 2000,
  });
  assert.deepEqual(us?.masters, ["h7:7070", "h8:7070"]);
  assert.equal(us?.timeoutMs, 5000);
});

test("a list with names is equivalent to a map", () => {
  const text = "clusters:\n  - { name: a, masters: h1 }\n  - name: b\n    masters: [h2]\n";
  assert.deepEqual(read(text), read("clusters:\n  a: { masters: h1 }\n  b: { masters: [h2] }\n"));
});

test("all errors in a clusters file are reported at once, with their keys", () => {
  const wrong: readonly (readonly [string, RegExp])[] = [
    ["", /clusters\.yml: it names no cluster: write/],
    ["clusters:\n", /it names no cluster/],
    ["cluster:\n  a: h1\n", /unknown key cluster: did you mean clusters\?/],
    ["prod-eu: h1\n", /unknown key prod-eu: there are clusters/],
    ["just a text", /"just a text" is not a map/],
    ["clusters: { a: { master: h1 } }", /a: unknown key master: did you mean masters\?/],
    ["clusters: { a: { tokenFile: t } }", /a: masters is missing/],
    ["clusters: { a: { masters: h1, timeout: 5 } }", /a: 5 has no unit of time: write e\.g\. 5s/],
    ["clusters: { a: { masters: h1, timeout: 0s } }", /a: timeout: write how long/],
    ["clusters: { a: { masters: 'http://h1:7071/' } }", /a: http:..h1:7071 is neither encrypted nor on this machine/],
    ["clusters: { a: { masters: h1, tls: { cert: x } } }", /a: unknown key tls\.cert/],
    ["clusters: { a: { masters: h1, tls: { ca: x, key: y } } }", /a: tls\.certificate: TLS needs all of/],
    ["clusters: { a b: h1 }", /a b: a name is up to 64/],
    ["clusters: { a: h1, b: 'h2,h1:7070' }", /h1:7070 is there twice/],
    ["clusters: [{ name: a, masters: h1 }, { name: a, masters: h2 }]", /a is there twice/],
    ["clusters: [{ masters: h1 }]", /a cluster of the list has no name/],
  ];
  for (const [text, message] of wrong) assert.throws(() => read(text), { code: "invalid", message }, text);
  assert.throws(() => read("clusters: { a: { master: h1 }, b: { masters: h1, timeout: 5 } }"), /a: .*; b: /);
});
