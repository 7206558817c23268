/** A body in parts of one size, for stores that take large objects piece by piece. Memory: one part, and what the reader keeps. */

/** The body in parts of exactly `partSizeBytes`, the last one shorter; nothing for an empty body. */
export async function* inParts(
  chunks: AsyncGenerator<Uint8Array>,
  partSizeBytes: number,
  count: (bytes: number) => void,
): AsyncGenerator<Uint8Array> {
  let gathered: Uint8Array[] = [];
  let gatheredBytes = 0;
  for await (const chunk of chunks) {
    count(chunk.length);
    let rest = chunk;
    while (gatheredBytes + rest.length >= partSizeBytes) {
      const head = rest.subarray(0, partSizeBytes - gatheredBytes);
      yield Buffer.concat([...gathered, head]);
      rest = rest.subarray(head.length);
      gathered = [];
      gatheredBytes = 0;
    }
    if (rest.length === 0) continue;
    // Copied: the source may use its buffer again.
    gathered.push(Uint8Array.from(rest));
    gatheredBytes += rest.length;
  }
  if (gatheredBytes > 0) yield Buffer.concat(gathered);
}

/** A small body whole, or all parts of a larger one. */
export async function smallOrParts(
  parts: AsyncGenerator<Uint8Array>,
): Promise<{ readonly whole: Uint8Array } | { readonly parts: AsyncGenerator<Uint8Array> }> {
  const first = await parts.next();
  if (first.done === true) return { whole: new Uint8Array() };
  const second = await parts.next();
  return second.done === true ? { whole: first.value } : { parts: chain([first.value, second.value], parts) };
}

/**
 * Sends pieces, numbered from 1, `activeMax` at once. Resolves with what came of them, in their order. The first that fails ends it now, not after the body; nothing is
 * under way any more then.
 */
export async function sendPieces<Piece, Sent>(
  pieces: AsyncIterable<Piece>,
  activeMax: number,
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
      if (active.size >= activeMax) await Promise.race(active);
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
