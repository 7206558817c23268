/**
 * A local file from which the body of a write is read. A worker in the same process caches it by a hard link, so the
 * bytes are written to its disk only once. Other workers get only the body.
 */

/** A file of unknown size may still be growing, so its methods can be called only after the body has ended. */
export type BodyFile = {
  /** Reads the whole file. A piece is valid until the next one is requested. */
  pieces(): AsyncIterable<Uint8Array>;
  /** Gives the file a second name. Its owner never changes it afterwards. Rejects with the disk's error, such as `EXDEV`. */
  link(path: string): Promise<void>;
};
