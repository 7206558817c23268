import assert from "node:assert/strict";
import { constants } from "node:fs";
import { test } from "node:test";
import * as fc from "fast-check";
import { encodeRequest, opcodes, pair, texts, words, writeBody } from "../../testing/fuse/sim-kernel.ts";
import { testSeed } from "../../testing/seed.ts";
import { parseRequest, type Request, transferBytesMax } from "./protocol.ts";
import { initReply } from "./replies.ts";

const runs = { seed: testSeed(37), numRuns: 1000 };
const unique = fc.bigInt(0n, 2n ** 64n - 1n);
const safe = fc.maxSafeNat();
const parse = (opcode: number, body: Uint8Array) => parseRequest(encodeRequest(opcode, 2n, 1, body));

test("any bytes parse without an exception, and a complete header always gets a request to answer", async () => {
  const check = (bytes: Uint8Array, opcode: number, id: bigint): void => {
    assert.equal(parseRequest(Buffer.from(bytes)) === undefined, bytes.length < 40);
    assert.equal(parseRequest(encodeRequest(opcode, id, 1, bytes))?.unique, id);
  };
  await fc.assert(fc.property(fc.uint8Array({ maxLength: 120, size: "max" }), fc.nat(60), unique, check), runs);
});

test("what an earlier request left in the buffer does not change the result", async () => {
  const check = (opcode: number, body: Uint8Array, rest: Uint8Array): void => {
    const request = encodeRequest(opcode, 2n, 1, body);
    assert.deepEqual(parseRequest(Buffer.concat([request, rest])), parseRequest(request));
  };
  await fc.assert(
    fc.property(fc.nat(60), fc.uint8Array({ maxLength: 48 }), fc.uint8Array({ minLength: 64 }), check),
    runs,
  );
});

test("reads, lookups and batches of forgets keep their values", async () => {
  const checkRead = (id: bigint, node: number, handle: number, position: number, lengthBytes: number): void => {
    const request = encodeRequest(opcodes.read, id, node, words(handle, position, lengthBytes, 0, 0), 7);
    assert.deepEqual(parseRequest(request), { op: "read", unique: id, node, pid: 7, handle, position, lengthBytes });
  };
  await fc.assert(fc.property(unique, safe, safe, safe, fc.nat(transferBytesMax), checkRead), runs);
  const name = fc.string({ unit: "binary" }).map((text) => `\ufeff${text.replaceAll("\0", "")}`);
  const checkName = (text: string): void =>
    assert.equal((parse(opcodes.lookup, Buffer.from(`${text}\0`)) as Request<"lookup">).name, text);
  await fc.assert(fc.property(name, checkName), runs);
  const checkBatch = (pairs: [number, number][]): void => {
    const { nodes } = parse(opcodes.batchForget, words(pairs.length, ...pairs.flat())) as Request<"forget">;
    assert.deepEqual(
      nodes.map(({ node, count }) => [node, count]),
      pairs,
    );
  };
  await fc.assert(fc.property(fc.array(fc.tuple(safe, safe)), checkBatch), runs);
});

test("writes, creations and renames keep their values", async () => {
  const header = { unique: 2n, node: 1, pid: 1 };
  const checkWrite = (handle: number, position: number, data: Uint8Array, owner: bigint | undefined): void => {
    const expected = {
      ...header,
      op: "write",
      handle,
      position,
      owner,
      bytes: Buffer.from(data),
      isSynchronous: false,
    };
    assert.deepEqual(parse(opcodes.write, writeBody(handle, position, data, owner)), expected);
  };
  await fc.assert(fc.property(safe, safe, fc.uint8Array(), fc.option(unique, { nil: undefined }), checkWrite), runs);
  const text = fc.string({ unit: "binary" }).map((each) => each.replaceAll("\0", ""));
  const checkNames = (name: string, other: string, toParent: number, mode: number, flag: boolean): void => {
    const creation = { ...header, name, mode, uid: 0, gid: 0 };
    const create = Buffer.concat([words(pair(flag ? 0o301 : 0o1101, 0o100000 | mode), 0), texts(name)]);
    assert.deepEqual(parse(opcodes.create, create), { ...creation, op: "create", isExclusive: flag, truncates: !flag });
    assert.deepEqual(parse(opcodes.mkdir, Buffer.concat([words(mode), texts(name)])), { ...creation, op: "mkdir" });
    assert.deepEqual(parse(opcodes.symlink, texts(name, other)), {
      ...creation,
      op: "symlink",
      mode: 0o777,
      target: other,
    });
    const rename = flag
      ? parse(opcodes.rename, Buffer.concat([words(toParent), texts(name, other)]))
      : parse(opcodes.rename2, Buffer.concat([words(toParent, 1), texts(name, other)]));
    assert.deepEqual(rename, { ...header, op: "rename", name, toParent, toName: other, replaces: flag });
  };
  await fc.assert(fc.property(text, text, safe, fc.nat(0o7777), fc.boolean(), checkNames), runs);
});

