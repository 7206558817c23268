import assert from "node:assert/strict";
import { test } from "node:test";
import type { FileVersionId } from "../base/ids.ts";
import { checkTicket, newTicketKey, signTicket } from "./tickets.ts";

test("a ticket identifies its owner, and is invalid once it has expired", () => {
  const key = newTicketKey();
  const subject = { read: "1-1" as FileVersionId };
  const ticket = signTicket(key, subject, "ann.b@example.org", 1000);
  const keys = new Map([[key.id, key]]);
  assert.equal(checkTicket(ticket, subject, keys, 999), "ann.b@example.org");
  const refused = { code: "unauthenticated", details: { ticket: true } };
  assert.throws(() => checkTicket(ticket, subject, keys, 1000), refused);
  assert.throws(() => checkTicket(ticket, subject, new Map(), 999), refused);
});
