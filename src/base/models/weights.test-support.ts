/** Builds small valid weight files for tests. */

export function u32(value: number): Buffer {
  const bytes = Buffer.alloc(4);
  bytes.writeUInt32LE(value);
  return bytes;
}

export function u64(value: number): Buffer {
  const bytes = Buffer.alloc(8);
  bytes.writeBigUInt64LE(BigInt(value));
  return bytes;
}

/** One tensor of bytes per size. */
export function safetensors(sizes: readonly number[], fill = 1): Buffer {
  const header: Record<string, unknown> = { __metadata__: { format: "pt" } };
  let end = 0;
  for (const [i, size] of sizes.entries()) {
    header[`layers.${i}.weight`] = { dtype: "U8", shape: [size], data_offsets: [end, end + size] };
    end += size;
  }
  const json = Buffer.from(JSON.stringify(header));
  return Buffer.concat([u64(json.length), json, Buffer.alloc(end, fill)]);
}

/** One Q8_0 tensor per block count, after a vocabulary of `tokens` strings. */
export function gguf(blocks: readonly number[], { tokens = 3, alignment = 32 } = {}): Buffer {
  const text = (value: string): Buffer => Buffer.concat([u64(value.length), Buffer.from(value)]);
  const aligned = (offset: number): number => Math.ceil(offset / alignment) * alignment;
  const parts = [Buffer.from("GGUF"), u32(3), u64(blocks.length), u64(3)];
  parts.push(text("general.alignment"), u32(4), u32(alignment));
  parts.push(text("tokenizer.ggml.scores"), u32(9), u32(6), u64(tokens), Buffer.alloc(4 * tokens));
  parts.push(text("tokenizer.ggml.tokens"), u32(9), u32(8), u64(tokens));
  for (let i = 0; i < tokens; i++) parts.push(text(`token${i}`));
  let end = 0;
  for (const [i, count] of blocks.entries()) {
    parts.push(text(`blk.${i}.weight`), u32(2), u64(32), u64(count), u32(8), u64(aligned(end)));
    end = aligned(end) + 34 * count;
  }
  const header = Buffer.concat(parts);
  return Buffer.concat([header, Buffer.alloc(aligned(header.length) - header.length), Buffer.alloc(end, 1)]);
}
