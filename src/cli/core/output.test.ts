import assert from "node:assert/strict";
import { test } from "node:test";
import { modelLabel, versionLabel, withModelNames } from "../../base/models/model-label.ts";
import { GiB, MiB } from "../../base/units.ts";
import { type Column, Output } from "./output.ts";
import { formatProgress } from "./progress.ts";

const snapshot = `/hub/models--HuggingFaceTB--SmolLM2-135M-Instruct/snapshots/${"12fd25f7".repeat(5)}`;

test("models are shown by name, and other paths as they are", () => {
  assert.equal(modelLabel("/hub/models--acme--chat@prod"), "hf://acme/chat@prod");
  assert.equal(modelLabel(snapshot), "hf://HuggingFaceTB/SmolLM2-135M-Instruct");
  assert.equal(versionLabel(snapshot), "hf://HuggingFaceTB/SmolLM2-135M-Instruct@12fd25f");
  assert.equal(versionLabel("/hub/datasets--acme--rows"), "hf://datasets/acme/rows");
  assert.equal(versionLabel("/models/acme/chat/v2"), "acme/chat/v2");
  for (const path of ["/models", "/models/acme", "/models-old/acme/chat", `${snapshot}/config.json`])
    assert.equal(versionLabel(path), path);
});

test("sentences show model names, but mounts, URIs and commands keep their paths", () => {
  assert.equal(
    withModelNames(`/models/acme/chat/v1.5: it waits for ${snapshot}.`),
    "acme/chat/v1.5: it waits for hf://HuggingFaceTB/SmolLM2-135M-Instruct@12fd25f.",
  );
  const text = "file:///models/a/b of mount /models/a/b is full: run `headpond fs rm /models/a/b/v1`";
  assert.equal(withModelNames(text), text);
});

test("a long label is shortened to fit the progress bar and its figures", () => {
  const progress = { bytesDone: GiB, bytesTotal: 2 * GiB, rate: 100 * MiB, etaSeconds: 10, note: "93 % of bound" };
  for (const width of [80, 100, 110]) {
    const line = formatProgress({ label: `loading ${snapshot}`, ...progress }, width);
    assert.ok(line.length <= width, line);
    assert.match(line, /^loading .*….*\[#+> +\] +50 % .* ETA 10/);
  }
  assert.match(formatProgress({ label: "loading a/b", ...progress }, 100), /^loading a\/b .* of bound$/);
});

test("a wide table leaves out optional columns in their order and names them, unless it is verbose", () => {
  const columns: readonly Column<string>[] = [
    { title: "A", value: (row) => row },
    { title: "B", value: (row) => row, dropOrder: 1 },
    { title: "C", value: (row) => row, dropOrder: 2 },
  ];
  const print = (cellWidth: number, verbose = false): readonly string[] => {
    const out: string[] = [];
    const err: string[] = [];
    const streams = {
      out: { write: (text: string) => out.push(text) },
      err: { write: (text: string) => err.push(text) },
    };
    new Output({ json: false, noColour: true, streams, verbose }).table(["x".repeat(cellWidth)], columns);
    return [(out[0] ?? "").replaceAll(/\s/g, ""), ...err];
  };
  assert.deepEqual(print(32), ["ABC"]);
  assert.deepEqual(print(33), ["AC", "add -v to show B\n"]);
  assert.deepEqual(print(120), ["A", "add -v to show B, C\n"]);
  assert.deepEqual(print(120, true), ["ABC"]);
});

test("a remark that does not fit the terminal moves below its row, and stays in the row in a pipe", () => {
  const columns: readonly Column<string>[] = [
    { title: "VERSION", value: () => "acme/chat/v1" },
    { title: "", value: (row) => row },
  ];
  const print = (terminal: { columns?: number }): readonly string[] => {
    const lines: string[] = [];
    const out = { ...terminal, write: (text: string) => lines.push(text.trimEnd()) };
    const output = new Output({ json: false, noColour: true, streams: { out, err: out } });
    output.table(["kept", "the next rollback returns to it"], columns);
    return lines.slice(1);
  };
  assert.deepEqual(print({ columns: 20 }), [
    "acme/chat/v1  kept",
    "acme/chat/v1",
    "  the next rollback",
    "  returns to it",
  ]);
  assert.deepEqual(print({}), ["acme/chat/v1  kept", "acme/chat/v1  the next rollback returns to it"]);
});
