/**
 * Chooses one copy of a model's weights among the formats in its repository, from file names alone. The rules follow
 * what the loaders of transformers, diffusers, vLLM and llama.cpp open. `auto` drops a file only if a loader takes a kept
 * one in its place: whatever a program could ask for by name stays. An explicit format keeps exactly one copy. Pure.
 */

import { HeadpondError } from "../errors.ts";
import { folderOf } from "../path.ts";
import { isModelWeights, isWeightsName } from "./model-files.ts";

export type WeightsChoice = {
  readonly format: "all" | "auto" | "safetensors" | "gguf" | "onnx";
  /** For GGUF a quantization in upper case, for safetensors one of `variants`. */
  readonly variant?: string;
};

/** Alternatives to the plain files, most preferred first. Mistral's `consolidated` files count as one. */
const variants = ["fp16", "bf16", "fp32", "fp8", "ema", "non_ema", "consolidated"];
const variantPattern = /\.(fp16|bf16|fp32|fp8|ema|non_ema)(?=[.-]|$)/;
const shardPattern = /[-_.]?\d{1,6}-of-\d{1,6}/;

/** Folders with conversions for other runtimes, or with a trainer's output. */
const sideFolder =
  /(?:^|\/)(?:original|metal|onnx|openvino|coreml|tflite|gguf|mlx|runs|checkpoint-\d+|global_step\d+|[^/]*\.ml(?:package|modelc))\//i;
/** Weights that PyTorch engines do not read. */
const foreignWeights =
  /\.(?:gguf|ggml|llamafile|onnx|onnx[._]data(?:_\d+)?|ort|h5|keras|msgpack|ot|tflite|mlmodel|engine|nemo|pdparams)$|(?:^|\/)(?:openvino_[^/]*\.(?:bin|xml)|ggml-[^/]*\.bin|(?:tf_model\.h5|flax_model\.msgpack)\.index\.json)$/i;
/** Names that ONNX exporters give a whole model, as opposed to a component such as `speech_tokenizer.onnx`. */
const onnxModelName = /^(?:(?:en|de)coder(?:_with_past)?_)?model(?:[-_.]|$)/i;
/** Training logs and quantization statistics. */
const neverRead = /\.imatrix$|\.tfevents\.|(?:^|\/)imatrix[^/]*$/i;
/** Mostly illustrations, but custom code may read one as a default input. */
const media = /\.(?:png|jpe?g|gif|webp|mp4|mov|webm|pdf|ipynb)$/i;
/** The quantizations that `llama-server -hf` tries when none is named. */
const defaultQuantizations = ["Q4_K_M", "Q4_K", "Q8_0"];
/** What llama.cpp looks for in the names of the files that go with a model: its projector, and each kind of draft. */
const companionKeywords = ["mmproj", "mtp-", "dflash-", "eagle3-", "dspark-"];
const quantizationPattern = /(?:^|[-._/])((?:[IT]?Q\d|B?F(?:16|32)|(?:MX|NV)FP\d)[A-Z0-9_]*)(?=[-./])/gi;

/** A PyTorch weights file or its shard index. */
type TorchFile = {
  readonly path: string;
  readonly folder: string;
  /** Equal for all formats, variants and shards of the same weights. */
  readonly stem: string;
  readonly variant: string | undefined;
  readonly isSafetensors: boolean;
  readonly isIndex: boolean;
};

/** Throws `invalid`. */
export function parseWeights(text: string): WeightsChoice {
  const [, name = "", given] = /^\s*([a-z]+)\s*(?::\s*([\w.-]+)\s*)?$/i.exec(text) ?? [];
  const format = name.toLowerCase();
  if (given === undefined) {
    const known = (["all", "auto", "safetensors", "gguf", "onnx"] as const).find((each) => each === format);
    if (known !== undefined) return { format: known };
  } else if (format === "gguf") return { format, variant: given.toUpperCase() };
  else if (format === "safetensors" && variants.includes(given.toLowerCase())) {
    return { format, variant: given.toLowerCase() };
  }
  throw new HeadpondError(
    "invalid",
    `--weights ${JSON.stringify(text.slice(0, 64))}: write auto, all, safetensors, onnx, gguf, gguf:QUANT (e.g. gguf:Q4_K_M) or safetensors:VARIANT (${variants.join(", ")})`,
  );
}

/** The chosen weights with their configuration, tokenizer and code. Throws `not-found` if the model has no such weights. */
export function chooseWeights(paths: readonly string[], { format, variant }: WeightsChoice): readonly string[] {
  if (format === "all") return paths;
  const useful = paths.filter((path) => !neverRead.test(path) && (isModelWeights(path) || !isWeightsName(path)));
  const lean = useful.filter((path) => !media.test(path));
  if (format === "gguf") return chooseGguf(lean, variant);
  if (format === "safetensors") return chooseSafetensors(lean, variant);
  const main = useful.filter((path) => !sideFolder.test(path));
  if (hasTorchModel(main)) {
    const chosen = new Set([...chooseTorch(main, undefined), ...withoutSubstitute(useful)]);
    return useful.filter((path) => chosen.has(path));
  }
  if (useful.some(isGgufModel)) return chooseGguf(lean, undefined);
  return useful.some(isModelWeights) ? useful : paths;
}

