/**
 * Separates a model's files from leftovers of tools. A clone has `.git`, with a second copy of the weights and possibly
 * a token; `hf download` leaves metadata and partial files. Loads, revisions, READY, the Hub mirror and eviction all
 * use this rule. An excluded path is still served when a client requests it explicitly.
 */

import { lastName } from "../path.ts";

const weightsName = /\.(safetensors|gguf|ggml|bin|pt|pth|onnx|h5|msgpack|npz|tflite|ot|mlmodel|engine)$/i;

/** Excluded at any depth, as directories or files. */
const toolNames: ReadonlySet<string> = new Set([
  // Version control. A worktree and a submodule have a file of that name.
  ".git",
  ".hg",
  ".svn",
  ".jj",
  // Locks and metadata of Hub clients, hfd and ModelScope.
  ".locks",
  ".no_exist",
  ".huggingface",
  ".hfd",
  ".msc",
  ".mdl",
  ".mv",
  "._____temp",
]);
/** Tool data whose parent directory may also contain model files. */
const toolPaths = /(?:^|\/)(?:\.cache\/huggingface|\.dvc\/(?:cache|tmp)|blobs\/[0-9a-f]{40}(?:[0-9a-f]{24})?)(?:\/|$)/;
const unfinishedEndings: ReadonlySet<string> = new Set([
  "incomplete",
  "downloadInProgress",
  "aria2",
  "partial",
  "crdownload",
]);
/** Excluded only as a suffix of a weights or JSON file name, so `poetry.lock` stays. */
const endingsBesideFiles: ReadonlySet<string> = new Set(["lock", "part", "tmp", "temp", "download"]);
/** Temporary files of rsync: `.model.safetensors.Xy12Zz`. */
const rsyncName = /^\.(.+)\.[A-Za-z0-9]{6}$/;

/** Written after the shards, it says that those which were not replaced are meant to stay. */
export const frozenMarker = "_SUCCESS.frozen";

/** The file that `headpond publish` keeps in a version's directory until the upload is complete. */
export const uploadMarker = "publish.incomplete";

/** The last file that `publish` writes (docs/formats/manifest.md). Its ending keeps it out of the model in every release. */
export const manifestName = ".headpond-manifest.json.lock";

/** Whether the name is that of a weights file, which makes its directory a model. */
export function isWeightsName(name: string): boolean {
  return weightsName.test(name);
}

/** `path` is absolute, or relative to the requested directory. */
export function belongsToModel(path: string): boolean {
  // Fast path for large trees: most paths contain none of these.
  if (path.startsWith(".") || path.includes("/.") || path.includes("blobs/")) {
    if (toolPaths.test(path) || path.split("/").some((name) => toolNames.has(name))) return false;
  }
  const name = lastName(path);
  const dot = name.lastIndexOf(".");
  const ending = name.slice(dot + 1);
  if (unfinishedEndings.has(ending)) return false;
  const whole = endingsBesideFiles.has(ending) ? name.slice(0, dot) : rsyncName.exec(name)?.[1];
  return whole === undefined || !(isWeightsName(whole) || whole.endsWith(".json"));
}

/** The file that a download or copy tool is still writing under this temporary name, if any. */
export function unfinishedFile(path: string): string | undefined {
  const name = lastName(path);
  const dot = name.lastIndexOf(".");
  const ending = name.slice(dot + 1);
  const isSuffixed = unfinishedEndings.has(ending) || (endingsBesideFiles.has(ending) && ending !== "lock");
  const whole = isSuffixed ? name.slice(0, dot) : rsyncName.exec(name)?.[1];
  if (whole === undefined || !(isModelWeights(whole) || isConfiguration(whole))) return undefined;
  const target = path.slice(0, -name.length) + whole;
  return belongsToModel(target) ? target : undefined;
}

/** Saved by trainers in the formats of weights, but not needed for inference. */
const trainingState =
  /^(?:optimizer|scheduler|scaler|sampler|rng_state|random_states|training_args|trainer_state)(?:[-_.]|$)|optim_states\./i;
const configuration =
  /^(?:(?:.*_)?config\.json|model_index\.json|modules\.json|params\.json|config\.pbtxt|tokenizer\.(?:json|model(?:\.v\d+)?)|tekken\.json|vocab\.(?:json|txt)|merges\.txt|special_tokens_map\.json|added_tokens\.json|chat_template\.(?:json|jinja)|(?:spiece|spm|sentencepiece.*)\.model|.*\.(?:tiktoken|spm))$/;

/** Whether the file holds weights that an engine loads, as opposed to the state of a trainer. */
export function isModelWeights(path: string): boolean {
  return isWeightsName(path) && !trainingState.test(lastName(path));
}

/** Whether the file is a configuration or tokenizer file that engines load with the weights. */
export function isConfiguration(path: string): boolean {
  return configuration.test(lastName(path));
}
