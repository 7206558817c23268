/** What goes to the thread that reads files, and what comes back: few objects, however many files there are. */

export type ReadsRequest = { readonly paths: readonly string[]; readonly bytesMax: number };

/** `numbers`: for each file `numbersPerFile`: where its bytes end in `bytes`, then size, time and inode before and after. */
export type ReadsReply = {
  readonly bytes: Uint8Array;
  readonly numbers: Float64Array;
  /** Of those that are elsewhere than their path says, or are no files. */
  readonly odd: readonly {
    readonly at: number;
    readonly realPath: string;
    readonly kind: "file" | "directory" | "other";
  }[];
  readonly failed: readonly { readonly at: number; readonly message: string; readonly code: string | undefined }[];
};
export const numbersPerFile = 7;
