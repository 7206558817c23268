/** Builds objects whose optional fields are absent instead of `undefined`, for JSON, RPC and journal commands. */

type Defined<T> = { [Key in keyof T]?: Exclude<T[Key], undefined> };

/** Copies the fields that are not `undefined`, in their order. */
export function defined<T extends Record<string, unknown>>(fields: T): Defined<T> {
  const result: Record<string, unknown> = {};
  for (const name in fields) {
    const value = fields[name];
    if (value !== undefined) result[name] = value;
  }
  return result as Defined<T>;
}
