/** Decides from names and sizes what `publish` skips, which files identify a version, and whether it was given the wrong directory. Pure. */

import { MiB } from "../units.ts";
import { snapshotsOfCache } from "./hub-layout.ts";
import { isConfiguration, isModelWeights, isWeightsName } from "./model-files.ts";
import { essentialAmong } from "./uploads.ts";
import { compareVersionNames, isStrayName, isTemporaryName, isVersionName } from "./version-names.ts";

const credentialFolder =
  /(?:^|\/)\.(?:ssh|aws|azure|gnupg|kube|docker|kaggle|config\/(?:gcloud|gh|rclone|headpond))(?:\/|$)/;
const credentialNames = [
  /^(?:.*\.env|\.envrc|\.env\.(?!(?:example|sample|template)$).*)$/,
  /^(?:[._]netrc|\.git-credentials|\.npmrc|\.pypirc|\.pgpass|\.s3cfg|\.boto|\.vault-token|rclone\.conf|kubeconfig)$/,
  /^(?:id_(?:rsa|dsa|ecdsa|ed25519)(?:_sk)?|.*\.(?:pem|key|p12|pfx))$/,
  /^(?:\.?token|stored_tokens|\.?hf[-_]token(?:\.txt)?)$/,
  /^(?:(?:.*[-_])?credentials(?:\.json)?|(?:service[-_]?account|client_secret).*\.json|kaggle\.json|secrets\.(?:json|toml|ya?ml))$/,
];
const logFolder = /(?:^|\/)(?:runs|logs?|wandb|tensorboard|mlruns|lightning_logs)\//;
const logName =
  /\.(?:log|wandb)$|\.tfevents\.|(?:^|\/)(?:(?:nohup|slurm-[^/]*)\.(?:out|err)|(?:[^/]*[-_])?log(?:s|ging)?\.(?:txt|jsonl))$/;

/** Further files that engines load: indexes, code, templates, and weights beside a graph or in rarer formats. */
const loadedName =
  /\.(?:index\.json|py|so|jinja|ya?ml|onnx[._]data|distcp|ckpt|nemo|plan|pb|npy|model)$|(?:^|\/)config_[^/]*\.json$/;
/** Tables and text, which a run may fill to any size. */
const recordsName = /\.(?:csv|tsv|jsonl?|txt|out|err|db|sqlite3?)$/;
/** Documents, plots, tables and results, which describe a model or its run. */
const reportName =
  /\.(?:md|rst|pdf|html|png|jpe?g|svg|csv|tsv|jsonl|out|err|db|sqlite3?)$|(?:^|[-_/])(?:results?|metrics|state|progress|history|loss(?:es)?|logs?|stdout|stderr)(?:[-_.][^/]*)?$/i;
/** Texts for people, markers for tools, and the copies that editors leave. */
const noticeName =
  /(?:^|\/)(?:readme|licen[cs]e|notice|copying|changelog|citation|notes?|use_policy|_success|sha\d+sums)(?:[-_.][^/]*)?$|(?:\.(?:bak|orig|md5|sha256|sig|gif|mp4|ipynb)|~)$/i;
/** Beside a model: the sharded state of FSDP and DeepSpeed, and the weights that it was converted from. */
const leftoverName =
  /(?:^|\/)(?:optim(?:izer)?|pytorch_model_fsdp)(?:_\d+)?\/|^(?:original\/|zero_to_fp32\.py$|latest$)/;
const runRecordName =
  /(?:^|\/)(?:eval(?:s|uations?)?|results?|reports?|scores?|benchmarks?|docs?|plots?|figures?|hparams)(?:[-_./]|$)|\.(?:sh|sbatch|slurm)$/i;
const otherWeightsBytesMin = 64 * MiB;

/** Whether well-known tools keep secrets in a file of this name. */
export function isCredentialFile(path: string): boolean {
  const name = path.slice(path.lastIndexOf("/") + 1).toLowerCase();
  return credentialFolder.test(path) || credentialNames.some((pattern) => pattern.test(name));
}

/** Whether the path is in a folder of an experiment tracker. These often have links to files of another machine. */
export function isInLogFolder(path: string): boolean {
  return logFolder.test(path);
}

