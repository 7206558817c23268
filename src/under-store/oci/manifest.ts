/**
 * Turns a manifest into the layers of a model: single files and tar archives. One unusable layer refuses the manifest:
 * a model that silently lacks a file would fail later, in the engine. Does no I/O.
 */

import { archiveLimits, type StoredBlob } from "../../base/blobs.ts";
import { defined } from "../../base/defined.ts";
import { HeadpondError } from "../../base/errors.ts";
import { quote } from "../../base/quote.ts";
import { isValidName } from "../under-store.ts";
import { type Fields, fieldsOf, parseFields, textOf } from "./json.ts";
import { type Kitfile, kitfileOf } from "./kitfile.ts";
import { isDigest } from "./reference.ts";

type LayerFile = { readonly path: string; readonly blob: StoredBlob };

export type ModelLayers = {
  readonly files: readonly LayerFile[];
  /** Lowest first. `isExtra`: the packaging says that it has code, data sets or documents. */
  readonly archives: readonly { readonly blob: StoredBlob; readonly isExtra: boolean }[];
  /** Its archives are changes to a root file system. */
  readonly isImage: boolean;
  readonly createdMs: number;
};

type Manifest =
  | ({ readonly kind: "files"; readonly kitfile?: Kitfile } & ModelLayers)
  /** An index, with the manifest that was chosen from it. */
  | { readonly kind: "index"; readonly digest: string };

type Layer = {
  readonly mediaType: string;
  readonly digest: string;
  readonly sizeBytes: number;
  readonly annotations: Fields;
  readonly name: string | undefined;
};

const titleAnnotation = "org.opencontainers.image.title";
const nameAnnotations = ["org.cncf.model.filepath", "org.cnai.model.filepath", titleAnnotation];
/** `oras push` gives this type to plain files. In a container image it is a real archive. */
const orasFileType = "application/vnd.oci.image.layer.v1.tar";
const imageConfigTypes: readonly unknown[] = [
  "application/vnd.oci.image.config.v1+json",
  "application/vnd.docker.container.image.v1+json",
];
/** An image's configuration lists the digests of its layers, so it is longer than one digest. */
const imageConfigBytesMin = 64;
const ollamaTensorType = "application/vnd.ollama.image.tensor";
const emptyFileDigest = "sha256:e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855";
/** The placeholder in an artifact that has no layers. */
const emptyType = "application/vnd.oci.empty.v1+json";
const { pathBytesMax: layerPathBytesMax, pathDepthMax: layerPathDepthMax } = archiveLimits;
/** Not the platform of the master, because a model must have the same files under every leader. */
const platformDefault = "linux/amd64";
const digestsNamedMax = 5;

/** For layers without a name. Without a quantization in the names, the shortest GGUF name is taken for the model. */
const namesByType: ReadonlyMap<string, string> = new Map([
  ["application/vnd.ollama.image.model", "model.gguf"],
  ["application/vnd.ollama.image.projector", "mmproj.gguf"],
  ["application/vnd.ollama.image.adapter", "model_lora.gguf"],
  ["application/vnd.ollama.image.draft", "model_draft.gguf"],
  ["application/vnd.ollama.image.template", "template"],
  ["application/vnd.ollama.image.prompt", "template"],
  ["application/vnd.ollama.image.system", "system"],
  ["application/vnd.ollama.image.params", "params"],
  ["application/vnd.ollama.image.messages", "messages"],
  ["application/vnd.ollama.image.license", "LICENSE"],
  ["application/vnd.docker.ai.gguf.v3", "model.gguf"],
  ["application/vnd.docker.ai.gguf.v3.lora", "model_lora.gguf"],
  ["application/vnd.docker.ai.gguf.v3.mmproj", "mmproj.gguf"],
  ["application/vnd.docker.ai.mmproj", "mmproj.gguf"],
  ["application/vnd.docker.ai.safetensors", "model.safetensors"],
  ["application/vnd.docker.ai.dduf", "model.dduf"],
  ["application/vnd.docker.ai.chat.template.jinja", "chat_template.jinja"],
  ["application/vnd.docker.ai.license", "LICENSE"],
]);

const orasRemedy = "run `oras push REFERENCE FILE...` in the model's directory";

