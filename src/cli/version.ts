/** `version`: prints the versions of Headpond and Node.js. */

import { readFileSync } from "node:fs";
import { type Commands, leaf } from "./core/command.ts";

/** From package.json, which lies two folders up from both src/cli and dist/cli. */
export const version: string = (
  JSON.parse(readFileSync(new URL("../../package.json", import.meta.url), "utf8")) as { version: string }
).version;

export function addVersion({ program, signal }: Commands): void {
  leaf(program, "version", "Print the Headpond and Node.js versions", "headpond version --json").run(
    signal,
    async (context) => {
      const document = { version, node: process.version, platform: `${process.platform}-${process.arch}` };
      context.output.message(document, `headpond ${version} (node ${process.version}, ${document.platform})`);
    },
  );
}
