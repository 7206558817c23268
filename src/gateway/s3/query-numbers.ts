/** Parses numeric query parameters, with S3's errors. */

import type { HttpRequest } from "../../io/http/request.ts";
import { S3Error } from "./s3-error.ts";

export const partsMax = 10_000;
const numberMax = 2 ** 31 - 1;

/** Throws `InvalidArgument`. */
export function readPartNumber({ query }: HttpRequest): number {
  const text = query.get("partNumber") ?? "";
  const number = Number(text);
  if (/^[0-9]{1,5}$/.test(text) && number >= 1 && number <= partsMax) return number;
  throw new S3Error("InvalidArgument", `Part number must be an integer between 1 and ${partsMax}, inclusive`);
}

/** Reads a marker or page size, capped at `max`. Throws `InvalidArgument`. */
export function readCount(query: Pick<URLSearchParams, "get">, name: string, absent: number, max = numberMax): number {
  const text = query.get(name);
  if (text === null || text === "") return absent;
  if (/^[0-9]{1,10}$/.test(text) && Number(text) <= numberMax) return Math.min(Number(text), max);
  const details = { ArgumentName: name, ArgumentValue: text };
  throw new S3Error("InvalidArgument", `Argument ${name} must be an integer between 0 and ${numberMax}`, { details });
}
