/** The parts of an engine's command line and environment that decide what it compiles. Pure. */

import { basename } from "node:path";
import { compareText } from "../../base/compare.ts";
import type { Environment } from "../artifacts/engine-process.ts";
import { directoryPlaceholder, withModels } from "./engine-command.ts";
import { hubModeOf } from "./engine-environment.ts";

/** These differ between replicas or versions of one service. Each takes a value. */
const replicaOptions = [
  ...["--host", "--port", "--uds", "--api-key", "--revision", "--master-addr", "--master-port"],
  ...["--data-parallel-address", "--data-parallel-rpc-port", "--dist-init-addr"],
];
const engineVariable = /^(VLLM|SGLANG|TORCHINDUCTOR|TRITON|FLASHINFER)_/;
/** Also those that Kubernetes sets for a Service with the engine's name. */
const replicaVariable = /_(HOST|IP|PORT|API_KEY)(_|$)/;

/** Equal for all versions of the models. `word` is how the user wrote one. */
export function inputsOf(
  argv: readonly string[],
  environment: Environment,
  models: readonly { readonly word: string; readonly name: string; readonly isPassedByPath?: boolean }[],
): unknown {
  const named = models.map((model) => ({ ...model, commit: "", directory: directoryPlaceholder }));
  const [program = "", ...args] = withModels(argv, named);
  const isReplicaOption = (word = ""): boolean => replicaOptions.includes(word.replaceAll("_", "-"));
  const variables = Object.entries(environment).filter(
    ([name]) => engineVariable.test(name) && !replicaVariable.test(name),
  );
  return [
    basename(program),
    args.filter((word, i) => !isReplicaOption(word.split("=")[0]) && !isReplicaOption(args[i - 1])),
    variables.sort(([a], [b]) => compareText(a, b)),
  ];
}

/** Whether the engine's own keys differ by version. An offline vLLM replaces the model's name with its snapshot's path. */
export function seesCommit(argv: readonly string[], environment: Environment): boolean {
  const namesVersion = (word: string): boolean =>
    word.includes(directoryPlaceholder) || /^--revision(=|$)|HEADPOND_MODEL_DIR/.test(word);
  return hubModeOf(environment) === "offline" || argv.some(namesVersion);
}
