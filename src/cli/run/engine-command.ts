/** Reads from an engine's command line what `run` must prepare, and fills in the model. Pure. */

import { basename } from "node:path";
import { splitQuantization } from "../../base/models/name.ts";
import { patternOfFile } from "../../base/models/selection.ts";
import { mayBeSkipped } from "../../base/models/weight-formats.ts";

/** Stands for the model's directory in an engine's arguments. */
export const directoryPlaceholder = "{model_dir}";

type NamedModel = {
  readonly word: string;
  readonly name: string;
  readonly commit: string;
  readonly directory?: string | undefined;
  readonly isPassedByPath?: boolean;
};

const parallelOptions = [
  ["tp", ["-tp", "--tensor-parallel-size", "--tp", "--tp-size"]],
  ["pp", ["-pp", "--pipeline-parallel-size", "--pp", "--pp-size"]],
  ["dp", ["-dp", "--data-parallel-size", "--dp", "--dp-size"]],
] as const;

/** The options of llama.cpp that choose a model, by the variable that can replace each. */
const llamaOptions = {
  LLAMA_ARG_HF_REPO: ["--hf-repo", "-hf", "-hfr"],
  LLAMA_ARG_HF_FILE: ["--hf-file", "-hff"],
} as const;

/** The files that vLLM reads with these values of `--load-format`, even if there are safetensors. */
const pickleFormats = new Map([
  ["pt", "*.pt"],
  ["npcache", "*.bin"],
]);