/** Whether `auto` may skip this file or folder, or files in it, in some model. */
export function mayBeSkipped(path: string): boolean {
  return isWeightsName(path) || foreignWeights.test(path) || sideFolder.test(`${path}/`);
}

/** The files beside one copy of the PyTorch weights that a program may name, and for which no loader takes another. */
function withoutSubstitute(paths: readonly string[]): string[] {
  const files = torchFiles(paths.filter((path) => !sideFolder.test(path)));
  const setOf = ({ folder, stem, variant }: TorchFile): string => `${folder}${stem} ${variant}`;
  const safe = new Set(files.filter(({ isSafetensors, isIndex }) => isSafetensors && !isIndex).map(setOf));
  const named = files.filter((file) => {
    // These are alternatives among which loaders choose by themselves.
    const isMain = file.folder === "" && file.stem === "model" && file.variant === undefined;
    if (isMain || file.variant === "fp32" || file.variant === "consolidated") return false;
    if (file.isIndex) return file.variant !== undefined && file.isSafetensors === safe.has(setOf(file));
    // Loaders look for a safetensors twin only of their standard names, such as `pytorch_model.bin`.
    return file.isSafetensors || !file.stem.endsWith("model") || !safe.has(setOf(file));
  });
  const onnx = paths.filter((path) => /(?:^|\/)onnx\//i.test(path));
  const isExport = onnx.some((path) => onnxModelName.test(path.slice(folderOf(path).length)));
  const tokenizers = paths.filter((path) => /^original\/tokenizer[^/]*$/.test(path));
  return [...named.map(({ path }) => path), ...(isExport ? [] : onnx), ...tokenizers];
}

function hasTorchModel(paths: readonly string[]): boolean {
  return torchFiles(paths).some(
    ({ path, stem, isSafetensors }) => isModelWeights(path) && (isSafetensors || stem.endsWith("model")),
  );
}

function chooseSafetensors(paths: readonly string[], variant: string | undefined): readonly string[] {
  const pickled = new Set(torchFiles(paths).flatMap(({ path, isSafetensors }) => (isSafetensors ? [] : path)));
  const safe = paths.filter((path) => !pickled.has(path));
  const main = safe.filter((path) => !sideFolder.test(path));
  const chosen = chooseTorch(hasTorchModel(main) ? main : safe, variant);
  if (torchFiles(chosen).some((file) => !file.isIndex && (variant ?? file.variant) === file.variant)) return chosen;
  const what = variant === undefined ? "safetensors weights" : `${variant} variant in safetensors`;
  throw new HeadpondError("not-found", `it has no ${what}: use --weights auto`);
}

/** Per set of weights: the wanted variant or else the plain one, and safetensors before pickles. */
function chooseTorch(paths: readonly string[], wanted: string | undefined): readonly string[] {
  const names = new Set(paths);
  // Without a transformers configuration and tokenizer, vLLM can load only Mistral's own format.
  const isTransformers =
    names.has("config.json") && (names.has("tokenizer.json") || names.has("tokenizer_config.json"));
  const preferred = wanted ?? (names.has("params.json") && !isTransformers ? "consolidated" : undefined);
  const rank = ({ variant, isSafetensors }: TorchFile): number =>
    2 * [preferred, undefined, ...variants].indexOf(variant) + (isSafetensors ? 0 : 1);
  const files = torchFiles(paths);
  // A diffusers pipeline loads its component folders. Weights beside them are single-file copies for other tools.
  const isPipeline =
    names.has("model_index.json") && files.some(({ path, folder }) => folder !== "" && isModelWeights(path));
  const hasSafetensors = files.some(({ isSafetensors, isIndex }) => isSafetensors && !isIndex);
  const dropped = new Set<string>();
  for (const group of Map.groupBy(files, ({ folder, stem }) => folder + stem).values()) {
    // The shards of an index may have other names, or be in a folder. Then it stands for them.
    const hasOtherShards = ({ variant, isSafetensors }: TorchFile): boolean =>
      variant === undefined &&
      isSafetensors === hasSafetensors &&
      !group.some((file) => !file.isIndex && file.isSafetensors === isSafetensors);
    const candidates = group.filter((file) => !file.isIndex || hasOtherShards(file));
    const best = candidates.reduce((least, file) => Math.min(least, rank(file)), Infinity);
    for (const file of group) {
      const isSingleFile = isPipeline && file.folder === "" && !/lora/i.test(file.stem);
      if (rank(file) !== best || isSingleFile) dropped.add(file.path);
    }
  }
  const byFolder = Map.groupBy(files, ({ folder }) => folder);
  return paths.filter((path) => !dropped.has(path) && !isConversion(path, byFolder.get(folderOf(path)) ?? []));
}

/** Whether a file has the same weights as the PyTorch files `beside` it, for another runtime. */
function isConversion(path: string, beside: readonly TorchFile[]): boolean {
  if (!foreignWeights.test(path)) return false;
  // Quantizations often have folders of their own.
  if (/\.(?:gguf|ggml|llamafile)$|(?:^|\/)ggml-[^/]*$/i.test(path)) return true;
  const name = /^(.*)\.(?:onnx(?:[._]data(?:_\d+)?)?|ort)$/i.exec(path.slice(folderOf(path).length))?.[1];
  if (name === undefined) return beside.length > 0;
  // PyTorch programs often run some components with ONNX Runtime.
  return beside.some(({ stem }) => stem === name || (stem.endsWith("model") && onnxModelName.test(name)));
}

function torchFiles(paths: readonly string[]): TorchFile[] {
  return paths.flatMap((path) => {
    const folder = folderOf(path);
    const name = path.slice(folder.length);
    const plain = name.replace(variantPattern, "").replace(shardPattern, "");
    const [, base, ending, index] =
      /^(.+?)(?:\.safetensors)?\.(safetensors|bin|pt|pth|ckpt)(\.index\.json)?$/.exec(plain) ?? [];
    if (base === undefined || foreignWeights.test(path)) return [];
    const isConsolidated = /^consolidated(?:\.\d+)?$/.test(base);
    return {
      path,
      folder,
      stem: isConsolidated ? "model" : base.replace("pytorch_model", "model"),
      variant: isConsolidated ? "consolidated" : variantPattern.exec(name)?.[1],
      isSafetensors: ending === "safetensors",
      isIndex: index !== undefined,
    };
  });
}

/** All parts of one quantization, and the projector and drafts that llama.cpp would load with it. */
function chooseGguf(paths: readonly string[], quantization: string | undefined): readonly string[] {
  // llama.cpp takes the first match in the Hub's listing, which is sorted.
  const ggufs = paths.filter((path) => isGgufWith(path, "") && !isGgufWith(path, "mmproj")).sort();
  // A repository may have nothing but a draft.
  const models = ggufs.some(isGgufModel) ? ggufs.filter(isGgufModel) : ggufs;
  const byDefault = (tag: string) => models.find((path) => new RegExp(`(?:^|[-./])${tag}[-.]`, "i").test(path));
  const model =
    quantization === undefined
      ? (defaultQuantizations.map(byDefault).find(Boolean) ?? models[0])
      : (models.find((path) => hasTag(path, quantization)) ??
        ggufs.find((path) => wholeName(path).slice(folderOf(path).length).toUpperCase() === `${quantization}.GGUF`));
  if (model === undefined) {
    const others = [...new Set(models.flatMap((path) => quantizationOf(path) ?? []))].sort().join(", ");
    const why = models.length === 0 ? "it has no GGUF files" : `it has no GGUF quantization ${quantization}`;
    throw new HeadpondError("not-found", others === "" ? `${why}: use --weights auto` : `${why}, only ${others}`);
  }
  const companions = companionKeywords.flatMap((keyword) => companionOf(model, keyword, paths) ?? []);
  const chosen = new Set([model, ...companions].map(wholeName));
  const torch = new Set(torchFiles(paths).map(({ path }) => path));
  return paths.filter(
    (path) => chosen.has(wholeName(path)) || !(torch.has(path) || foreignWeights.test(path) || sideFolder.test(path)),
  );
}

/** The one in the nearest folder at or above the model whose precision is closest to the model's. */
function companionOf(model: string, keyword: string, paths: readonly string[]): string | undefined {
  const bitsOf = (path: string): number => Number(/\d+/.exec(quantizationOf(path) ?? "")?.[0] ?? 0);
  const distance = (path: string): number => Math.abs(bitsOf(path) - bitsOf(model));
  return paths
    .filter((path) => isGgufWith(path, keyword) && model.startsWith(folderOf(path)))
    .sort((a, b) => folderOf(b).length - folderOf(a).length || distance(a) - distance(b) || (a < b ? -1 : 1))[0];
}

function isGgufModel(path: string): boolean {
  return isGgufWith(path, "") && !["imatrix", ...companionKeywords].some((keyword) => isGgufWith(path, keyword));
}

/** Letter case matters: `Model-MTP-Q4_K_M.gguf` is a model with its draft built in. */
function isGgufWith(path: string, keyword: string): boolean {
  return /\.gguf$/i.test(path) && path.includes(keyword, folderOf(path).length);
}

/** `Q4_K` does not match `Q4_K_M`, and `F16` does not match `BF16`. */
function hasTag(path: string, tag: string): boolean {
  return new RegExp(`(?:^|[-._/])${tag.replaceAll(".", "\\.")}[-./]`, "i").test(path);
}

function quantizationOf(path: string): string | undefined {
  return [...path.matchAll(quantizationPattern)].at(-1)?.[1]?.toUpperCase();
}

/** Equal for all parts of a split file. */
function wholeName(path: string): string {
  return path.replace(shardPattern, "");
}

/** The entries of a parsed index such as `model.safetensors.index.json`; none if it is malformed. */
export function indexEntries(index: unknown): [tensor: string, file: string][] {
  const map = (index as { readonly weight_map?: unknown } | null | undefined)?.weight_map;
  if (typeof map !== "object" || map === null) return [];
  return Object.entries(map).filter(([, file]) => typeof file === "string");
}
