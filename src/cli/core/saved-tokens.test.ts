import assert from "node:assert/strict";
import { chmodSync, mkdtempSync, readFileSync, rmSync, statSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { test } from "node:test";
import { forgetToken, savedToken, savedTokensFile, saveToken } from "./saved-tokens.ts";

test("a saved token is readable only by its owner, is sent only to its own masters, and can be removed", (context) => {
  const directory = mkdtempSync(join(tmpdir(), "headpond-login-"));
  context.after(() => rmSync(directory, { recursive: true }));
  const file = savedTokensFile({ XDG_CONFIG_HOME: directory });
  assert.equal(savedToken(["h1:7070"], file), undefined);
  saveToken(["h1:7070", "h2:7070"], "hp_a_old", file);
  saveToken(["h2:7070"], "hp_a_new", file);
  saveToken(["other:7070"], "hp_b_x", file);
  assert.equal(statSync(file).mode & 0o777, 0o600);
  assert.equal(statSync(join(directory, "headpond")).mode & 0o777, 0o700);
  assert.deepEqual(
    [["h2:7070"], ["h1:7070"], ["other:7070"], ["foreign:7070"]].map((masters) => savedToken(masters, file)),
    ["hp_a_new", undefined, "hp_b_x", undefined],
  );
  assert.doesNotMatch(readFileSync(file, "utf8"), /old/);
  chmodSync(file, 0o644);
  assert.throws(() => savedToken(["h2:7070"], file), { code: "invalid", message: /chmod 600/ });
  chmodSync(file, 0o600);
  assert.deepEqual([forgetToken(["h2:7070"], file), forgetToken(["h2:7070"], file)], [true, false]);
  assert.equal(savedToken(["other:7070"], file), "hp_b_x");
  writeFileSync(file, "nonsense");
  assert.throws(() => savedToken(["h2:7070"], file), { code: "invalid", message: /log in again/ });
});

test("commands work without a home directory", () => {
  const file = savedTokensFile({ XDG_CONFIG_HOME: "/dev/null" });
  assert.equal(savedToken(["h1:7070"], file), undefined);
});
