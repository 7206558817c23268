/**
 * Definitions of RPC methods (name, request schema, reply schema) and services. Server and client are typed from the
 * same service, so they cannot diverge. On the wire, methods are numbered by the server's hello (hello.ts), so adding
 * one does not break older callers.
 *
 * Optional fields may be appended to a message. Fields are never moved, retyped or removed (docs/formats/rpc.md).
 */

import type { Static, TSchema, TUnsafe } from "typebox";
import { assert } from "../base/assert.ts";
import { Type } from "../base/schema.ts";

/** Carries the static types of a method; never present at run time. */
declare const types: unique symbol;

/** One request, one reply. */
export type Method<Request, Reply> = {
  readonly name: string;
  readonly kind: "unary";
  readonly request: TSchema;
  readonly reply: TSchema;
  readonly [types]?: { readonly request: Request; readonly reply: Reply };
};

/** One request; the server answers with items until it ends or fails. */
export type StreamMethod<Request, Item> = {
  readonly name: string;
  readonly kind: "stream";
  readonly request: TSchema;
  readonly item: TSchema;
  readonly [types]?: { readonly request: Request; readonly item: Item };
};

export type AnyMethod = Method<unknown, unknown> | StreamMethod<unknown, unknown>;
export type Methods = Readonly<Record<string, AnyMethod>>;

/** Raise `version` for a change that breaks older callers. The hello refuses callers of another version. */
export type Service<M extends Methods = Methods> = {
  readonly name: string;
  readonly version: number;
  readonly methods: M;
};

export type RequestOf<M> =
  M extends Method<infer Request, unknown> ? Request : M extends StreamMethod<infer Request, unknown> ? Request : never;
export type ReplyOf<M> = M extends Method<unknown, infer Reply> ? Reply : never;
export type ItemOf<M> = M extends StreamMethod<unknown, infer Item> ? Item : never;

export function unary<const Request extends TSchema, const Reply extends TSchema>(
  name: string,
  request: Request,
  reply: Reply,
): Method<Static<Request>, Static<Reply>> {
  return { name, kind: "unary", request, reply };
}

export function stream<const Request extends TSchema, const Item extends TSchema>(
  name: string,
  request: Request,
  item: Item,
): StreamMethod<Static<Request>, Static<Item>> {
  return { name, kind: "stream", request, item };
}

export function service<const M extends Methods>(name: string, version: number, methods: M): Service<M> {
  const names = new Set(Object.values(methods).map((method) => method.name));
  assert(names.size === Object.keys(methods).length, `service ${name}: two methods share a name`);
  return { name, version, methods };
}

/** The schema of a binary field. It is decoded to a `Uint8Array` that owns its memory. */
export function bytes(maxBytes?: number): TUnsafe<Uint8Array> {
  return Type.Refine(
    Type.Unsafe<Uint8Array>({ binary: true }),
    (value) => value instanceof Uint8Array && (maxBytes === undefined || value.length <= maxBytes),
    () => (maxBytes === undefined ? "must be bytes" : `must be at most ${maxBytes} bytes`),
  );
}
