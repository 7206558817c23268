/** Builds the body of a single-request upload ("Multipart upload" in the Cloud Storage JSON API documentation). */

/** Combines the JSON metadata `about` and the object's bytes. */
export function multipart(
  about: string,
  { sizeBytes, chunks }: { readonly sizeBytes: number; readonly chunks: () => AsyncIterable<Uint8Array> },
): { readonly headers: Readonly<Record<string, string>>; readonly body: AsyncIterable<Uint8Array> } {
  const boundary = crypto.randomUUID();
  const before = Buffer.from(
    `--${boundary}\r\nContent-Type: application/json; charset=UTF-8\r\n\r\n${about}\r\n` +
      `--${boundary}\r\nContent-Type: application/octet-stream\r\n\r\n`,
  );
  const after = Buffer.from(`\r\n--${boundary}--`);
  async function* body(): AsyncGenerator<Uint8Array> {
    yield before;
    yield* chunks();
    yield after;
  }
  const headers = {
    "content-type": `multipart/related; boundary=${boundary}`,
    "content-length": String(before.length + sizeBytes + after.length),
  };
  return { headers, body: body() };
}
