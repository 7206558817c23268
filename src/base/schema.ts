/**
 * Schema builders. One schema yields the type, the validator and the OpenAPI description. Schemas are plain JSON Schema
 * with TypeBox's types, checked by its compiler (`typebox/schema`). The builders are defined here because TypeBox's own
 * would load 450 modules at every process start.
 */

import type Typebox from "typebox";
import type { Static, TOptional, TSchema } from "typebox";
import type {
  BlockIndex,
  ClusterId,
  FileVersionId,
  InodeId,
  JobId,
  MasterId,
  MountId,
  SessionId,
  WorkerId,
} from "./ids.ts";
import type { Path } from "./path.ts";
import type { Place } from "./place.ts";

type Builders = Pick<
  typeof Typebox,
  | "Array"
  | "Boolean"
  | "Integer"
  | "Literal"
  | "Null"
  | "Number"
  | "Object"
  | "Optional"
  | "Record"
  | "Refine"
  | "String"
  | "Tuple"
  | "Union"
  | "Unknown"
  | "Unsafe"
>;

type Json = Readonly<Record<string, unknown>>;

/** The subset of TypeBox's `Type` that Headpond uses. */
export const Type = {
  Array: (items: Json, options?: Json) => ({ type: "array", items, ...options }),
  Boolean: (options?: Json) => ({ type: "boolean", ...options }),
  Integer: (options?: Json) => ({ type: "integer", ...options }),
  Literal: (value: unknown, options?: Json) => ({ type: typeof value, const: value, ...options }),
  Null: (options?: Json) => ({ type: "null", ...options }),
  Number: (options?: Json) => ({ type: "number", ...options }),
  Object: (properties: Readonly<Record<string, Json>>, options?: Json) => {
    const required = Object.keys(properties).filter((name) => properties[name]?.[optionalMark] !== true);
    return { type: "object", ...(required.length === 0 ? {} : { required }), properties, ...options };
  },
  Optional: (schema: Json) => withMark(schema, optionalMark, true),
  Record: (_key: Json, value: Json, options?: Json) => ({
    type: "object",
    patternProperties: { "^[\\s\\S]*$": value },
    ...options,
  }),
  Refine: (schema: Json, check: unknown, error: unknown = () => "is not what it must be") =>
    withMark(schema, "~refine", [{ check, error }]),
  String: (options?: Json) => ({ type: "string", ...options }),
  Tuple: (items: readonly Json[], options?: Json) => ({
    type: "array",
    additionalItems: false,
    items,
    minItems: items.length,
    ...options,
  }),
  Union: (anyOf: readonly Json[], options?: Json) => ({ anyOf, ...options }),
  Unknown: (options?: Json) => ({ ...options }),
  Unsafe: (schema: Json) => schema,
} as unknown as Builders;

const optionalMark = "~optional";

/** Copies a schema and adds a non-enumerable mark, which the compiler or `Object` reads but JSON omits. */
function withMark(schema: Json, name: string, value: unknown): Json {
  const marked = Object.defineProperties({}, Object.getOwnPropertyDescriptors(schema)) as Json;
  return Object.defineProperty(marked, name, { value });
}

export const appendedMark = "~appended";

/** An optional field of a request that `oldestRelease` does not send. It goes last. */
export function Appended<T extends TSchema>(schema: T): TOptional<T> {
  return withMark(Type.Optional(schema) as unknown as Json, appendedMark, true) as unknown as TOptional<T>;
}

export const gapMark = "~gap";

/** Leaves a wire position of an object unused. Earlier fields keep their positions; later ones move by one. */
export function withGap<T extends TSchema>(schema: T, position: number): T {
  return withMark(schema as unknown as Json, gapMark, position) as unknown as T;
}

const wholeNumber = { minimum: 0, maximum: Number.MAX_SAFE_INTEGER };

/** An integer from 0 to 2^53 - 1. */
export const Count = Type.Integer(wholeNumber);
/** Milliseconds since 1970. */
export const TimeMs = Type.Integer(wholeNumber);
export const InodeIdSchema = Type.Unsafe<InodeId>(Count);
export const MountIdSchema = Type.Unsafe<MountId>(Count);
export const JobIdSchema = Type.Unsafe<JobId>(Count);
export const SessionIdSchema = Type.Unsafe<SessionId>(Count);
export const BlockIndexSchema = Type.Unsafe<BlockIndex>(Count);
export const WorkerIdSchema = Type.Unsafe<WorkerId>(Type.String({ minLength: 1, maxLength: 128 }));
export const MasterIdSchema = Type.Unsafe<MasterId>(Type.String({ minLength: 1, maxLength: 128 }));
export const ClusterIdSchema = Type.Unsafe<ClusterId>(Type.String({ minLength: 1, maxLength: 64 }));
export const FileVersionIdSchema = Type.Unsafe<FileVersionId>(Type.String({ minLength: 3, maxLength: 40 }));
export const PlaceSchema = Type.Unsafe<Place>(Type.String({ minLength: 7, maxLength: 255 }));
/** A path in a reply. Paths in requests are plain strings that the server parses. */
export const PathSchema = Type.Unsafe<Path>(Type.String({ minLength: 1, maxLength: 4096 }));
export const BytesSchema = Type.Unsafe<Uint8Array>({});

/** A closed set of strings. */
export function oneOf<const T extends readonly string[]>(...values: T): ReturnType<typeof Type.Unsafe<T[number]>> {
  return Type.Unsafe<T[number]>({ type: "string", enum: [...values] });
}

export type { Static, TSchema };