/** Whether programs append to a file of this name, also after the model is saved. */
export function isLogFile(path: string): boolean {
  return logName.test(path);
}

/**
 * The files that decide whether two directories are the same version: weights and configuration, including shard indexes
 * and the model's code. Without weights in a known format, every file but a log decides.
 */
export function decisiveAmong(sizes: ReadonlyMap<string, number>): Set<string> {
  const names = [...sizes.keys()];
  const essential = essentialAmong(names).filter((name) => !isInLogFolder(name) && !isLogFile(name));
  if (!essential.some(isModelWeights)) {
    return new Set(names.filter((name) => !isLogFile(name) && !(isInLogFolder(name) && recordsName.test(name))));
  }
  const isOtherWeights = (name: string): boolean =>
    !isWeightsName(name) && !recordsName.test(name) && (sizes.get(name) ?? 0) >= otherWeightsBytesMin;
  return new Set(
    essential.filter(
      (name) => isModelWeights(name) || isConfiguration(name) || loadedName.test(name) || isOtherWeights(name),
    ),
  );
}

/** The files that an engine may read: all but known logs, reports, training state and earlier checkpoints. */
export function loadableAmong(names: readonly string[]): Set<string> {
  const isByProduct = (name: string): boolean =>
    isInLogFolder(name) || isLogFile(name) || reportName.test(name) || (isWeightsName(name) && !isModelWeights(name));
  return new Set(essentialAmong(names).filter((name) => !isByProduct(name)));
}

/** The files whose change makes another version. All others are housekeeping: no engine needs them. */
export function neededAmong(sizes: ReadonlyMap<string, number>): Set<string> {
  const loadable = [...loadableAmong([...sizes.keys()])].filter((name) => !noticeName.test(name));
  const all = [...decisiveAmong(sizes), ...loadable];
  const own = all.filter(
    (name) => !leftoverName.test(name) && (isModelWeights(name) || name.endsWith(".py") || !runRecordName.test(name)),
  );
  return new Set(own.some(isModelWeights) ? own : all);
}

export type WrongDirectory = {
  /** What the directory is instead of a model. */
  readonly what: string;
  /** The folder that was probably meant. */
  readonly folder: string;
};

/** `mainCommit` is the content of `refs/main`, if there is such a file. */
export function wrongDirectory(paths: readonly string[], mainCommit?: string): WrongDirectory | undefined {
  const snapshots = snapshotsOfCache(paths);
  const snapshot = snapshots.find((folder) => folder === `snapshots/${mainCommit}`) ?? snapshots[0];
  if (snapshot !== undefined) return { what: "is a repository in the cache of a Hub client", folder: snapshot };
  // A model repository of Triton has its weights in numbered folders.
  if (paths.some((path) => path.endsWith("config.pbtxt"))) return undefined;
  const folders = paths.filter((path) => isModelWeights(path) || path.endsWith(".distcp")).map(checkpointOf);
  if (folders.includes(undefined)) return undefined;
  const checkpoints = [...new Set(folders)].filter((folder) => folder !== undefined);
  const folder = checkpoints
    .sort((a, b) => preference(a) - preference(b) || compareVersionNames(nameOf(a), nameOf(b)))
    .at(-1);
  return folder === undefined ? undefined : { what: "has only checkpoints, and no weights of its own", folder };
}

/** The outermost folder above the file that is named like a checkpoint. A bare number may be a component of a model. */
function checkpointOf(path: string): string | undefined {
  const folders = path.split("/").slice(0, -1);
  const at = folders.findIndex(
    (name) => !/^\d\d?$/.test(name) && !logFolder.test(`${name}/`) && (isVersionName(name) || isStrayName(name)),
  );
  return at < 0 ? undefined : folders.slice(0, at + 1).join("/");
}

/** `final` or `best` is likelier to be meant than a numbered checkpoint, and that than an unfinished one. */
function preference(folder: string): number {
  if (isTemporaryName(nameOf(folder))) return 0;
  return isVersionName(nameOf(folder)) ? 1 : 2;
}

function nameOf(folder: string): string {
  return folder.slice(folder.lastIndexOf("/") + 1);
}
