import assert from "node:assert/strict";
import { test } from "node:test";
import { HeadpondError } from "../../base/errors.ts";
import { showAnswers } from "./many-clusters.ts";
import { Output } from "./output.ts";

function shown(order?: (a: string, b: string) => number): string[] {
  const written: string[] = [];
  const stream = { write: (text: string) => written.push(text) };
  const output = new Output({ json: false, streams: { out: stream, err: stream }, noColour: true });
  showAnswers(
    output,
    [
      { cluster: "eu", answer: ["b", "d"] },
      { cluster: "us", error: new HeadpondError("unavailable", "h7:7070 refuses connections") },
      { cluster: "ap", answer: ["a", "c"] },
      { cluster: "sa", answer: [] },
    ],
    {
      rows: (answer: readonly string[]) => answer,
      columns: [{ title: "NAME", value: (row) => row }],
      ...(order === undefined ? {} : { order }),
    },
  );
  return written
    .join("")
    .trimEnd()
    .split("\n")
    .map((line) => line.replace(/ +/g, " "));
}

test("answers of several clusters are one table, and one that did not answer is a row with the reason", () => {
  const missing = "us - h7:7070 refuses connections (unavailable)";
  assert.deepEqual(shown(), ["CLUSTER NAME NO ANSWER", "eu b", "eu d", "ap a", "ap c", missing, "sa -"]);
});

test("ordered rows are sorted across clusters", () => {
  const lines = shown((a, b) => a.localeCompare(b));
  assert.deepEqual(lines.slice(1, 5), ["ap a", "eu b", "ap c", "eu d"]);
});
