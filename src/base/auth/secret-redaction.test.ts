import assert from "node:assert/strict";
import { test } from "node:test";
import * as fc from "fast-check";
import { testSeed } from "../../testing/seed.ts";
import { SecretRedactor, secretsIn } from "./secret-redaction.ts";

const redactor = new SecretRedactor([]);

test("secrets are recognized by their form", () => {
  for (const [text, shown] of [
    ["GET https://ann:pw@host:1/a/b?X-Amz-Signature=1: 403", "GET https://***@host:1/***?***: 403"],
    ["s3://bucket/a?sig=1", "s3://bucket/a?***"],
    ["sent Bearer abcdefgh12", "sent ***"],
    ["hp_abcd_efghijkl and hf_abcdefghijklmnopqr", "*** and ***"],
    ["AccountName=a;AccountKey=b+c==;x=1", "AccountName=a;AccountKey=***;x=1"],
    ['{"access_token": "a b"}', '{"access_token": "***"}'],
  ] as const) {
    assert.equal(redactor.text(text), shown);
  }
});

test("names, paths and metrics stay", () => {
  const text = 'hf://acme/chat@v1 file:///srv/m http://h:1 headpond_reads_total{mount="/m"} 3';
  assert.equal(new SecretRedactor(["headpond", "3"]).text(text), text);
});

test("a URL's password is removed, whatever it contains", async () => {
  const punctuation = fc.string({ unit: fc.constantFrom(..."/?#@:%'.,a1"), maxLength: 6 });
  await fc.assert(
    fc.property(fc.constantFrom("https", "s3"), punctuation, punctuation, (scheme, before, after) => {
      assert.doesNotMatch(redactor.text(`at ${scheme}://ann:${before}PLANTED${after}@host/a`), /PLANTED/);
    }),
    { seed: testSeed(1) },
  );
});

test("secrets are recognized by field name and by value", () => {
  const known = secretsIn({
    A_TOKEN: "first/value",
    A_TOKEN_FILE: "/etc/a-token",
    https_proxy: "ann:second-value@h:1",
  });
  const given = { password: "x", token: "env:T", tokenFile: "/etc/a-token", said: ["first%2Fvalue, second-value"] };
  assert.deepEqual(new SecretRedactor(known).value(given), { ...given, password: "***", said: ["***, ***"] });
});
