/** Reads the product's source files for the generated reference pages. */

import { readdirSync, readFileSync } from "node:fs";
import { join } from "node:path";
import { fileURLToPath } from "node:url";
import type { SourceFile } from "../tidy.ts";

export const root = fileURLToPath(new URL("../../..", import.meta.url));

/** All files below `src/` except tests and test support, sorted by path. */
export function productSources(): SourceFile[] {
  return readdirSync(join(root, "src"), { recursive: true, encoding: "utf8" })
    .filter((path) => path.endsWith(".ts") && !/^testing\/|\.test(-support)?\.ts$/.test(path))
    .toSorted()
    .map((path) => ({ path: `src/${path}`, text: readFileSync(join(root, "src", path), "utf8") }));
}
