/** The release of this program. */

import { readFileSync } from "node:fs";

/** From package.json, which lies two folders up from both src/server and dist/cli. */
export const version: string = (
  JSON.parse(readFileSync(new URL("../../package.json", import.meta.url), "utf8")) as { version: string }
).version;
