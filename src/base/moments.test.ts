import assert from "node:assert/strict";
import { test } from "node:test";
import { parseMoment } from "./moments.ts";

const nowMs = Date.UTC(2028, 1, 29, 13, 30);

test("common time formats are parsed as UTC", () => {
  const cases = [
    ["now", "2028-02-29T13:30", "2028-02-29T13:30"],
    ["7d", "2028-02-22T13:30", "2028-02-22T13:30"],
    ["90m", "2028-02-29T12:00", "2028-02-29T12:00"],
    ["2028-02", "2028-02-01T00:00", "2028-03-01T00:00"],
    ["2027-12", "2027-12-01T00:00", "2028-01-01T00:00"],
    ["2028-02-29", "2028-02-29T00:00", "2028-03-01T00:00"],
    [" 2028-02-28T14 ", "2028-02-28T14:00", "2028-02-28T14:00"],
    ["2028-02-28T14:30+02:00", "2028-02-28T12:30", "2028-02-28T12:30"],
    ["2028-02-28 14:30z", "2028-02-28T14:30", "2028-02-28T14:30"],
  ] as const;
  for (const [text, start, end] of cases) {
    const at = [parseMoment(text, nowMs, "start"), parseMoment(text, nowMs, "end")];
    assert.deepEqual(
      at.map((ms) => new Date(ms).toISOString().slice(0, 16)),
      [start, end],
      text,
    );
  }
});

test("an invalid time is refused with the expected format", () => {
  for (const text of [
    "",
    "7",
    "yesterday",
    "2027-02-29",
    "2028-13",
    "2028-1-1",
    "2028-02-28T25",
    "12/31/2027",
    "-7d",
  ]) {
    assert.throws(() => parseMoment(text, nowMs, "start"), { code: "invalid", message: /write e\.g\./ }, text);
  }
});
