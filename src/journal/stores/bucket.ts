/**
 * A bucket as a journal's shared store: the part that `s3-bucket.ts` and `google-bucket.ts` have in common. Validates
 * names and sizes, transfers files, and verifies that the store enforces exclusive creates.
 */

import { HeadpondError } from "../../base/errors.ts";
import { MiB } from "../../base/units.ts";
import type { Disk, DiskFile } from "../../io/disk/disk.ts";
import type { HttpClientResponse } from "../../io/http/client-response.ts";
import { readRange } from "../../under-store/requests/range-reader.ts";
import type { BucketCall, BucketRequests } from "./bucket-requests.ts";
import { checkedPrefix, checkSharedName } from "./names.ts";
import { objectBytesMax, type SharedObject, type SharedStore } from "./shared-store.ts";

type Headers = Readonly<Record<string, string | undefined>>;

export type BucketContent = { readonly sizeBytes: number; readonly chunks: () => AsyncIterable<Uint8Array> };

/** One version of an object. A resumed download gets the same version or fails. */
export type BucketObject = { readonly version: string; readonly sizeBytes: number };

/** The requests of one bucket protocol. Names are validated before they get here. */
export interface BucketProtocol {
  /** The condition that makes a create exclusive, for error messages. */
  readonly condition: string;
  create(name: string, bytes: Uint8Array, call: BucketCall): Promise<"created" | "exists">;
  upload(name: string, content: BucketContent, call: BucketCall): Promise<"created" | "exists">;
  /** An object is absent only if the store itself says so, not on any 404. */
  read(name: string, call: BucketCall): Promise<Uint8Array | undefined>;
  list(directory: string, after: string, limit: number, call: BucketCall): Promise<readonly SharedObject[]>;
  remove(name: string, call: BucketCall): Promise<void>;
  find(name: string, call: BucketCall): Promise<BucketObject | undefined>;
  /** `range`: a header's value. */
  getRange(name: string, version: string, range: string, signal: AbortSignal): Promise<HttpClientResponse>;
  versionOf(headers: Headers): string | undefined;
  error(status: number, headers: Headers, body: string, name: string): HeadpondError;
  close?(): void;
}

const uploadChunkBytes = MiB;
const cleaningTimeoutMs = 3000;

export class Bucket implements SharedStore {
  readonly uri: string;
  readonly parallelCalls = 16;
  readonly #protocol: BucketProtocol;
  readonly #requests: BucketRequests;
  /** The disk with the files that `upload` reads and `download` writes. */
  readonly #disk: Disk;
  /** Whether the store refuses a second create of a name: fulfilled once it has done so. */
  #proof: Promise<void> | undefined;
  /** The running removal of the probe's object. */
  #cleaning: Promise<void> | undefined;

  constructor(options: {
    readonly protocol: BucketProtocol;
    readonly requests: BucketRequests;
    readonly disk: Disk;
  }) {
    this.#protocol = options.protocol;
    this.#requests = options.requests;
    this.#disk = options.disk;
    this.uri = options.requests.uri;
  }

