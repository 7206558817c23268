import assert from "node:assert/strict";
import { test } from "node:test";
import { gguf, safetensors, u32, u64 } from "../../testing/fixtures/weight-files.ts";
import { Random } from "../random.ts";
import { KiB, MiB } from "../units.ts";
import { defectOf, headerBytesMax } from "./weight-headers.ts";

/** Checks a file that continues with zeros up to `sizeBytes`. */
async function check(name: string, content: Uint8Array | string, sizeBytes = content.length) {
  const bytes = Buffer.from(content);
  let readBytes = 0;
  const read = async (position: number, length: number): Promise<Uint8Array> => {
    assert.ok(length > 0 && position >= 0 && position + length <= sizeBytes, `read of ${position}+${length}`);
    readBytes += length;
    return Buffer.concat([bytes.subarray(position, position + length)], length);
  };
  const defect = await defectOf(name, { sizeBytes, read });
  return { defect, readBytes };
}
const defect = async (...given: Parameters<typeof check>): Promise<string> => (await check(...given)).defect ?? "none";

function zip(bodyBytes: number, comment = ""): Buffer {
  const end = Buffer.concat([Buffer.from("PK\x05\x06"), Buffer.alloc(16), u32(comment.length).subarray(0, 2)]);
  return Buffer.concat([Buffer.from("PK\x03\x04"), Buffer.alloc(bodyBytes, 7), end, Buffer.from(comment)]);
}

test("a complete file passes, and the same file cut anywhere does not", async () => {
  for (let seed = 1; seed <= 60; seed++) {
    const random = new Random(seed);
    const sizes = Array.from({ length: random.between(1, 300) }, () => random.between(1, 200));
    const files = {
      "model.safetensors": safetensors(sizes),
      "model.gguf": gguf(sizes, { tokens: random.between(0, 2000), alignment: 2 ** random.between(3, 6) }),
      "pytorch_model.bin": zip(random.between(1, 100_000), "x".repeat(random.between(0, 50))),
    };
    for (const [name, bytes] of Object.entries(files)) {
      assert.equal(await defect(name, bytes), "none", `${name}, seed ${seed}`);
      for (const end of [bytes.length - 1, random.between(4, 24), random.between(4, bytes.length - 1)]) {
        assert.match(await defect(name, bytes.subarray(0, end)), /^is truncated/, `${name} at ${end}, seed ${seed}`);
      }
    }
  }
});

test("a damaged header never throws or reads outside the file", async () => {
  const files = { "a.safetensors": safetensors([5, 9]), "a.gguf": gguf([2, 3]), "a.pt": zip(40) };
  for (let seed = 1; seed <= 500; seed++) {
    const random = new Random(seed);
    for (const [name, sound] of Object.entries(files)) {
      const bytes = Buffer.from(sound);
      for (let i = random.between(1, 5); i > 0; i--)
        bytes[random.between(0, bytes.length - 1)] = random.between(0, 255);
      assert.ok((await check(name, bytes)).readBytes <= 2 * bytes.length, `${name}, seed ${seed}`);
    }
  }
});

test("only the header is read, and no more than the limit of one that does not end", async () => {
  assert.equal((await check("a.safetensors", safetensors([4 * MiB]))).readBytes, 16 * KiB);
  assert.equal((await check("a.gguf", gguf([100_000]))).readBytes, 16 * KiB);
  assert.equal((await check("a.pt", zip(MiB))).readBytes, 16 * KiB + 22);
  const endless = Buffer.concat([Buffer.from("GGUF"), u32(3), u64(2 ** 50), u64(0)]);
  assert.deepEqual(await check("a.gguf", endless, 2 ** 40), { defect: undefined, readBytes: headerBytesMax });
  const huge = Buffer.concat([u64(90_000_000), Buffer.from("{")]);
  assert.deepEqual(await check("a.safetensors", huge, 2 ** 40), { defect: undefined, readBytes: 16 * KiB });
});

test("placeholders and failed downloads are named, and unknown formats pass", async () => {
  const pointer = `version https://git-lfs.github.com/spec/v1\noid sha256:${"0".repeat(64)}\nsize 9\n`;
  for (const name of ["model.safetensors", "model.gguf", "pytorch_model.bin", "tokenizer.json"]) {
    assert.equal(await defect(name, ""), "is empty");
    assert.match(await defect(name, pointer), /Git LFS pointer/);
    assert.match(await defect(name, "", MiB), /begins with zeros/);
    assert.match(await defect(name, '<?xml version="1.0"?><Error>'), /failed download/);
    assert.equal(await defect(name, new Random(1).bytes(1000)), "none");
  }
  assert.equal(await defect("bias.bin", "", 4096), "none");
  const sound = safetensors([100]);
  assert.match(await defect("a.safetensors", sound, sound.length + 1), /its header declares only/);
  assert.match(await defect("a.safetensors", sound.subarray(0, 20), sound.length), /damaged safetensors header/);
});

test("JSON may be as Python writes it, but not truncated", async () => {
  assert.equal(await defect("config.json", '\uFEFF{"limit": [0.0, Infinity], "x": NaN}\r\n'), "none");
  assert.match(await defect("config.json", '{"rope": {"type": "yarn"}'), /truncated/);
  const large = JSON.stringify({ vocab: "x".repeat(MiB) });
  assert.deepEqual(await check("tokenizer.json", large), { defect: undefined, readBytes: 16 * KiB + 64 });
  assert.match(await defect("tokenizer.json", large.slice(0, -9)), /truncated/);
});
