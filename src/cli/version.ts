/** `version`: prints the versions of Headpond and Node.js. */

import { version } from "../server/version.ts";
import { type Commands, leaf } from "./core/command.ts";

export function addVersion({ program, signal }: Commands): void {
  leaf(program, "version", "Print the Headpond and Node.js versions", "headpond version --json").run(
    signal,
    async (context) => {
      const document = { version, node: process.version, platform: `${process.platform}-${process.arch}` };
      context.output.message(document, `headpond ${version} (node ${process.version}, ${document.platform})`);
    },
  );
}
