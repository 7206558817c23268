/** Accessors for untrusted JSON. */

export type Fields = Readonly<Record<string, unknown>>;

/** Empty if `value` is not an object. */
export function fields(value: unknown): Fields {
  return typeof value === "object" && value !== null ? (value as Fields) : {};
}

export function text(value: unknown): string | undefined {
  return typeof value === "string" && value !== "" ? value : undefined;
}
