/** `artifacts run`: restores an engine's compile caches and execs the engine. Unlike `run`, it does not load the model. */

import type { Command } from "commander";
import { leaf } from "../core/command.ts";
import { modelHelp } from "../core/help.ts";
import { prepareCompileCaches, withCacheFlags } from "./compile-caches.ts";
import { execEngine, findProgram } from "./engine-process.ts";
import { beforeEngine, keyOfFlags, ownerOf, withKeyFlags } from "./key-flags.ts";

export function addRun(artifacts: Command, signal: AbortSignal): void {
  const run = leaf(
    artifacts,
    "run",
    "Start an engine with its compile caches restored (advanced)",
    "headpond artifacts run /models/org/name --engine vllm-0.12 --layout tp4 -- vllm serve org/name -tp 4",
    {
      details:
        "If no set exists, a background process saves one when the engine is ready. The engine starts even if the restore fails. --timeout defaults to 15s. `headpond run` also loads and leases the model.",
    },
  )
    .argument("<model>", modelHelp)
    .argument("<command...>", "The engine's command line, after --");
  withCacheFlags(withKeyFlags(beforeEngine(run))).run<[string, readonly string[]]>(
    signal,
    async (context, flags, word, argv) => {
      const [name = "", ...args] = argv;
      const program = findProgram(name);
      const caches = await prepareCompileCaches(context, flags, args, async () => ({
        key: (await keyOfFlags(flags)).key,
        owner: await ownerOf(context, word, undefined),
      }));
      return execEngine(context, program, argv, { ...caches, ...process.env });
    },
  );
}
