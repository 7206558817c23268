/** Recognizes a KitOps ModelKit whose model is another ModelKit. Its layers then have only what it adds. */

import { HeadpondError, ignoring } from "../../base/errors.ts";
import { quote } from "../../base/quote.ts";
import { MiB } from "../../base/units.ts";
import { digestHex } from "../../io/hash/hash.ts";
import type { RegistryClient } from "./client.ts";
import { type Fields, fieldsOf, parseFields, textOf } from "./json.ts";
import { isDigest } from "./reference.ts";

/** Its JSON text, or the blob that has it. */
export type Kitfile = string | { readonly sha256: string; readonly sizeBytes: number };

const typePrefix = "application/vnd.kitops.modelkit";
const kitfileBytesMax = 4 * MiB;

/** Undefined unless the manifest is that of a ModelKit which may have a parent. */
export function kitfileOf(
  config: Fields,
  annotations: Fields,
  layers: readonly { readonly mediaType: string }[],
): Kitfile | undefined {
  if (layers.some(({ mediaType }) => mediaType.startsWith(`${typePrefix}.model.v1.`))) return undefined;
  const { mediaType, digest, size } = config;
  const isReadable =
    typeof digest === "string" && isDigest(digest) && typeof size === "number" && size <= kitfileBytesMax;
  if (mediaType === `${typePrefix}.config.v1+json` && isReadable)
    return { sha256: digest.slice("sha256:".length), sizeBytes: size };
  // In the ModelPack format, the configuration is not the Kitfile.
  return textOf(annotations["ml.kitops.modelkit.kitfile"]);
}

/** Throws `unsupported` if the ModelKit has a parent. */
export async function requireOwnModel(kitfile: Kitfile, client: RegistryClient, signal: AbortSignal): Promise<void> {
  const text = typeof kitfile === "string" ? kitfile : await read(kitfile, client, signal);
  const { path, digest } = fieldsOf(fieldsOf(parseFields(text))["model"]);
  // A path that was packed has the digest of its layer.
  if (typeof path !== "string" || !/[:@]/.test(path) || digest !== undefined) return;
  const remedy = "run `kit unpack` and pack all of its files, or set option directory to get only this ModelKit's own";
  throw new HeadpondError("unsupported", `its model is the ModelKit ${quote(path)}, whose files it lacks: ${remedy}`);
}

async function read({ sha256, sizeBytes }: Exclude<Kitfile, string>, client: RegistryClient, signal: AbortSignal) {
  const chunks: Buffer[] = [];
  const onChunk = (chunk: Uint8Array): void => void chunks.push(Buffer.from(chunk));
  await client
    .readBlob("the Kitfile", { position: 0, length: sizeBytes, etag: sha256, signal, onChunk }, () => sizeBytes)
    .catch(ignoring("not-found"));
  const bytes = Buffer.concat(chunks);
  // A missing Kitfile is no sign of a parent.
  if (bytes.length === 0 || digestHex("sha256", bytes) === sha256) return bytes.toString();
  throw new HeadpondError("under-store", "the Kitfile does not match its digest: try again, or push it again");
}
