import assert from "node:assert/strict";
import { test } from "node:test";
import { SecretRedactor } from "../../base/auth/secret-redaction.ts";
import { Random } from "../../base/random.ts";
import { formatInvitation, parseHomeAddress, parseInvitation } from "./invitation.ts";

const ca = "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n";
const invitation = { name: "tokyo", address: "home.example:7080", ca, secret: "s".repeat(43), serverName: "home.svc" };
const text = formatInvitation(invitation);

test("an invitation is one plain word, survives line breaks, and is redacted", () => {
  assert.match(text, /^[\w-]+$/);
  assert.deepEqual(parseInvitation(` ${text.replace(/.{70}/g, "$&\r\n")}\n`), invitation);
  assert.equal(new SecretRedactor([]).text(`got ${text}`), "got ***");
});

test("a truncated or altered invitation is refused without being quoted (seed 45)", () => {
  const random = new Random(45);
  for (let round = 0; round < 500; round++) {
    const at = Math.floor(random.float() * text.length);
    const damaged = [text.slice(0, at), `${text.slice(0, at)}${text[at] === "A" ? "B" : "A"}${text.slice(at + 1)}`];
    for (const each of damaged) assert.throws(() => parseInvitation(each), { code: "invalid", message: /^[^A-Z]+$/ });
  }
});

test("an invitation cannot name a local file as its CA, or several addresses", () => {
  for (const change of [{ ca: "/etc/ca.pem" }, { address: "a:1,b:2" }, { name: "../x" }]) {
    assert.throws(() => parseInvitation(formatInvitation({ ...invitation, ...change })), { code: "invalid" });
  }
  assert.equal(parseHomeAddress("[2001:db8::1]:443"), "[2001:db8::1]:443");
  for (const address of ["home", "0.0.0.0:7080", "home:0", "https://home:443"]) {
    assert.throws(() => parseHomeAddress(address), { code: "invalid" });
  }
});
