/** Options that `certs init`, `issue` and `invite` share. */

import { HeadpondError } from "../../base/errors.ts";

export const certificateDays = 365;
const daysMax = 36_500;

export function parseDays(raw: unknown): number {
  const days = Number(raw);
  if (Number.isInteger(days) && days >= 1 && days <= daysMax) return days;
  throw new HeadpondError("invalid", `--days ${String(raw)}: write a whole number from 1 to ${daysMax}`);
}

/** Undefined if the option is absent. */
export function parseRole<const Role extends string>(raw: unknown, roles: readonly Role[]): Role | undefined {
  const role = roles.find((known) => known === raw);
  if (raw === undefined || role !== undefined) return role;
  throw new HeadpondError("invalid", `--role ${String(raw)}: write one of ${roles.join(", ")}`);
}
