import assert from "node:assert/strict";
import { test } from "node:test";
import { decodeTextFile } from "./text-file.ts";

const encodings = {
  "UTF-8": (text: string) => Buffer.from(text),
  "UTF-16 LE": (text: string) => Buffer.from(text, "utf16le"),
  "UTF-16 BE": (text: string) => Buffer.from(text, "utf16le").swap16(),
};

test("every encoding, with its byte order mark and any line ending, gives the same text", () => {
  for (const [name, encode] of Object.entries(encodings)) {
    for (const mark of name === "UTF-8" ? ["", "\uFEFF"] : ["\uFEFF"]) {
      for (const end of ["\n", "\r\n", "\r"]) {
        assert.equal(decodeTextFile(encode(`${mark}id:sécret${end}b:c${end}`), "keys"), "id:sécret\nb:c\n", name);
      }
    }
  }
  assert.equal(decodeTextFile(new Uint8Array(), "keys"), "");
});

test("the marks of concatenated files are removed", () => {
  assert.equal(decodeTextFile(Buffer.from("\uFEFFone\r\n\uFEFFtwo\r\n"), "keys"), "one\ntwo\n");
});

test("other bytes are refused by the file's name, without their content", () => {
  for (const bytes of [Buffer.from("sécret", "latin1"), Buffer.from("secret", "utf16le")]) {
    assert.throws(() => decodeTextFile(bytes, "/etc/keys"), {
      code: "invalid",
      message: "/etc/keys: it is not UTF-8 text: save it as UTF-8 in your editor",
    });
  }
});
