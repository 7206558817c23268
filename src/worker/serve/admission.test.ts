import assert from "node:assert/strict";
import { test } from "node:test";
import { ticketMs } from "../../base/auth/access.ts";
import type { FileVersionId } from "../../base/ids.ts";
import { silentLogger } from "../../io/logger.ts";
import { encodeHolder, newTicketKey, signTicket } from "../../rpc/tickets.ts";
import { ManualClock } from "../../testing/memory/manual-clock.ts";
import { AccessState } from "./access-state.ts";
import { Admission } from "./admission.ts";

test("turning access control on spares a transfer with a valid ticket, until that is revoked", async () => {
  const clock = new ManualClock();
  const given = { directories: [], masters: [], isExpected: false, hasCredentials: false };
  const admission = new Admission({ clock, state: await AccessState.open({ ...given, clock, logger: silentLogger }) });
  const key = newTicketKey();
  const subject = { read: "1-1" as FileVersionId };
  const holder = encodeHolder({ name: "ann", version: 1, bases: ["grant"] });
  const expiresMs = clock.wallMs() + ticketMs;
  const tickets = {
    valid: signTicket(key, subject, holder, expiresMs),
    forAnotherFile: signTicket(key, { read: "2-1" as FileVersionId }, holder, expiresMs),
    missing: undefined,
  };
  const cut: string[] = [];
  for (const [name, ticket] of Object.entries(tickets)) {
    const shown = { certificate: undefined, token: undefined, ticket };
    void admission.admit({ shown, subject, serve: () => new Promise(() => {}), cut: () => void cut.push(name) });
  }
  await clock.advance(1);
  admission.learn({ isOn: true, version: 1, key, revoked: [] });
  assert.deepEqual(cut, ["forAnotherFile", "missing"]);
  admission.learn({ isOn: true, version: 2, key, revoked: [{ basis: "grant", version: 2 }] });
  assert.deepEqual(cut, ["forAnotherFile", "missing", "valid"]);
});

test("a client may probe a file with its ticket, and after the ticket's expiry while its transfer runs", async () => {
  const clock = new ManualClock();
  const given = { directories: [], masters: [], isExpected: false, hasCredentials: false };
  const admission = new Admission({ clock, state: await AccessState.open({ ...given, clock, logger: silentLogger }) });
  const key = newTicketKey();
  admission.learn({ isOn: true, version: 1, key });
  const id = "1-1" as FileVersionId;
  const ticket = signTicket(key, { read: id }, "ann", clock.wallMs() + ticketMs);
  const probes = () => [ticket, `${ticket}x`, undefined].map((each) => admission.mayProbe(id, each));
  assert.deepEqual(probes(), [true, false, false]);
  const { promise, resolve } = Promise.withResolvers<void>();
  const shown = { certificate: undefined, token: undefined, ticket };
  const transfer = admission.admit({ shown, subject: { read: id }, serve: () => promise });
  await clock.advance(ticketMs);
  assert.deepEqual(probes(), [true, false, false]);
  resolve();
  await transfer;
  assert.deepEqual(probes(), [false, false, false]);
});

test("a key that the masters have replaced stops working once its tickets have expired", async () => {
  const clock = new ManualClock();
  const given = { directories: [], masters: [], isExpected: false, hasCredentials: false };
  const admission = new Admission({ clock, state: await AccessState.open({ ...given, clock, logger: silentLogger }) });
  const [key, nextKey] = [newTicketKey(), newTicketKey()];
  const id = "1-1" as FileVersionId;
  const accepted = () =>
    [key, nextKey].map((each) => admission.mayRead(id, signTicket(each, { read: id }, "ann", clock.wallMs() + 1000)));
  admission.learn({ isOn: true, version: 1, key, nextKey });
  assert.deepEqual(accepted(), [true, true]);
  for (const isAccepted of [true, false]) {
    await clock.advance(ticketMs);
    admission.learn({ isOn: true, version: 1, key: nextKey });
    assert.deepEqual(accepted(), [isAccepted, true]);
  }
});

test("an earlier ticket admits again for ten minutes of an outage, unless permissions have changed or expired", async () => {
  const clock = new ManualClock();
  const given = { directories: [], masters: [], isExpected: false, hasCredentials: false };
  const admission = new Admission({ clock, state: await AccessState.open({ ...given, clock, logger: silentLogger }) });
  admission.learn({ isOn: true, version: 2, key: newTicketKey(), revoked: [{ basis: "gone", version: 2 }] });
  await clock.advance(2 * ticketMs);
  const nowMs = clock.wallMs();
  const old = { name: "ann", version: 2, bases: ["grant"], within: "/", expiresMs: nowMs, untilMs: nowMs + 1 };
  const recent = { ...old, version: 1, expiresMs: nowMs + 1 };
  const rows = [
    ["the outage is short", old, nowMs - ticketMs + 1, true],
    ["the outage is long", old, nowMs - ticketMs, false],
    ["the token has expired", { ...old, untilMs: nowMs }, nowMs, false],
    ["some permission has changed", { ...old, version: 1 }, nowMs, false],
    ["the ticket itself is still valid", recent, nowMs, true],
    ["that ticket was revoked", { ...recent, bases: ["gone"] }, nowMs, false],
    ["the worker has restarted", recent, undefined, false],
  ] as const;
  for (const [what, permission, ledMs, isAdmitted] of rows)
    assert.equal(admission.admitsAgain(permission, ledMs), isAdmitted, what);
});
