/** Reads from vLLM's command line how to reach it and what it serves, and refuses what `--reload` cannot control. Pure. */

import { isLoopback } from "../../../base/address.ts";
import { HeadpondError } from "../../../base/errors.ts";
import type { Environment } from "../../artifacts/engine-process.ts";
import { enginePackageOf, optionValue } from "../engine-command.ts";

export type VllmAddress = { readonly socketPath: string } | { readonly host: string; readonly port: number };
/** An entry of `--lora-modules`. */
export type LoraModule = { readonly name: string; readonly path: string; readonly is_3d_lora_weight?: boolean };

export type VllmCommand = {
  readonly address: VllmAddress;
  readonly isTls: boolean;
  /** It listens beyond loopback. */
  readonly isExposed: boolean;
  /** It has several API servers, each with a gate and caches of its own. A request reaches any one of them. */
  readonly isSplit: boolean;
  readonly apiKeys: readonly string[];
  /** The words that may name its model. */
  readonly models: readonly string[];
  readonly hasRevision: boolean;
  readonly adapters: readonly LoraModule[];
  readonly mayLoadAdapters: boolean;
  /** The model's own code may read any of its files. */
  readonly trustsCode: boolean;
  /** Why every version of the model needs a restart, and why every version of an adapter does. */
  readonly obstacle: string | undefined;
  readonly adapterObstacle: string | undefined;
};

/** With these, further ranks run in other commands or behind other ports. */
const spanningOptions = [
  ...["--headless", "--data-parallel-rank", "-dpn", "--data-parallel-start-rank", "-dpr"],
  ...["--data-parallel-hybrid-lb", "-dph", "--data-parallel-external-lb", "-dpe"],
  ...["--data-parallel-multi-port-external-lb", "-dpm"],
];
const reloadableFormats = ["auto", "hf", "safetensors", "fastsafetensors", "mistral"];
/** With these, an engine takes the weights of another process, which may have any version. */
const borrowingFormats = ["ipc_cache", "model_share", "modelexpress"];
/** A pause empties their caches. Most others ignore it, or share their entries with engines on another version. */
const privateConnectors = ["OffloadingConnector", "SimpleCPUOffloadConnector"];
const dataParallel = ["--data-parallel-size", "-dp"];

export function refusal(why: string): HeadpondError {
  return new HeadpondError("invalid", `--reload ${why}`);
}

/** `config` is the content of its `--config` file. Throws `invalid`. */
export function readVllmCommand(argv: readonly string[], config: object, environment: Environment): VllmCommand {
  const serves = argv.includes("serve") || argv.some((word) => /^vllm\..*\.api_server\b/.test(word));
  if (enginePackageOf(argv) !== "vllm" || !serves)
    throw refusal(
      `works only with \`vllm serve\`, not with ${argv[0]}: start vLLM directly after --, or drop --reload`,
    );
  const words = withConfig(argv, config);
  const value = (...names: string[]): string | undefined => optionValue(words, names);
  const spanning = spanningOption(words);
  if (spanning !== undefined)
    throw refusal(`cannot control an engine that spans nodes or commands, as with ${spanning}: drop --reload`);
  const connector = sharedConnector(words);
  if (connector !== undefined)
    throw refusal(`cannot empty the KV cache of ${connector}, so answers would mix versions: remove that connector`);
  const format = value("--load-format")?.toLowerCase() ?? "";
  if (borrowingFormats.includes(format))
    throw refusal(
      `cannot choose the version that --load-format ${format} takes from another process: remove that option`,
    );
  if (words.includes("--grpc")) throw refusal("needs vLLM's HTTP server: remove --grpc");
  if (value("--ssl-cert-reqs") === "2")
    throw refusal("has no client certificate for --ssl-cert-reqs 2: check certificates in a proxy instead");
  if (!Number(environment["VLLM_SERVER_DEV_MODE"]))
    throw refusal("needs vLLM's development mode: set VLLM_SERVER_DEV_MODE=1");
  const [socketPath, host, port] = [value("--uds"), value("--host") || "0.0.0.0", Number(value("--port") ?? 8000)];
  if (socketPath === undefined && !(Number.isInteger(port) && port > 0 && port < 65_536))
    throw refusal(`needs a fixed port, not --port ${value("--port")}`);
  const local = host === "0.0.0.0" ? "127.0.0.1" : host === "::" ? "::1" : host;
  const first = optionValue(argv, ["serve"]) ?? "-";
  const mayLoadAdapters = /^\s*(?:1|true)\s*$/i.test(environment["VLLM_ALLOW_RUNTIME_LORA_UPDATING"] ?? "");
  const keys = optionValues(words, "--api-key");
  const isSplit = Number(value("--api-server-count", "-asc") ?? value(...dataParallel)) > 1;
  const split = isSplit ? "the engine has several API servers (set --api-server-count 1)" : undefined;
  return {
    address: socketPath === undefined ? { host: local, port } : { socketPath },
    isTls: value("--ssl-certfile") !== undefined,
    isExposed: socketPath === undefined && !isLoopback({ host, port }),
    isSplit,
    apiKeys: (keys.length > 0 ? keys : [environment["VLLM_API_KEY"] ?? ""]).filter(Boolean),
    models: first.startsWith("-") ? [value("--model") ?? argv].flat() : [first],
    hasRevision: value("--revision") !== undefined,
    adapters: optionValues(argv, "--lora-modules").flatMap(loraModule),
    mayLoadAdapters,
    trustsCode: words.some((word) => nameOf(word).startsWith("--trust-rem")),
    obstacle: obstacleOf(words) ?? split,
    adapterObstacle: split ?? (mayLoadAdapters ? undefined : "VLLM_ALLOW_RUNTIME_LORA_UPDATING is not set"),
  };
}

