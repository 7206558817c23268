/** Reads the file that vLLM takes further options from. */

import { readFileSync } from "node:fs";
import { parse } from "yaml";
import { HeadpondError, messageOf } from "../../base/errors.ts";
import { enginePackageOf, optionValue } from "./engine-command.ts";

/** Empty if the command has no `--config`. Returns the error if the file cannot be read. */
export function readEngineConfig(argv: readonly string[]): object | HeadpondError {
  const path = enginePackageOf(argv) === "vllm" ? optionValue(argv, ["--config"]) : undefined;
  try {
    // As PyYAML reads it.
    return path === undefined ? {} : { ...(parse(readFileSync(path, "utf8"), { version: "1.1" }) as object) };
  } catch (error) {
    return new HeadpondError("invalid", `cannot read the engine's --config ${path}: ${messageOf(error)}`);
  }
}
