/** Messages to and from the file reader thread, packed into few objects regardless of the number of files. */

export type ReadsRequest = { readonly paths: readonly string[]; readonly bytesMax: number };

/** `numbers` has `numbersPerFile` per file: its end offset in `bytes`, then size, mtime and inode before and after. */
export type ReadsReply = {
  readonly bytes: Uint8Array;
  readonly numbers: Float64Array;
  /** Entries whose real path differs from the requested one, or that are not regular files. */
  readonly odd: readonly {
    readonly at: number;
    readonly realPath: string;
    readonly kind: "file" | "directory" | "other";
  }[];
  readonly failed: readonly { readonly at: number; readonly message: string; readonly code: string | undefined }[];
};
export const numbersPerFile = 7;
