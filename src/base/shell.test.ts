import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { globSync, readFileSync } from "node:fs";
import { test } from "node:test";
import { shell } from "./shell.ts";

test("a shell reads each value of a printed command as one word", () => {
  const words = ["/models/acme/chat@prod", "chat tuned", "$(echo x)", "`echo x`", "it's", "*", "a;b", "a\nb", "~", ""];
  const script = words.map((word) => shell`printf '%s\\0' ${word}`).join("; ");
  assert.deepEqual(execFileSync("sh", ["-c", script], { encoding: "utf8" }).split("\0"), [...words, ""]);
  assert.equal(shell`headpond jobs retry ${7} ${"/a/b@v1"}`, "headpond jobs retry 7 /a/b@v1");
});

test("no message puts a value into a command without quoting it", () => {
  const untagged = /(?<!(?:shell|backticked)`)headpond [a-z][\w =/<>'*-]* \$\{/;
  const cwd = `${import.meta.dirname}/..`;
  const lines = globSync("**/*.ts", { cwd, exclude: ["testing", "**/*.test.ts"] }).flatMap((file) =>
    readFileSync(`${cwd}/${file}`, "utf8").split("\n"),
  );
  // These are names of keys and certificates, and an example in the help.
  const commands = lines.filter((line) => !/headpond (?:parcel|authority|fs \$\{verb)/.test(line));
  assert.deepEqual(
    commands.filter((line) => untagged.test(line)),
    [],
  );
});
