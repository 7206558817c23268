/** The README's commands that the engine tests run as they are printed. */

import { readFileSync } from "node:fs";

export const enginePatterns = {
  llamaCpp: /llama-server/,
  transformers: /transformers serve/,
  vllm: /run .*32B -- vllm serve .*--enable-lora/,
  mirror: /HF_ENDPOINT=.* vllm serve/,
} as const;

/** The one line of the README's shell blocks that runs the engine, without its comment. */
export function readmeCommand(engine: keyof typeof enginePatterns): string {
  const readme = readFileSync(new URL("../../../README.md", import.meta.url), "utf8");
  const lines = [...readme.matchAll(/```sh\n([^`]*)```/g)].flatMap(([, block = ""]) => block.split("\n"));
  const [line, ...others] = lines.filter((each) => enginePatterns[engine].test(each));
  if (line === undefined || others.length > 0)
    throw new Error(`the README must have exactly one command that matches ${enginePatterns[engine]}`);
  return line.replace(/\s+#.*/, "");
}
