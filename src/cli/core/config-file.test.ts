import assert from "node:assert/strict";
import { mkdtemp, rm, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { test } from "node:test";
import { readConfigFile } from "./config-file.ts";

const text = "worker:\n  place: gcp/europe/a/größe\n";
const wanted = { worker: { place: "gcp/europe/a/größe" } };

async function read(bytes: Uint8Array | string): Promise<unknown> {
  const directory = await mkdtemp(join(tmpdir(), "headpond-config-"));
  try {
    await writeFile(join(directory, "c.yaml"), bytes);
    return readConfigFile(join(directory, "c.yaml"))?.content;
  } finally {
    await rm(directory, { recursive: true });
  }
}

test("a file means the same in each encoding that editors save", async () => {
  const little = Buffer.from(text, "utf16le");
  const big = Buffer.from(little).swap16();
  const mark = Buffer.from([0xff, 0xfe]);
  assert.deepEqual(await read(text), wanted);
  assert.deepEqual(await read(`\ufeff${text}`), wanted);
  assert.deepEqual(await read(Buffer.concat([mark, little])), wanted);
  assert.deepEqual(await read(Buffer.concat([Buffer.from(mark).swap16(), big])), wanted);
  for (const unmarked of [little, big]) await assert.rejects(read(unmarked), /save it as UTF-8/);
  assert.deepEqual(await read(text.replaceAll("\n", "\r\n")), wanted);
  assert.deepEqual(await read(text.replace("  place", "\u00a0\u00a0place")), wanted);
  assert.equal(await read(""), null);
  await assert.rejects(read(Buffer.from(text, "latin1")), /c\.yaml: it is not UTF-8 text: save it as UTF-8/);
});

test("an error in a file is reported in one line, with its position", async () => {
  await assert.rejects(read("log: { level: warn }\nlog: { level: info }\n"), (error: Error) => {
    assert.match(error.message, /c\.yaml: Map keys must be unique at line 2, column 1$/);
    return true;
  });
  await assert.rejects(read("worker:\n\tplace: a/b/c/d\n"), /Tabs are not allowed as indentation at line 2/);
});
