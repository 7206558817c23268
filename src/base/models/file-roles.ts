/** Gives each file of a version its role, from names and sizes. `publish`, the masters and `--reload` have no other rule. Pure. */

import { folderOf } from "../path.ts";
import { MiB } from "../units.ts";
import { isConfiguration, isModelWeights, isWeightsName } from "./model-files.ts";
import { trainingStateAmong } from "./training-state.ts";
import { essentialAmong } from "./uploads.ts";

/**
 * Engines need the first four, although a version may lose a `script` and gain an `unknown` file. A `note` is only guessed to be unneeded: it may be
 * edited within a version, but tells two directories apart. A `by-product` is training state or a log, and never counts.
 */
export type FileRole = "weights" | "configuration" | "script" | "unknown" | "note" | "by-product";

const logFolder = /(?:^|\/)(?:runs|logs?|wandb|tensorboard|mlruns|lightning_logs)\//;
const logName =
  /\.(?:log|wandb)$|\.tfevents\.|(?:^|\/)(?:(?:nohup|slurm-[^/]*)\.(?:out|err)|(?:[^/]*[-_])?log(?:s|ging)?\.(?:txt|jsonl))$/;
/** Indexes, code, templates, and weights beside a graph or in rarer formats. */
const loadedName =
  /\.(?:index\.json|py|so|jinja|ya?ml|onnx[._]data|distcp|ckpt|nemo|plan|pb|npy|model)$|(?:^|\/)config_[^/]*\.json$/;
/** Recipes and tools, as opposed to the code that transformers imports with a model. */
const scriptName = /(?:^|\/)(?!model|config|tokeniz|\w*process)[^/]*\.(?:py|ya?ml)$/;
/** Tables and text, which may have any size without being weights. */
export const textName = /\.(?:csv|tsv|jsonl?|txt|out|err|db|sqlite3?)$/;
const reportName =
  /\.(?:md|rst|pdf|html|png|jpe?g|svg|out|err)$|(?:^|[-_/])(?:results?|metrics|state|progress|history|loss(?:es)?|logs?|stdout|stderr)(?:[-_.][^/]*)?$/i;
const noticeName =
  /(?:^|\/)(?:readme|licen[cs]e|notice|copying|changelog|citation|notes?|use_policy|_success|sha\d+sums)(?:[-_.][^/]*)?$|(?:\.(?:bak|orig|md5|sha256|sig|gif|mp4|ipynb)|~)$/i;
const tableName = /\.(?:[ct]sv|jsonl|db|sqlite3?)$/i;
/** Beside a model: the sharded state of FSDP and DeepSpeed, and the weights that it was converted from. */
const leftoverName =
  /(?:^|\/)(?:optim(?:izer)?|pytorch_model_fsdp)(?:_\d+)?\/|^(?:original\/|zero_to_fp32\.py$|latest$)/;
const runRecordName =
  /(?:^|\/)(?:eval(?:s|uations?)?|results?|reports?|scores?|benchmarks?|docs?|plots?|figures?)(?:[-_./]|$)|\.(?:sh|sbatch|slurm)$/i;
/** Named like training state, but perhaps a part of the model. */
const ambiguousName = /^original\/|^(?:scaler|sampler)/;
const otherWeightsBytesMin = 64 * MiB;

/**
 * Without weights in a known format, every file but a log is needed. An `upload` would omit a file that is wrongly
 * excused, so it excuses only what a trainer keeps writing. Its decisive files are a stored format: the fingerprint.
 */
export function rolesOf(
  sizes: ReadonlyMap<string, number>,
  of: "version" | "upload" = "version",
): Map<string, FileRole> {
  const names = [...sizes.keys()];
  const own = new Set(essentialAmong(names).filter((name) => !isInLogFolder(name) && !isLogFile(name)));
  const weights = [...own].filter(isModelWeights);
  const components = new Set(weights.filter((name) => !leftoverName.test(name)).map(folderOf));
  const state = new Set([...trainingStateAmong(names), "trainer_state.json", "training_args.bin"]);
  const roleOf = (name: string, sizeBytes: number): FileRole => {
    if (isLogFile(name) || (isInLogFolder(name) && (weights.length > 0 || textName.test(name)))) return "by-product";
    if (weights.length === 0) return scriptName.test(name) ? "script" : "configuration";
    const mayGuess = of === "version" || tableName.test(name);
    const isLeftover = mayGuess && components.size > 0 && leftoverName.test(name);
    const spare = (isLeftover || state.has(name)) && !ambiguousName.test(name) ? "by-product" : "note";
    if (!own.has(name) || isLeftover) return spare;
    if (isWeightsName(name)) return isModelWeights(name) ? "weights" : spare;
    // The name of a folder with weights says nothing about its files.
    const component = components.has(folderOf(name)) ? folderOf(name) : undefined;
    if (component !== undefined && isConfiguration(name)) return "configuration";
    const isRecord = runRecordName.test(name.slice(component?.length)) && !name.endsWith(".py");
    if (mayGuess && components.size > 0 && isRecord) return spare;
    if (isConfiguration(name) || loadedName.test(name)) return scriptName.test(name) ? "script" : "configuration";
    if (sizeBytes >= otherWeightsBytesMin && !textName.test(name)) return "weights";
    return reportName.test(name) || (mayGuess && noticeName.test(name)) ? spare : "unknown";
  };
  return new Map(Array.from(sizes, ([name, sizeBytes]) => [name, roleOf(name, sizeBytes)]));
}

/** Whether a change to such a file makes another version. */
export function isNeeded(role: FileRole | undefined): boolean {
  return role !== "note" && role !== "by-product";
}

/** Whether the file must hold still during `publish`. One of an unknown kind may be a trainer's log. */
export function isDecisiveRole(role: FileRole | undefined): boolean {
  return isNeeded(role) && role !== "unknown";
}

/** The files that 0.11.0 took for needed. Its `contents` are a digest of them, so the result is a stored format. */
export function formerlyNeeded(roles: ReadonlyMap<string, FileRole>): Set<string> {
  const isTable = (name: string) => roles.get(name) === "unknown" && tableName.test(name);
  const isRecord = (name: string) => runRecordName.test(name) || /(?:^|\/)hparams(?:[-_./]|$)/i.test(name);
  const all = [...roles.keys()].filter((name) => isNeeded(roles.get(name)) && !isTable(name));
  const own = all.filter(
    (name) => !leftoverName.test(name) && (isModelWeights(name) || name.endsWith(".py") || !isRecord(name)),
  );
  return new Set(own.some(isModelWeights) ? own : all);
}

/** Whether the path is in a folder of an experiment tracker. These often have links to files of another machine. */
export function isInLogFolder(path: string): boolean {
  return logFolder.test(path);
}

/** Whether programs append to a file of this name, also after the model is saved. */
export function isLogFile(path: string): boolean {
  return logName.test(path);
}
