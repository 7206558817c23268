/**
 * Keeps a wrong statistic from invalidating a worker's report, which would detach the worker. Its numbers are brought
 * into range when it is sent.
 */

import type { TSchema } from "typebox";

type Schema = {
  readonly type?: string;
  readonly minimum?: number;
  readonly maximum?: number;
  readonly properties?: Readonly<Record<string, Schema>>;
  readonly patternProperties?: Readonly<Record<string, Schema>>;
  readonly items?: Schema;
};
type Repair = (value: unknown) => unknown;

/** These numbers name something, so a repaired one would be a false statement. */
const identifier = /^(?:id|sequence|blockCount|added|removed)$|(?:Id|Version)$/;
const reports = new WeakSet<TSchema>();

/** Marks the schema of a report. */
export function withStatistics<T extends TSchema>(schema: T): T {
  reports.add(schema);
  return schema;
}

/** Undefined unless the schema is marked. The repair copies what it changes. */
export function repairOf(schema: TSchema): Repair | undefined {
  return reports.has(schema) ? compile(schema as Schema) : undefined;
}

function compile(schema: Schema): Repair | undefined {
  const { type, properties = {}, patternProperties = {}, items } = schema;
  if (type === "integer" || type === "number")
    return (value) => (typeof value === "number" ? inRange(value, schema) : value);
  const element = items ?? Object.values(patternProperties)[0];
  const ofAny = element && compile(element);
  const ofField = new Map<string, Repair>();
  for (const [name, field] of Object.entries(properties)) {
    const repair = identifier.test(name) ? undefined : compile(field);
    if (repair !== undefined) ofField.set(name, repair);
  }
  if (ofAny === undefined && ofField.size === 0) return undefined;
  return (value) => {
    if (typeof value !== "object" || value === null) return value;
    if (Array.isArray(value)) return value.map((each: unknown) => ofAny?.(each) ?? each);
    let copy: object | undefined;
    for (const name of ofAny === undefined ? ofField.keys() : Object.keys(value)) {
      const before: unknown = Reflect.get(value, name);
      const after = (ofField.get(name) ?? ofAny)?.(before);
      if (after !== before) Reflect.set((copy ??= { ...value }), name, after);
    }
    return copy ?? value;
  };
}

/** A huge number counts as none: the largest valid one would overflow sums, and use up budgets. */
function inRange(value: number, { type, minimum = -Infinity, maximum = Infinity }: Schema): number {
  const usable = Math.abs(value) <= Number.MAX_SAFE_INTEGER ? value : 0;
  return Math.min(maximum, Math.max(minimum, type === "integer" ? Math.round(usable) : usable));
}