/** Options whose repository is read only for its tokenizer or configuration. */
const tokenizerOptions = ["--tokenizer", "--tokenizer-path", "--tokenizer-name", "--hf-config-path"];
const llamaDraftOptions = ["-hfd", "-hfrd", "--hf-repo-draft"];
const adapterOptions = ["--lora-modules", "--lora-paths", "--default-mm-loras"];
/** The options of vLLM, SGLang and llama.cpp that take repositories beside the model. */
const companionOptions = [
  ...[...adapterOptions, "--speculative-draft-model-path"],
  ...["--speculative-config", "--speculative-config.model", "-sc", ...tokenizerOptions, ...llamaDraftOptions],
];
/** In JSON, as for vLLM's `--speculative-config`. A `name` is what clients request. */
const jsonString = /("(?!(?:base_model_|lora_)?name")\w+"\s*:\s*)"([^"\\]*)"/g;

/** The value of the last of these options. Like vLLM, it treats `_` and `-` in their names alike. */
export function optionValue(argv: readonly string[], names: readonly string[]): string | undefined {
  let value: string | undefined;
  for (const [i, word] of argv.entries()) {
    const [name = "", ...rest] = word.split("=");
    if (names.includes(name.replaceAll("_", "-"))) value = rest.length > 0 ? rest.join("=") : argv[i + 1];
  }
  return value;
}

/** Appends the options that the engine takes from its environment. The command line has precedence. */
export function withEnvironmentOptions(
  argv: readonly string[],
  environment: Readonly<Record<string, string | undefined>>,
): string[] {
  const options = Object.entries(llamaOptions).flatMap(([variable, names]) => {
    const value = environment[variable];
    return value && optionValue(argv, names) === undefined ? [names[0], value] : [];
  });
  return [...argv, ...options];
}

/** The files that this command reads. `name` is the model's Hub name. */
export function selectionOf(
  argv: readonly string[],
  word: string,
  name: string | undefined,
): { readonly weights: string; readonly include: string[] } {
  const model = mainGgufFile(argv);
  const files = [model ?? [], ...argv.map(ggufInModel), ...argv.map(skippableInModel)].flat();
  // An ONNX file may keep its tensors in others, such as `model.onnx_data`.
  const patterns = files.map((path) => patternOfFile(path) + (/\.onnx$/i.test(path) ? "*" : ""));
  const include = [...new Set(patterns.concat(pickleFormats.get(optionValue(argv, ["--load-format"]) ?? "") ?? []))];
  // A file's name selects it as a quantization does, unless only its folder tells them apart: `Q8_0/model.gguf`.
  const [stem, folder] = model?.slice(0, -".gguf".length).split("/").toReversed() ?? [];
  const tag = /\d/.test(stem ?? "") ? stem : (folder ?? stem);
  return { weights: weightsOf(argv, word, name, /^[\w.-]+$/.exec(tag ?? "")?.[0]), include };
}

/** The GGUF file that the command names as the model, as opposed to a projector, an adapter or a draft model. */
function mainGgufFile(argv: readonly string[]): string | undefined {
  const file = optionValue(argv, llamaOptions.LLAMA_ARG_HF_FILE);
  if (file !== undefined) return /\.gguf$/i.test(file) ? file : undefined;
  // `python -m` names a module, and `vllm serve` takes the model as an argument.
  const places = [["-m"], ["--model", "--model-path"], ["serve"]];
  return places.flatMap((names) => ggufInModel(optionValue(argv, names) ?? ""))[0];
}

/** The path in `{model_dir}/PATH.gguf`, if the argument has one. */
function ggufInModel(arg: string): string[] {
  const [, path = ""] = arg.split(`${directoryPlaceholder}/`);
  return /\.gguf$/i.test(path) ? [path] : [];
}

/** The paths after `{model_dir}/` that `auto` might leave out. The argument may be JSON, or a shell's command. */
function skippableInModel(arg: string): string[] {
  const rests = arg.split(`${directoryPlaceholder}/`).slice(1);
  return rests.map((rest) => rest.replace(/\/*(?:[\s"',;:)].*)?$/s, "")).filter(mayBeSkipped);
}

/** The weights of a model other than the main one. Of the engine's arguments, only those that name it apply. */
export function companionWeights(argv: readonly string[], word: string, name: string | undefined): string {
  const tag = quantizationOf(argv, word, name);
  if (tag !== undefined) return `gguf:${tag}`;
  const uses = valuesOf(argv).filter(({ value }) => value === word || value === name);
  if (uses.length > 0 && uses.every(({ option }) => tokenizerOptions.includes(option))) return "none";
  return uses.some(({ option }) => llamaDraftOptions.includes(option)) ? "gguf" : "auto";
}

/**
 * The repositories in the engine's options that it could not fetch by itself: those with an alias or `hf://`, and the
 * draft model of llama.cpp, which stays offline.
 */
export function impliedCompanions(argv: readonly string[]): string[] {
  const named = valuesOf(argv).filter(({ option, value }) => {
    if (!companionOptions.includes(option)) return false;
    return /^(?:hf:\/\/|\w[\w.-]*\/[\w.-]+@)/i.test(value) || llamaDraftOptions.includes(option);
  });
  return [...new Set(named.map(({ value }) => value))];
}

/**
 * The adapters in the engine's options for which it can be given a directory. SGLang serves an adapter without a name
 * under its path, and the nodes of one engine may have an adapter on different drives.
 */
export function adaptersByPath(argv: readonly string[]): string[] {
  const spansNodes =
    Number(optionValue(argv, ["--nnodes"]) ?? 1) > 1 ||
    optionValue(argv, ["--data-parallel-address", "-dpa"]) !== undefined;
  const adapters = valuesOf(argv)
    .filter(({ option, value }) => adapterOptions.includes(option) && !argv.includes(`${option}=${value}`))
    .map(({ value }) => value)
    .filter((value) => /^(?:hf:\/\/)?\w[\w.-]*\/[\w.-]+(?:@[^:]+)?$/i.test(value) && !argv.includes(value));
  return spansNodes ? [] : [...new Set(adapters)];
}

/** Whether the engine is told to load the model by one of these names, as opposed to a path. */
export function namesModel(argv: readonly string[], names: readonly (string | undefined)[]): boolean {
  const given = valuesOf(argv).filter(({ option }) => ["", "-m", "--model", "--model-path"].includes(option));
  return given.some(({ value }) => names.includes(value) || names.includes(splitQuantization(value).model));
}

/** Every value in the arguments, with the last option before it. */
function valuesOf(argv: readonly string[]): { readonly option: string; readonly value: string }[] {
  let option = "";
  return argv.slice(1).flatMap((arg) => {
    if (arg.startsWith("-")) option = (arg.split("=")[0] ?? "").replaceAll("_", "-");
    const { value } = splitAssignment(arg);
    if (value.startsWith("-")) return [];
    const values = value.startsWith("{") ? Array.from(value.matchAll(jsonString), (match) => match[2] ?? "") : [value];
    return values.map((each) => ({ option, value: each }));
  });
}

function quantizationOf(argv: readonly string[], word: string, name: string | undefined): string | undefined {
  const given = splitQuantization(word);
  const named = valuesOf(argv)
    .map(({ value }) => splitQuantization(value))
    .filter(({ model }) => model === name || model === given.model);
  return [given, ...named].find((each) => each.quantization !== undefined)?.quantization;
}

/** Splits `--model=X`, `sql=X` as for vLLM's `--lora-modules`, and `--lora-modules=sql=X`. */
function splitAssignment(arg: string): { readonly prefix: string; readonly value: string } {
  const [, prefix = "", value = ""] = /^((?:[\w./-]+=)*)(.*)$/s.exec(arg) ?? [];
  return { prefix, value };
}

function weightsOf(argv: readonly string[], word: string, name: string | undefined, fileTag?: string): string {
  const tag = quantizationOf(argv, word, name) ?? fileTag;
  if (tag !== undefined) return `gguf:${tag}`;
  const format = optionValue(argv, ["--load-format"]);
  if (format === "mistral") return "safetensors:consolidated";
  const isLlamaCpp =
    /^llama(?:-|$)/.test(basename(argv[0] ?? "")) || optionValue(argv, llamaOptions.LLAMA_ARG_HF_REPO) !== undefined;
  return isLlamaCpp || format === "gguf" ? "gguf" : "auto";
}

/** The Python package of an engine that has compile caches. */
export function enginePackageOf([program = "", ...args]: readonly string[]): "vllm" | "sglang" | undefined {
  const name = basename(program);
  const started = name.startsWith("python") ? optionValue(args, ["-m"])?.split(".")[0] : name;
  return started === "vllm" || started === "sglang" ? started : undefined;
}

/** The parallel layout, e.g. `tp4-pp2`. */
export function layoutOf(argv: readonly string[]): string {
  const parts = parallelOptions.map(([kind, names]) => `${kind}${optionValue(argv, names) ?? 1}`);
  return parts.filter((part) => part.startsWith("tp") || part.slice(2) !== "1").join("-");
}

/**
 * Replaces each model argument, such as `hf://org/name@v2`, with the name under which the engine finds that version,
 * and the placeholder with the directory of the first model. A name leads to one version, so further ones get their path.
 */
export function withModels([program = "", ...args]: readonly string[], models: readonly NamedModel[]): string[] {
  const replace = (value: string): string | undefined => {
    const { model, quantization } = splitQuantization(value);
    const found = models.find(({ word }) => splitQuantization(word).model === model);
    if (found === undefined) return undefined;
    const main = models.find(({ name, isPassedByPath }) => name === found.name && !isPassedByPath);
    const hasName = !found.isPassedByPath && main?.commit === found.commit;
    return `${hasName ? found.name : (found.directory ?? found.name)}${quantization === undefined ? "" : `:${quantization}`}`;
  };
  const fill = (arg: string): string => {
    const { prefix, value } = splitAssignment(arg);
    const inJson = (all: string, key: string, text: string): string => {
      const replaced = replace(text);
      return replaced === undefined ? all : key + JSON.stringify(replaced);
    };
    const filled = value.startsWith("{") ? value.replaceAll(jsonString, inJson) : replace(value);
    return (prefix + (filled ?? value)).split(directoryPlaceholder).join(models[0]?.directory);
  };
  return [program, ...args.map((arg, i) => (isServedName(arg, args[i - 1]) ? arg : fill(arg)))];
}

/** Gives vLLM `versioned` in place of the model's name, under which its clients still find it. `all` adds its other options. */
export function withVersionedName(argv: readonly string[], versioned: NamedModel, all = argv): readonly string[] {
  const words = withModels(argv, [versioned]);
  const written = argv.find((word, i) => word !== words[i]);
  if (written === undefined || optionValue(all, ["--served-model-name"]) !== undefined) return words;
  return [...words, "--served-model-name", splitAssignment(written).value];
}

function isServedName(arg: string, before: string | undefined): boolean {
  return /^--served[-_]model[-_]name$/.test(before ?? "") || /^--served[-_]model[-_]name=/.test(arg);
}
