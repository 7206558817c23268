import assert from "node:assert/strict";
import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { test } from "node:test";
import { DeclaredFile } from "./declared-file.ts";

function optionsIn(content: string | Buffer) {
  const directory = mkdtempSync(join(tmpdir(), "declared-"));
  try {
    const path = join(directory, "declared.yaml");
    writeFileSync(path, content);
    return new DeclaredFile(path).read().state.mounts.at(-1)?.options;
  } finally {
    rmSync(directory, { recursive: true });
  }
}

const withOption = (line: string): string => `mounts:\n  - path: /m\n    uri: s3://b\n    options:\n      ${line}\n`;
const plain = withOption("region: eu");

for (const [how, content] of Object.entries({
  "as UTF-16 with CRLF": Buffer.from(`\uFEFF${plain.replaceAll("\n", "\r\n")}`, "utf16le"),
  "with non-breaking spaces": plain.replaceAll("  ", "\u00a0 "),
  "between document separators": `---\n${plain}---\n# The end\n`,
  "with a merge key": "mounts:\n- &a { path: /a, uri: s3://b, options: { region: eu } }\n- { <<: *a, path: /m }",
})) {
  test(`a declared file may be saved ${how}`, () => assert.deepEqual(optionsIn(content), { region: "eu" }));
}

test("an option that looks like a number keeps its digits", () => {
  for (const key of ["012345", "12e345", "123456789012345678901", "1.10"])
    assert.deepEqual(optionsIn(withOption(`key: ${key}`)), { key });
  assert.deepEqual(optionsIn(withOption("originRate: 1e+08")), { originRate: "100000000" });
});

for (const line of [
  "key:",
  "key: { env: hunter2 }",
  "key: !vault hunter2",
  "key: *hunter2",
  "key: |hunter2",
  "a: b\n---\n{}",
]) {
  test(`the option ${JSON.stringify(line)} is refused, and its value is not quoted`, () => {
    assert.throws(() => optionsIn(withOption(line)), { code: "invalid", message: /^(?!.*hunter2)/ });
  });
}
