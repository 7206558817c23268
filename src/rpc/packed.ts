/** Nested messages, encoded once and sent to many peers as bytes. They follow the rules of codec.ts. */

import type { Static, TSchema } from "typebox";
import { codecOf } from "./codec.ts";
import { Reader } from "./message-reader.ts";
import { Writer } from "./message-writer.ts";

const firstBytes = 1024;

export function pack<const Schema extends TSchema>(schema: Schema, message: Static<Schema>): Uint8Array {
  const writer = new Writer(firstBytes);
  codecOf(schema).encode(writer, message);
  return writer.buffer.subarray(0, writer.position);
}

/** Throws `invalid`, naming `what`, if the bytes do not match the schema. */
export function unpack<const Schema extends TSchema>(schema: Schema, bytes: Uint8Array, what: string): Static<Schema> {
  const codec = codecOf(schema);
  const buffer = Buffer.from(bytes.buffer, bytes.byteOffset, bytes.length);
  const reader = new Reader().reset(buffer, 0, buffer.length);
  const message = codec.decode(reader);
  reader.finish();
  codec.check(message, what);
  return message as Static<Schema>;
}