  async create(name: string, bytes: Uint8Array, signal?: AbortSignal): Promise<"created" | "exists"> {
    checkSharedName(name);
    if (bytes.length > objectBytesMax) {
      throw new HeadpondError("invalid", `${name} has ${bytes.length} bytes, more than ${objectBytesMax}`);
    }
    return this.#requests.run("create", name, signal, async (call) => {
      await this.#proveExclusive();
      return this.#protocol.create(name, bytes, call);
    });
  }

  async read(name: string, signal?: AbortSignal): Promise<Uint8Array | undefined> {
    checkSharedName(name);
    return this.#requests.run("read", name, signal, (call) => this.#protocol.read(name, call));
  }

  async list(prefix: string, after: string, limit: number, signal?: AbortSignal): Promise<readonly SharedObject[]> {
    const directory = checkedPrefix(prefix);
    return this.#requests.run("list", directory, signal, (call) => this.#protocol.list(directory, after, limit, call));
  }

  async remove(name: string, signal?: AbortSignal): Promise<void> {
    checkSharedName(name);
    await this.#requests.run("remove", name, signal, (call) => this.#protocol.remove(name, call));
  }

  async upload(name: string, path: string, signal?: AbortSignal): Promise<"created" | "exists"> {
    checkSharedName(name);
    const file = await this.#disk.open(path, "read");
    try {
      const { sizeBytes } = await file.stat();
      const upload = async (call: BucketCall): Promise<"created" | "exists"> => {
        await this.#proveExclusive();
        return this.#protocol.upload(name, { sizeBytes, chunks: () => chunksOf(file) }, call);
      };
      return await this.#requests.run("upload", name, signal, upload, Number.POSITIVE_INFINITY);
    } finally {
      await file.close();
    }
  }

  async download(name: string, path: string, signal?: AbortSignal): Promise<{ readonly bytes: number } | undefined> {
    checkSharedName(name);
    const download = async (call: BucketCall): Promise<{ readonly bytes: number } | undefined> => {
      const found = await this.#protocol.find(name, call);
      if (found === undefined) return undefined;
      const target = await this.#disk.open(path, "create");
      try {
        await this.#fill(target, name, found, call.signal);
        await target.datasync();
        await target.close();
        await this.#disk.syncDirectory(path.slice(0, Math.max(1, path.lastIndexOf("/"))));
      } catch (error) {
        await target.close();
        await this.#disk.unlink(path).catch(() => {});
        throw error;
      }
      return { bytes: found.sizeBytes };
    };
    return this.#requests.run("download", name, signal, download, Number.POSITIVE_INFINITY);
  }

  async close(): Promise<void> {
    await this.#cleaning;
    const closed = this.#requests.close();
    this.#protocol.close?.();
    await closed;
  }

  async #fill(target: DiskFile, name: string, found: BucketObject, signal: AbortSignal): Promise<void> {
    const { version, sizeBytes } = found;
    if (sizeBytes === 0) return;
    let position = 0;
    const onChunk = async (chunk: Uint8Array): Promise<void> => {
      await target.write(chunk, position);
      position += chunk.length;
    };
    await readRange(
      { position: 0, length: sizeBytes, etag: version, signal, onChunk },
      {
        gate: this.#requests.gate,
        name: `${this.uri}/${name}`,
        get: (range, rangeSignal) => this.#protocol.getRange(name, version, range, rangeSignal ?? signal),
        etagOf: (headers) => this.#protocol.versionOf(headers),
        error: (status, headers, body) => this.#protocol.error(status, headers, body, name),
        hasStoredEncoding: () => true,
        count: this.#requests.countRead,
      },
    );
  }

  /** Before the first create of a process. Throws `unsupported` for a store that would lose acknowledged commands. */
  async #proveExclusive(): Promise<void> {
    this.#proof ??= this.#prove();
    try {
      await this.#proof;
    } catch (error) {
      this.#proof = undefined;
      throw error;
    }
  }

  async #prove(): Promise<void> {
    const name = `probes/${crypto.randomUUID()}`;
    const call: BucketCall = { mayHaveHappened: false, signal: this.#requests.closing };
    await this.#protocol.create(name, new TextEncoder().encode("first"), call);
    const second = await this.#protocol.create(name, new TextEncoder().encode("second"), call);
    // Google allows one change per name and second, and the first create must not wait for that.
    this.#cleaning = this.#requests
      .run("remove", name, undefined, (by) => this.#protocol.remove(name, by), cleaningTimeoutMs)
      .catch(() => {});
    if (second === "exists") return;
    throw new HeadpondError(
      "unsupported",
      `${this.uri} overwrote an existing object in spite of ${this.#protocol.condition}: it cannot keep a shared journal, which would lose commands there: use a store that honours conditional writes`,
    );
  }
}

async function* chunksOf(file: DiskFile): AsyncGenerator<Uint8Array> {
  for (let position = 0; ;) {
    const chunk = new Uint8Array(uploadChunkBytes);
    const count = await file.read(chunk, position);
    if (count === 0) return;
    yield chunk.subarray(0, count);
    position += count;
  }
}