test("a write is synchronous if it has O_DSYNC and the kernel will send no FSYNC for it", () => {
  const isSynchronous = (flags: number, owner?: bigint): boolean => {
    const body = writeBody(1, 0, Buffer.of(1), owner);
    body.writeUInt32LE(flags, 32);
    return (parse(opcodes.write, body) as Request<"write">).isSynchronous;
  };
  const { O_SYNC, O_DSYNC, O_APPEND } = constants;
  assert.deepEqual(
    [isSynchronous(O_SYNC, 7n), isSynchronous(O_DSYNC, 7n), isSynchronous(O_APPEND, 7n), isSynchronous(O_SYNC)],
    [true, true, false, false],
  );
});

test("the write-back of a mapping has no thread", () => {
  const body = writeBody(1, 0, Buffer.of(1));
  body.writeUInt32LE(1, 20);
  assert.equal(parse(opcodes.write, body)?.pid, 0);
});

test("SETATTR changes exactly the fields that it flags, and a time always fits a date", async () => {
  const id = fc.nat(2 ** 32 - 1);
  const check = (flags: number, size: number, seconds: bigint, mode: number, uid: number, gid: number): void => {
    const times = [0, BigInt.asUintN(64, seconds), 0, pair(0, 5_999_999)];
    const request = parse(opcodes.setattr, words(flags, 7, size, 9, ...times, pair(0, mode), pair(0, uid), gid));
    const { changes, sizeBytes, handle, owner } = request as Request<"setattr">;
    const modifiedMs = Math.max(0, Math.min(Number(seconds) * 1000 + 5, 8.64e15));
    const flagged = [
      [1, mode],
      [2, uid],
      [4, gid],
      [8, size],
      [32, modifiedMs],
      [64, 7],
      [512, 9n],
    ] as const;
    assert.deepEqual(
      [changes.mode, changes.uid, changes.gid, sizeBytes, changes.modifiedMs, handle, owner],
      flagged.map(([flag, value]) => ((flags & flag) === 0 ? undefined : value)),
    );
  };
  const seconds = fc.oneof(fc.bigInt(0n, 2n ** 32n), fc.bigInt(-(2n ** 63n), 2n ** 63n - 1n));
  await fc.assert(fc.property(fc.nat(4095), safe, seconds, fc.nat(0o7777), id, id, check), runs);
});

test("unusable requests are refused with the error that a program expects", () => {
  const cases = [
    [opcodes.lookup, Buffer.from([0xff, 0]), "ENOENT"],
    [opcodes.lookup, Buffer.from("no terminator"), "EINVAL"],
    [opcodes.read, words(1, 0), "EINVAL"],
    [opcodes.read, words(1, 0, transferBytesMax + 1), "EINVAL"],
    [opcodes.batchForget, words(2 ** 32 - 1), "EINVAL"],
    [opcodes.mkdir, Buffer.concat([words(0), Buffer.from([0xff, 0])]), "EILSEQ"],
    [opcodes.symlink, texts("no target"), "EINVAL"],
    [opcodes.link, Buffer.concat([words(2), texts("name")]), "EPERM"],
    [opcodes.write, writeBody(1, 0, Buffer.alloc(9)).subarray(0, -1), "EINVAL"],
    // RENAME_EXCHANGE, and FALLOC_FL_COLLAPSE_RANGE.
    [opcodes.rename2, Buffer.concat([words(1, 2), texts("a", "b")]), "EINVAL"],
    [opcodes.fallocate, words(1, 0, 1, 8), "EOPNOTSUPP"],
    [4096, words(), "ENOSYS"],
  ] as const;
  for (const [opcode, body, errno] of cases) assert.equal((parse(opcode, body) as Request<"refused">).errno, errno);
});

test("passthrough is agreed only if the kernel offers it and the mount wants it", () => {
  const negotiate = (fields: readonly number[], wantsPassthrough: boolean) => {
    const request = parse(opcodes.init, Buffer.from(Uint32Array.from(fields).buffer)) as Request<"init">;
    const { reply, ...agreed } = initReply(request, { wantsPassthrough, pageBytes: 4096 });
    return { ...agreed, highFlags: reply.readUInt32LE(48), stackDepth: reply.readUInt32LE(52) };
  };
  const without = { passthrough: false, highFlags: 0, stackDepth: 0 };
  // Linux 5.15 sends no second word of flags, and 6.8 one without passthrough.
  assert.deepEqual(negotiate([7, 34, 131_072, 0x3fffffff], true), { minor: 34, ...without });
  assert.deepEqual(negotiate([7, 39, 131_072, 0x7fffffff, 0x1f], true), { minor: 39, ...without });
  assert.deepEqual(negotiate([7, 45, 131_072, 0x7fffffff, 0x7fd], false), { minor: 40, ...without });
  const agreed = { minor: 40, passthrough: true, highFlags: 1 << 5, stackDepth: 1 };
  assert.deepEqual(negotiate([7, 45, 131_072, 0x7fffffff, 0x7fd], true), agreed);
});
