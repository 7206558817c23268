/** Tar archives and container images for tests, including those that no real tool would write. */

import { gzipSync, zstdCompressSync } from "node:zlib";
import { Header, Pax } from "tar";
import type { StoredBlob } from "../../base/blobs.ts";
import { digestOf, type FakeRegistry } from "./fake-registry.ts";

/** A name that ends in a slash is a directory. `size` is only stated. */
export type TarMember =
  | Uint8Array
  | string
  | {
      readonly type: "SymbolicLink" | "Link" | "File" | "FIFO" | "SparseFile";
      readonly linkpath?: string;
      readonly size?: number;
    };
export type TarMembers = Readonly<Record<string, TarMember>>;

export function tarOf(members: TarMembers): Buffer {
  const parts = Object.entries(members).flatMap(([path, member]) => {
    const isContent = typeof member === "string" || member instanceof Uint8Array;
    const content = Buffer.from(isContent ? member : "");
    const fields = {
      path,
      size: content.length,
      type: path.endsWith("/") ? "Directory" : "File",
      ...(!isContent && member),
    } as const;
    const block = Buffer.alloc(512);
    const needsPax = new Header({ ...fields, mode: 0o644, mtime: new Date(0) }).encode(block);
    return [...(needsPax ? [new Pax(fields).encode()] : []), block, content, Buffer.alloc(-content.length & 511)];
  });
  return Buffer.concat([...parts, Buffer.alloc(1024)]);
}

/** Stores a layer in the repository of `REPOSITORY:TAG`, and returns its descriptor. */
export function pushLayer(registry: FakeRegistry, name: string, type: string, unpacked: Uint8Array) {
  const bytes = type.endsWith("gzip")
    ? gzipSync(unpacked, { level: 0 })
    : type.endsWith("zstd")
      ? zstdCompressSync(unpacked)
      : unpacked;
  const digest = digestOf(bytes);
  registry.contents.set(`${name.split(":")[0]}/blobs/${digest}`, bytes);
  return { mediaType: `application/vnd.${type}`, digest, size: bytes.length };
}

/** Returns the stored size of its layers. */
export function pushImage(
  registry: FakeRegistry,
  name: string,
  members: readonly TarMembers[],
  compression: StoredBlob["compression"] = "gzip",
): number {
  const type = `oci.image.layer.v1.tar${compression === "none" ? "" : `+${compression}`}`;
  const layers = members.map((each) => pushLayer(registry, name, type, tarOf(each)));
  registry.pushManifest(name, { config: { mediaType: "application/vnd.oci.image.config.v1+json", size: 500 }, layers });
  return layers.reduce((sum, { size }) => sum + size, 0);
}
