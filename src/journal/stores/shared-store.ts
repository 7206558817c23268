/**
 * The storage interface of the shared journal (docs/internals/shared-journal.md): immutable objects, created atomically and
 * exclusively. `shared-directory.ts` and `bucket.ts` implement it, and pass `testing/contracts/shared-store.ts`.
 *
 * The protocol relies on two guarantees: exactly one `create` of a name ever returns "created", and every later `read`
 * on any machine sees that object. It does not rely on listings.
 *
 * Names are `/`-separated parts of `[a-z0-9.-]`, at most 200 bytes.
 */

export type SharedObject = { readonly name: string; readonly sizeBytes: number };

/**
 * Every call may throw `unavailable` (retryable: no response, or an invalid one), `no-space`, `denied` or `cancelled`.
 * A failed `create` has the outcome "unknown", unless nothing can have been written ("none"); the caller finds out with
 * `read`.
 */
export interface SharedStore {
  /** Without secrets: fit for logs. */
  readonly uri: string;
  /** The concurrency at which the store performs well. */
  readonly parallelCalls: number;

  /** Durable when it resolves. "exists": something is under that name, perhaps of a lost attempt of our own. */
  create(name: string, bytes: Uint8Array, signal?: AbortSignal): Promise<"created" | "exists">;

  /** The whole object, or `undefined`. Never served from a cache that may be stale. At most `objectBytesMax`. */
  read(name: string, signal?: AbortSignal): Promise<Uint8Array | undefined>;

  /**
   * Lists the objects directly below `prefix` (a directory, with or without a trailing slash) after the name `after`,
   * sorted by name. Only a hint: it may omit existing objects and show removed ones.
   */
  list(prefix: string, after: string, limit: number, signal?: AbortSignal): Promise<readonly SharedObject[]>;

  /** Absent: no error. */
  remove(name: string, signal?: AbortSignal): Promise<void>;

  /** A large object from a local file; exclusive like `create`. */
  upload(name: string, path: string, signal?: AbortSignal): Promise<"created" | "exists">;

  /**
   * Downloads into a new local file, durable when it resolves; `undefined` if there is no such object. A failure leaves
   * nothing at `path`.
   */
  download(name: string, path: string, signal?: AbortSignal): Promise<{ readonly bytes: number } | undefined>;

  close(): Promise<void>;
}

/** Maximum size of objects that are created and read in one piece. A slot's batch is limited to it. */
export const objectBytesMax = 8 * 1024 * 1024;
