/** The certificates that the CA issues, as OpenSSL and strict clients read them. */

import assert from "node:assert/strict";
import { spawnSync } from "node:child_process";
import { X509Certificate } from "node:crypto";
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { test } from "node:test";
import { hasOpenSsl } from "../../testing/processes/certificates.ts";
import { issue, makeAuthority } from "./authority.ts";

const nowMs = Date.now();
const dayMs = 86_400_000;
const authority = await makeAuthority("an authority", nowMs, 100);
const names = ["h1.internal", "*.workers.svc", "10.0.0.7", "::1", "2001:db8::10:2", "::ffff:10.0.0.7"];

test("a certificate is for the names and addresses that were asked for, and for no longer than its CA", async () => {
  const issued = await issue(authority, { names, use: "master", nowMs, days: 3650 });
  const known = new X509Certificate(issued.certificate);
  for (const name of ["h1.internal", "a.workers.svc"]) assert.ok(known.checkHost(name) !== undefined, name);
  for (const address of ["10.0.0.7", "::1", "2001:db8::10:2"]) assert.ok(known.checkIP(address) !== undefined, address);
  assert.equal(known.checkHost("h2.internal"), undefined);
  assert.equal(known.validTo, new X509Certificate(authority.certificate).validTo);
});

test("invalid names, and CAs that cannot sign, are refused", async () => {
  const options = { use: "master", nowMs, days: 10 } as const;
  for (const name of ["a b", "a/b", "", "x\ny", "*"]) {
    await assert.rejects(issue(authority, { ...options, names: [name] }), {
      code: "invalid",
      message: /is not a valid host name or IP address/,
    });
  }
  const issued = await issue(authority, { ...options, names: ["h1"] });
  await assert.rejects(issue(issued, { ...options, names: ["h2"] }), { code: "invalid", message: /is not a CA/ });
  const mixed = { certificate: authority.certificate, key: issued.key };
  await assert.rejects(issue(mixed, { ...options, names: ["h2"] }), {
    code: "invalid",
    message: /not that of the authority/,
  });
  const late = { ...options, names: ["h2"], nowMs: nowMs + 101 * dayMs };
  await assert.rejects(issue(authority, late), { code: "invalid", message: /has expired/ });
});

test("OpenSSL accepts the certificates in strict mode for their purposes, also if a company's RSA CA issued them", {
  skip: hasOpenSsl() ? false : "openssl is not installed",
}, async (context) => {
  const directory = mkdtempSync(join(tmpdir(), "headpond-authority-"));
  context.after(() => rmSync(directory, { recursive: true }));
  const at = (name: string): string => join(directory, name);
  const openssl = (...args: readonly string[]): { readonly status: number | null; readonly text: string } => {
    const { status, stdout, stderr } = spawnSync("openssl", args, { encoding: "utf8" });
    return { status, text: `${stdout}${stderr}` };
  };
  const files = ["-keyout", at("rsa.key"), "-out", at("rsa.pem")];
  const made = openssl("req", "-x509", "-newkey", "rsa:2048", "-nodes", ...files, "-days", "9", "-subj", "/CN=company");
  assert.equal(made.status, 0, made.text);
  const company = { certificate: readFileSync(at("rsa.pem"), "utf8"), key: readFileSync(at("rsa.key"), "utf8") };
  for (const by of [authority, company]) {
    writeFileSync(at("ca.pem"), by.certificate);
    for (const use of ["master", "client"] as const) {
      writeFileSync(at("issued.pem"), (await issue(by, { names, use, nowMs, days: 5 })).certificate);
      for (const purpose of ["sslserver", "sslclient"]) {
        const strict = by === authority ? ["-x509_strict"] : [];
        const { status, text } = openssl(
          "verify",
          ...strict,
          "-purpose",
          purpose,
          "-CAfile",
          at("ca.pem"),
          at("issued.pem"),
        );
        assert.equal(status === 0, use === "master" || purpose === "sslclient", text);
      }
    }
  }
});