/** Throws `unsupported`. The content decides what the document is, because some registries send `text/plain`. */
export function parseManifest(text: string, platform?: string): Manifest {
  const { schemaVersion, layers, manifests, config, annotations } = fieldsOf(parseFields(text));
  if (schemaVersion === 2 && Array.isArray(manifests) && layers === undefined)
    return { kind: "index", digest: chooseManifest(manifests, platform) };
  if (schemaVersion !== 2 || !Array.isArray(layers) || manifests !== undefined)
    throw unsupported("the registry's response is not an OCI or Docker manifest of schema version 2");
  const used = layers.map(parseLayer).filter(({ mediaType, name }) => mediaType !== emptyType || name !== undefined);
  const isImage = isImageConfig(fieldsOf(config));
  for (const layer of used) requireReadable(layer);
  const files = distinctFiles(namedFiles(used.filter((layer) => !isArchive(layer, isImage))));
  const archives = used
    .filter((layer) => isArchive(layer, isImage) && layer.sizeBytes > 0)
    .map((layer) => ({ blob: storedBlob(layer), isExtra: /\.(?:code|dataset|docs?)\.v1\./.test(layer.mediaType) }));
  const createdMs = Date.parse(textOf(fieldsOf(annotations)["org.opencontainers.image.created"]) ?? "");
  return {
    kind: "files",
    files,
    archives,
    isImage: isImage && archives.length > 0,
    createdMs: createdMs > 0 ? createdMs : 0,
    ...defined({ kitfile: kitfileOf(fieldsOf(config), fieldsOf(annotations), used) }),
  };
}

/** For registries that accept only images, `oras push --config` gives an empty configuration an image's type. */
function isImageConfig({ mediaType, size }: Fields): boolean {
  return imageConfigTypes.includes(mediaType) && !(typeof size === "number" && size < imageConfigBytesMin);
}

/** The first entry that matches, as the image specification says. An only entry needs no match unless `wanted` is given. */
function chooseManifest(entries: readonly unknown[], wanted: string | undefined): string {
  const variants = entries
    .map(fieldsOf)
    .filter(({ annotations }) => fieldsOf(annotations)["vnd.docker.reference.type"] !== "attestation-manifest")
    .map(({ digest, platform }) => ({ digest: textOf(digest) ?? "", platform: platformOf(fieldsOf(platform)) }));
  const digests = [...new Set(variants.map(({ digest }) => digest))];
  const [first] = digests;
  if (first === undefined || !digests.every(isDigest))
    throw unsupported("the index is empty, or has an entry without a SHA-256 digest");
  const platforms = variants.flatMap(({ platform }) => platform ?? []);
  if (digests.length === 1 && (wanted === undefined || platforms.length === 0)) return first;
  const chosen = variants.find(({ platform }) => `${platform}/`.startsWith(`${wanted ?? platformDefault}/`));
  if (chosen !== undefined) return chosen.digest;
  if (platforms.length > 0) {
    const offered = platforms.slice(0, digestsNamedMax).map((each) => quote(each));
    throw unsupported(
      `the index has no image for ${wanted ?? platformDefault}: set option platform to ${offered.join(" or ")}`,
    );
  }
  const named = digests.slice(0, digestsNamedMax).join(", @");
  throw unsupported(`the index has ${digests.length} manifests: mount one by its digest, such as @${named}`);
}

function platformOf({ os, architecture, variant }: Fields): string | undefined {
  const implied = architecture === "arm64" ? "v8" : architecture === "amd64" ? "v1" : undefined;
  return textOf(os) && [os, architecture, variant ?? implied].flatMap((each) => textOf(each) ?? []).join("/");
}

function parseLayer(value: unknown, index: number): Layer {
  const fields = fieldsOf(value);
  const { mediaType, digest, size } = fields;
  if (typeof mediaType !== "string" || typeof size !== "number" || !Number.isSafeInteger(size) || size < 0)
    throw unsupported(`layer ${index + 1} of the manifest has no valid media type and size`);
  if (typeof digest !== "string" || !isDigest(digest))
    throw unsupported(`layer ${index + 1} of the manifest has no SHA-256 digest`);
  // Reading an empty file makes no request that could reveal the wrong size.
  if (size === 0 && digest !== emptyFileDigest)
    throw unsupported(`layer ${index + 1} of the manifest has size 0, but not an empty file's digest: push it again`);
  const annotations = fieldsOf(fields["annotations"]);
  const name = nameAnnotations.map((key) => textOf(annotations[key])).find((each) => each !== undefined);
  return { mediaType, digest, sizeBytes: size, annotations, name };
}

