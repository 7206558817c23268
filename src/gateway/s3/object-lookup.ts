/** Looks objects up in the cluster. */

import { HeadpondError, ignoring } from "../../base/errors.ts";
import type { FileDescriptor, FileStatus } from "../../base/file.ts";
import { mayHaveAlias, splitCommitPath } from "../../base/models/aliases.ts";
import { isModelWeights } from "../../base/models/model-files.ts";
import type { Path } from "../../base/path.ts";
import { isNotFollowed } from "../../base/symlinks.ts";
import type { CallOptions } from "../../client/connect.ts";
import type { HeadpondFile } from "../../client/file.ts";
import type { GatewayClient } from "../gateway-client.ts";
import { objectEtag, type StoredObject } from "./object-facts.ts";
import { S3Error } from "./s3-error.ts";

/** One content, with the metadata of exactly that content. */
export type OpenObject = {
  readonly file: HeadpondFile;
  readonly stored: StoredObject;
  /** Quoted. */
  readonly etag: string;
};

/** Attempts to get an `open` and a `stat` of the same content. */
const attemptsMax = 3;

/** By the descriptor in a master's reply, which all opens under one read lease share. */
const described = new WeakMap<FileDescriptor, Omit<OpenObject, "file">>();

/** Throws the errors of the client's `open`. */
export async function openObject(client: GatewayClient, path: Path, options: CallOptions = {}): Promise<OpenObject> {
  for (let attempt = 1; ; attempt++) {
    const file = await client.open(path, options).catch(hideLink);
    const known = described.get(file.descriptor);
    if (known !== undefined) return { file, stored: known.stored, etag: known.etag };
    let { metadata } = file;
    // Absent if the file was replaced while the master answered.
    if (metadata === undefined) {
      const status = await client.stat(path, options).catch(() => undefined);
      if (status?.etag === file.descriptor.etag) metadata = status;
      else if (status !== undefined && attempt < attemptsMax) continue;
    }
    const { etag, digest, sizeBytes, modifiedMs } = file.descriptor;
    const { attributes = {}, contentVersion = 0 } = metadata ?? {};
    const stored: StoredObject = { attributes, contentVersion, etag, sizeBytes, modifiedMs };
    if (digest !== undefined) stored.digest = digest;
    const object = { file, stored, etag: objectEtag(stored) };
    if (file.metadata !== undefined) described.set(file.descriptor, { stored, etag: object.etag });
    return object;
  }
}

/** Clients read a model's weights with many requests, and would get two versions if its alias moved between them. */
export function refuseWeightsOfAlias(path: Path, { file }: OpenObject): void {
  if (!mayHaveAlias(path) || !isModelWeights(path)) return;
  const target = file.descriptor.path;
  if (target === path || splitCommitPath(path) !== undefined) return;
  const remedy = `name the version, as in s3:/${target}, or put its commit from \`headpond alias ls\` after the @`;
  throw new S3Error("InvalidRequest", `Weights cannot be read through an alias, which can move meanwhile: ${remedy}`);
}

/** S3 has no symbolic links, so they are not objects. */
function hideLink(error: unknown): never {
  throw isNotFollowed(error) ? new HeadpondError("not-found", (error as Error).message, { cause: error }) : error;
}

export async function statOrNothing(
  client: GatewayClient,
  path: Path,
  options: CallOptions = {},
): Promise<FileStatus | undefined> {
  return await client.stat(path, options).catch(ignoring("not-found", "not-a-directory"));
}
