/** Percent-encoding of URL paths. Decoding happens once, after splitting, so that no escape can add a segment. */

import { HeadpondError } from "../base/errors.ts";
import { type Path, parsePath } from "../base/path.ts";

/** Splits and decodes a path, ignoring empty segments. Throws `invalid` on bad escapes. */
export function decodeParts(path: string): readonly string[] {
  return path
    .split("/")
    .filter((part) => part !== "")
    .map((part) => decodePart(part));
}

/** Decodes a Headpond path. Throws `invalid` for `..` in any encoding, NUL, an encoded slash or invalid UTF-8. */
export function decodePath(path: string): Path {
  const parts = decodeParts(path);
  for (const part of parts) {
    if (part.includes("/"))
      throw new HeadpondError("invalid", `${JSON.stringify(path)} has an encoded slash in a name`);
  }
  return parsePath(`/${parts.join("/")}`);
}

export function encodePath(path: string): string {
  return path.split("/").map(encodeURIComponent).join("/");
}

function decodePart(part: string): string {
  try {
    return decodeURIComponent(part);
  } catch (error) {
    throw new HeadpondError("invalid", `${JSON.stringify(part)} is not percent-encoded UTF-8`, { cause: error });
  }
}
