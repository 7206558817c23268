import assert from "node:assert/strict";
import { test } from "node:test";
import type { HeadpondError } from "./errors.ts";
import { hubRootDefault } from "./models/model-roots.ts";
import type { Path } from "./path.ts";
import { PathPattern } from "./path-pattern.ts";

const parse = (text: string): PathPattern => PathPattern.parse(text, hubRootDefault);
const matches = (pattern: string, path: string): boolean => parse(pattern).matches(path as Path);

test("common spellings of a pattern match the expected paths", () => {
  for (const text of [
    "acme/*",
    "/models/acme/*",
    "acme/*/",
    " acme//* ",
    "/models/./acme/*/**",
    "/models/acme/*/**/**",
  ])
    assert.deepEqual([parse(text).text, parse(text).base], ["/models/acme/*", "/models/acme"], text);
  assert.ok(matches("acme/*", "/models/acme/chat"));
  assert.ok(matches("acme/*", "/models/acme/chat/v12"), "what is in a directory that is meant");
  assert.ok(matches("acme", "/models/acme/chat"));
  assert.ok(!matches("acme/*", "/models/acme"));
  assert.ok(!matches("acme/*", "/models/acmes/chat"));
  assert.ok(!matches("Acme/*", "/models/acme/chat"), "letters count as they are written");
  assert.ok(matches("/**/chat-?", "/data/a/b/chat-1"));
  assert.ok(!matches("/**/chat-?", "/data/a/b/chat-10"));
  assert.ok(matches("**/chat", "/chat"));
  assert.ok(matches("*chat*", "/models/my-chat-7b"));
  for (const text of ["**", "/", "/**", "/*"])
    assert.ok(parse(text).isEverything && matches(text, "/models/acme/chat"), text);
  assert.equal(parse("acme/*").isEverything, false);
});

test("the more specific pattern comes first", () => {
  const texts = ["**", "/models", "acme/*", "acme/ch*", "acme/chat", "acme/chat/v1*"];
  assert.deepEqual(
    texts.toSorted((a, b) => parse(b).compare(parse(a))),
    texts,
  );
  assert.equal(parse("acme/*").compare(parse("acme/*")), 0);
});

test("an invalid pattern is refused with the reason", () => {
  const reasons = {
    "": /empty/,
    "hf://acme/chat": /address/,
    "acme/{a,b}": /several/,
    "acme\\chat": /no \\/,
    "a/../b": /\.\./,
  };
  for (const [text, reason] of Object.entries(reasons)) {
    assert.throws(
      () => parse(text),
      (error: HeadpondError) => error.code === "invalid" && reason.test(error.message),
      text,
    );
  }
});

test("many stars cause no exponential backtracking", () => {
  assert.equal(matches(`/${"*a".repeat(100)}b`, `/${"a".repeat(250)}`), false);
});
