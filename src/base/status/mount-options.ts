/** Mount options as text for tables. */

/** `name=value`. A certificate would take many lines. */
export function describeOption([name, value]: readonly [string, string]): string {
  return `${name}=${value.startsWith("-----BEGIN ") ? "(PEM)" : value}`;
}
