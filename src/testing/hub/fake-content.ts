/**
 * File contents of the fake Hub: small files in Git, and large ones in LFS, identified by SHA-256 with a pointer in
 * Git. Files of any size can be generated without holding them in memory.
 */

import { createHash } from "node:crypto";

/** `lfs`: how it is kept, whatever its name and size say. */
export type FakeFile = string | Uint8Array | { readonly bytes: string | Uint8Array; readonly lfs: boolean } | HugeFile;

/** Zeros, never held in memory. Its SHA-256 is made up. */
export type HugeFile = { readonly hugeBytes: number };

export type FakeContent = {
  readonly sizeBytes: number;
  readonly slice: (start: number, end: number) => Uint8Array;
  /** The Git id of the file, or of its pointer. */
  readonly gitId: string;
  /** Only for files in LFS. */
  readonly lfs?: { readonly sha256: string; readonly pointerSize: number; readonly xetHash: string };
};

const lfsSuffixes = /\.(safetensors|bin|gguf|onnx|pt|pth|h5|msgpack|parquet|ckpt|model|zip|tar|gz)$/i;
/** The Hub refuses larger files that are not in LFS. */
const gitBytesMax = 10 * 1024 * 1024;

export function fakeContent(name: string, file: FakeFile): FakeContent {
  if (typeof file === "object" && "hugeBytes" in file) {
    const made = hex("sha256", `${name} of ${file.hugeBytes} zeros`);
    return inLfs(file.hugeBytes, (start, end) => new Uint8Array(end - start), made);
  }
  const isPlain = typeof file === "string" || file instanceof Uint8Array;
  const bytes = Buffer.from(isPlain ? file : file.bytes);
  const slice = (start: number, end: number): Uint8Array => bytes.subarray(start, end);
  const isLarge = isPlain ? lfsSuffixes.test(name) || bytes.length > gitBytesMax : file.lfs;
  if (isLarge) return inLfs(bytes.length, slice, hex("sha256", bytes));
  return { sizeBytes: bytes.length, slice, gitId: gitId(bytes) };
}

function inLfs(sizeBytes: number, slice: FakeContent["slice"], sha256: string): FakeContent {
  const pointer = `version https://git-lfs.github.com/spec/v1\noid sha256:${sha256}\nsize ${sizeBytes}\n`;
  const xetHash = hex("sha256", `xet ${sha256}`);
  return { sizeBytes, slice, gitId: gitId(pointer), lfs: { sha256, pointerSize: pointer.length, xetHash } };
}

/** The name that Git gives a content. */
export function gitId(bytes: string | Uint8Array): string {
  const buffer = Buffer.from(bytes);
  return hex("sha1", Buffer.concat([Buffer.from(`blob ${buffer.length}\0`), buffer]));
}

export function hex(algorithm: "sha1" | "sha256", bytes: string | Uint8Array): string {
  return createHash(algorithm).update(bytes).digest("hex");
}