/** Whether the engine exchanges KV blocks or weights with others, which know its model only by its name. */
export function sharesByName(argv: readonly string[], config: object): boolean {
  const words = withConfig(argv, config);
  const isSharing = sharedConnector(words) !== undefined || optionValue(words, ["--load-format"]) === "modelexpress";
  return isSharing && enginePackageOf(argv) === "vllm";
}

/** All options, for `optionValue`. The command line has precedence over the `--config` file. */
export function withConfig(argv: readonly string[], config: object): string[] {
  return [...Object.entries(config).flatMap(asOption), "--", ...argv];
}

/** Removes these entries of `--lora-modules`, and the option if none remains. Only its last use counts. */
export function withoutAdapters(argv: readonly string[], names: readonly string[]): readonly string[] {
  if (names.length === 0) return argv;
  const option = "--lora-modules";
  const kept = optionValues(argv, option).filter(
    (entry) => !loraModule(entry).some(({ name }) => names.includes(name)),
  );
  let isEntry = false;
  const others = argv.filter((word) => {
    if (!word.startsWith("-")) return !isEntry;
    isEntry = nameOf(word) === option && !word.includes("=");
    return nameOf(word) !== option;
  });
  return kept.length === 0 ? others : [...others, option, ...kept];
}

function asOption([key, value]: [string, unknown]): string[] {
  if (typeof value === "boolean" || value === null) return value === true ? [`--${key}`] : [];
  return [`--${key}`, ...[value].flat().map((each) => (typeof each === "string" ? each : JSON.stringify(each)))];
}

function nameOf(word: string): string {
  return word.replace(/[=.].*/s, "").replaceAll("_", "-");
}

function spanningOption(words: readonly string[]): string | undefined {
  const value = (...names: string[]): string | undefined => optionValue(words, names);
  if (Number(value("--nnodes", "-n")) > 1) return "--nnodes";
  if (Number(value("--data-parallel-size-local", "-dpl")) < Number(value(...dataParallel)))
    return "--data-parallel-size-local";
  const backends = [value("--distributed-executor-backend"), value("--data-parallel-backend", "-dpb")];
  const backend = backends.find((each) => each === "ray" || each === "external_launcher");
  return backend ? `the backend ${backend}` : words.map(nameOf).find((name) => spanningOptions.includes(name));
}

/** A restart would not help: such caches know a model only by its name. */
function sharedConnector(words: readonly string[]): string | undefined {
  if (optionValue(words, ["--kv-offloading-backend"]) === "lmcache") return "LMCache";
  const inJson = /"kv_connector"\s*:\s*"([^"]+)"/.exec(optionValue(words, ["--kv-transfer-config"]) ?? "")?.[1];
  const name = optionValue(words, ["--kv-transfer-config.kv-connector"]) ?? inJson;
  if (name !== undefined && !privateConnectors.includes(name)) return name;
  // Other kinds of offloading keep their files and objects through a pause.
  const spec = /\bspec[-_]name(?:"\s*:\s*"|[= ])(\w+)/.exec(words.join(" "))?.[1];
  return spec === "CPUOffloadingSpec" ? undefined : spec;
}

function obstacleOf(words: readonly string[]): string | undefined {
  const quantizes = (word: string): boolean =>
    ["--quantization", "-q", "--quantization-config"].includes(nameOf(word)) || word.includes("quantization_config");
  if (words.some(quantizes)) return "the engine quantizes the model";
  const format = optionValue(words, ["--load-format"]) ?? "auto";
  if (!reloadableFormats.includes(format)) return `vLLM cannot reload with --load-format ${format}`;
  if (words.map(nameOf).includes("--enable-eplb"))
    return "a reload would put balanced experts into their initial slots (--enable-eplb)";
  return undefined;
}

/** Of the last use of an option that takes several. */
function optionValues(words: readonly string[], name: string): string[] {
  const at = words.findLastIndex((word) => nameOf(word) === name);
  if (at < 0) return [];
  const end = words.findIndex((word, i) => i > at && word.startsWith("-"));
  const joined = /=(.*)/s.exec(words[at] ?? "")?.[1];
  return joined === undefined ? words.slice(at + 1, end < 0 ? undefined : end) : [joined];
}

function loraModule(entry: string): LoraModule[] {
  const [, name, path = ""] = /^([^{=]+)=(.*)$/s.exec(entry) ?? [];
  try {
    return [name === undefined ? { ...(JSON.parse(entry) as LoraModule) } : { name, path }];
  } catch {
    // vLLM explains what is wrong with it.
    return [];
  }
}