function requireReadable(layer: Layer): void {
  const { mediaType } = layer;
  if (mediaType === ollamaTensorType)
    throw unsupported(`${describe(layer)} is a single tensor: mount a tag in GGUF format, or ${orasRemedy}`);
  if (mediaType.endsWith("+encrypted"))
    throw unsupported(`${describe(layer)} is encrypted: push it without encryption`);
  if (/[.+](?:bzip2|xz|lz4)$/.test(mediaType))
    throw unsupported(
      `${describe(layer)} is compressed with neither gzip nor zstd: pack it with one of those, or ${orasRemedy}`,
    );
}

function isOrasDirectory({ annotations }: Layer): boolean {
  return annotations["io.deis.oras.content.unpack"] === "true";
}

function isArchive(layer: Layer, isImage: boolean): boolean {
  const { mediaType, annotations } = layer;
  const isOrasFile = mediaType === orasFileType && !isImage && annotations[titleAnnotation] !== undefined;
  return isOrasDirectory(layer) || (/[.+]tar(?:\+|\.gzip$|\.zstd$|$)/.test(mediaType) && !isOrasFile);
}

function storedBlob(layer: Layer): StoredBlob {
  const { mediaType, digest, sizeBytes } = layer;
  // `oras` compresses a directory, whatever type it is told to give it.
  const isGzip = /[.+]gzip$/.test(mediaType) || isOrasDirectory(layer);
  const compression = /[.+]zstd$/.test(mediaType) ? "zstd" : isGzip ? "gzip" : "none";
  return { sha256: digest.slice("sha256:".length), sizeBytes, compression };
}

function namedFiles(layers: readonly Layer[]): LayerFile[] {
  const groups = Map.groupBy(layers, ({ name, mediaType }) =>
    name === undefined ? namesByType.get(mediaType) : undefined,
  );
  return [...groups].flatMap(([byType, group]) =>
    group.map((layer, index) => ({
      path: byType === undefined ? annotatedPath(layer) : numbered(byType, index + 1, group.length),
      blob: storedBlob(layer),
    })),
  );
}

/** Several weight layers of one type are shards, in the manifest's order. */
function numbered(name: string, number: number, count: number): string {
  if (count === 1) return name;
  const padded = (value: number): string => String(value).padStart(5, "0");
  const suffix = name.startsWith("model.") ? `${padded(number)}-of-${padded(count)}` : number;
  return name.replace(/^[^.]+/, (stem) => `${stem}-${suffix}`);
}

function annotatedPath(layer: Layer): string {
  if (layer.name === undefined)
    throw unsupported(`${describe(layer)} has no file name: give it the annotation ${titleAnnotation}`);
  const unpacked = storedBlob(layer).compression === "none" ? layer.name : layer.name.replace(/\.(?:gz|zstd?)$/, "");
  const path = unpacked.replace(/^\.\//, "");
  const names = path.split("/");
  if (Buffer.byteLength(path) > layerPathBytesMax || names.length > layerPathDepthMax) {
    const limit = `${layerPathBytesMax} bytes or ${layerPathDepthMax} levels`;
    throw unsupported(`${describe(layer)} has a path of more than ${limit}: shorten it`);
  }
  if (names.every(isValidName)) return path;
  throw unsupported(`${describe(layer)} has no valid path inside the model's directory: ${orasRemedy}`);
}

/** A layer may be repeated, but a path must have one meaning. */
function distinctFiles(files: readonly LayerFile[]): LayerFile[] {
  const byPath = new Map(files.map((file) => [file.path, file]));
  for (const { path, blob } of files) {
    if (byPath.get(path)?.blob.sha256 !== blob.sha256)
      throw unsupported(`two different layers are named ${quote(path)}: rename one of them`);
    for (let slash = path.indexOf("/"); slash !== -1; slash = path.indexOf("/", slash + 1)) {
      const parent = path.slice(0, slash);
      if (byPath.has(parent)) throw unsupported(`${quote(parent)} is both a file and a directory: rename one of them`);
    }
  }
  return [...byPath.values()];
}

function describe({ name, digest, mediaType }: Layer): string {
  return `layer ${name === undefined ? digest : quote(name)} of type ${quote(mediaType)}`;
}

function unsupported(message: string): HeadpondError {
  return new HeadpondError("unsupported", message);
}
