/**
 * Definitions of RPC methods (summary, request schema, reply schema) and services. Server and client are typed from the
 * same service, so they cannot diverge. On the wire, methods are numbered by the server's hello (hello.ts), so adding
 * one does not break older callers.
 *
 * Optional fields may be appended to a message. Fields are never moved, retyped or removed (docs/formats/rpc.md).
 */

import type { Static, TSchema, TUnsafe } from "typebox";
import { Type } from "../base/schema.ts";

/** Carries the static types of a method; never present at run time. */
declare const types: unique symbol;

/** The summary of a method that the JSON API leaves out, because only nodes call it or it carries secret keys. */
export const notOverHttp = undefined;
type Summary = string | typeof notOverHttp;

/** One request, one reply. */
export type Unary<Request, Reply> = {
  readonly summary: Summary;
  readonly kind: "unary";
  readonly request: TSchema;
  readonly reply: TSchema;
  readonly [types]?: { readonly request: Request; readonly reply: Reply };
};

/** One request; the server answers with items until it ends or fails. */
export type Streamed<Request, Item> = {
  readonly summary: Summary;
  readonly kind: "stream";
  readonly request: TSchema;
  readonly item: TSchema;
  readonly [types]?: { readonly request: Request; readonly item: Item };
};

/** A method's name is its key in its service. */
export type Named = { readonly name: string };
export type Method<Request, Reply> = Unary<Request, Reply> & Named;
export type StreamMethod<Request, Item> = Streamed<Request, Item> & Named;
export type AnyMethod = Method<unknown, unknown> | StreamMethod<unknown, unknown>;
export type Methods = Readonly<Record<string, AnyMethod>>;

/** Raise `version` for a change that breaks older callers. The hello refuses callers of another version. */
export type Service<M extends Methods = Methods> = {
  readonly name: string;
  readonly version: number;
  readonly methods: M;
};

export type RequestOf<M> =
  M extends Unary<infer Request, unknown> ? Request : M extends Streamed<infer Request, unknown> ? Request : never;
export type ReplyOf<M> = M extends Unary<unknown, infer Reply> ? Reply : never;
export type ItemOf<M> = M extends Streamed<unknown, infer Item> ? Item : never;

export function unary<const Request extends TSchema, const Reply extends TSchema>(
  summary: Summary,
  request: Request,
  reply: Reply,
): Unary<Static<Request>, Static<Reply>> {
  return { summary, kind: "unary", request, reply };
}

export function stream<const Request extends TSchema, const Item extends TSchema>(
  summary: Summary,
  request: Request,
  item: Item,
): Streamed<Static<Request>, Static<Item>> {
  return { summary, kind: "stream", request, item };
}

export function service<const M extends Record<string, Unary<unknown, unknown> | Streamed<unknown, unknown>>>(
  name: string,
  version: number,
  declared: M,
): Service<{ readonly [Name in keyof M]: Extract<M[Name] & Named, AnyMethod> }> {
  const named = Object.entries(declared).map(([key, method]) => [key, { name: key, ...method }]);
  return { name, version, methods: Object.fromEntries(named) };
}

/** The schema of a binary field. It is decoded to a `Uint8Array` that owns its memory. */
export function bytes(maxBytes?: number): TUnsafe<Uint8Array> {
  return Type.Refine(
    Type.Unsafe<Uint8Array>({ binary: true }),
    (value) => value instanceof Uint8Array && (maxBytes === undefined || value.length <= maxBytes),
    () => (maxBytes === undefined ? "must be bytes" : `must be at most ${maxBytes} bytes`),
  );
}
