/** Splits a body into equal parts for multipart uploads. Memory: one part, plus those that the consumer holds. */

/** Provides the memory of parts, and copies into it. */
export type PartMemory = {
  /** A buffer of one part. Undefined: `inParts` allocates one. */
  readonly take: () => Uint8Array | undefined;
  readonly copy: (from: Uint8Array, to: Uint8Array) => Promise<void> | void;
};

/** Yields parts of exactly `partSizeBytes`; the last may be shorter. Yields nothing for an empty body. */
export async function* inParts(
  chunks: AsyncGenerator<Uint8Array>,
  partSizeBytes: number,
  memory: PartMemory,
): AsyncGenerator<Uint8Array> {
  /** Grows while the first part is filled, so that a small body needs little memory. */
  let part: Uint8Array = new Uint8Array();
  let filledBytes = 0;
  let totalBytes = 0;
  for await (const chunk of chunks) {
    totalBytes += chunk.length;
    for (let at = 0; at < chunk.length;) {
      const taken = chunk.subarray(at, at + partSizeBytes - filledBytes);
      if (filledBytes + taken.length > part.length) {
        const larger = memory.take() ?? Buffer.allocUnsafeSlow(Math.min(partSizeBytes, 2 * totalBytes));
        larger.set(part.subarray(0, filledBytes));
        part = larger;
      }
      // Copied, because the source may reuse its buffer.
      await memory.copy(taken, part.subarray(filledBytes));
      filledBytes += taken.length;
      at += taken.length;
      if (filledBytes < partSizeBytes) continue;
      yield part;
      part = new Uint8Array();
      filledBytes = 0;
    }
  }
  if (filledBytes > 0) yield part.subarray(0, filledBytes);
}

/** Returns a body of at most one part as a whole, and a longer one as parts. */
export async function smallOrParts(
  parts: AsyncGenerator<Uint8Array>,
): Promise<{ readonly whole: Uint8Array } | { readonly parts: AsyncGenerator<Uint8Array> }> {
  const first = await parts.next();
  if (first.done === true) return { whole: new Uint8Array() };
  const second = await parts.next();
  return second.done === true ? { whole: first.value } : { parts: chain([first.value, second.value], parts) };
}

/**
 * Sends pieces, numbered from 1, up to `activeMax` at a time, and returns their results in order. The first failure
 * stops it without reading the rest of the body. No send is still running when it rejects.
 */
export async function sendPieces<Piece, Sent>(
  pieces: AsyncIterable<Piece> | Iterable<Piece>,
  activeMax: () => number,
  signal: AbortSignal | undefined,
  send: (piece: Piece, number: number, pieceSignal: AbortSignal) => Promise<Sent>,
): Promise<readonly Sent[]> {
  const failed = new AbortController();
  const pieceSignal = signal === undefined ? failed.signal : AbortSignal.any([signal, failed.signal]);
  const all: Promise<Sent>[] = [];
  const active = new Set<Promise<void>>();
  let failure: { readonly error: unknown } | undefined;
  try {
    for await (const piece of pieces) {
      const sending = send(piece, all.length + 1, pieceSignal);
      all.push(sending);
      const settled: Promise<void> = sending.then(
        () => void active.delete(settled),
        (error: unknown) => {
          active.delete(settled);
          failure ??= { error };
        },
      );
      active.add(settled);
      while (failure === undefined && active.size >= activeMax()) await Promise.race(active);
      if (failure !== undefined) throw failure.error;
    }
    return await Promise.all(all);
  } catch (error) {
    failed.abort();
    await Promise.allSettled(all);
    throw error;
  }
}

async function* chain(early: readonly Uint8Array[], late: AsyncGenerator<Uint8Array>): AsyncGenerator<Uint8Array> {
  yield* early;
  yield* late;
}
