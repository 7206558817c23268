/**
 * DeleteObject and DeleteObjects. Deleting a missing object succeeds. S3 has no directories, so a directory is removed
 * with its last object.
 */

import { isHeadpondError } from "../../base/errors.ts";
import { isWithin, type Path, parentPath } from "../../base/path.ts";
import type { GatewayClient } from "../gateway-client.ts";
import { emptyEtag, objectEtag } from "./object-facts.ts";
import { objectPath } from "./object-names.ts";
import { S3Error, toS3Error } from "./s3-error.ts";
import { malformed, readXml } from "./xml-reading.ts";
import { xmlDocument, xmlElement, xmlText } from "./xml-writing.ts";

const keysMax = 1000;
const concurrency = 32;
/** Attempts at a conditional delete while the file's attributes are being changed concurrently. */
const attemptsMax = 5;

type Removal = { readonly key: string; readonly ifMatch?: string | undefined };

/** Throws `PreconditionFailed` or the errors of `remove`. */
export async function removeObject(client: GatewayClient, bucket: Path, removal: Removal): Promise<void> {
  const path = await removeFile(client, bucket, removal);
  if (path !== undefined) await removeEmptyParents(client, bucket, [path]);
}

/** Executes a `Delete` document and returns the result document. */
export async function removeObjects(client: GatewayClient, bucket: Path, document: string): Promise<string> {
  const request = readXml(document, "Delete");
  const removals = request.all("Object").map((object): Removal => {
    const key = object.value("Key");
    if (key === undefined || key === "") throw malformed("an Object has no Key");
    return { key, ifMatch: object.value("ETag") };
  });
  if (removals.length === 0 || removals.length > keysMax)
    throw malformed(`it names ${removals.length} keys, not 1 to ${keysMax}`);
  const isQuiet = request.value("Quiet")?.trim() === "true";
  const results: string[] = new Array(removals.length);
  const removed: Path[] = [];
  let next = 0;
  const removeRemaining = async (): Promise<void> => {
    while (next < removals.length) {
      const index = next++;
      const removal = removals[index] as Removal;
      const key = xmlText("Key", removal.key);
      try {
        const path = await removeFile(client, bucket, removal);
        if (path !== undefined) removed.push(path);
        results[index] = isQuiet ? "" : xmlElement("Deleted", key);
      } catch (thrown) {
        const { code, message } = toS3Error(thrown);
        results[index] = xmlElement("Error", key, xmlText("Code", code), xmlText("Message", message));
      }
    }
  };
  await Promise.all(Array.from({ length: Math.min(concurrency, removals.length) }, removeRemaining));
  await removeEmptyParents(client, bucket, removed);
  return xmlDocument("DeleteResult", ...results);
}

/** Returns the removed path, or undefined if there was no such object. */
async function removeFile(client: GatewayClient, bucket: Path, { key, ifMatch }: Removal): Promise<Path | undefined> {
  const path = objectPath(bucket, key);
  if (path === undefined) return undefined;
  const expect = key.endsWith("/") ? "directory" : "file";
  for (let attempt = 1; ; attempt++) {
    try {
      const condition = ifMatch === undefined || ifMatch === "*" ? {} : await versionOf(client, path, ifMatch);
      await client.remove(path, { expect, ...condition });
      return path;
    } catch (error) {
      // The key `a` does not match the directory `a/`, and a non-empty directory is not an object.
      if (isHeadpondError(error, "not-found", "not-a-directory", "is-a-directory", "not-empty")) return undefined;
      // The file changed after the `stat`, but possibly not its content.
      if (!isHeadpondError(error, "version-mismatch") || attempt === attemptsMax) throw error;
    }
  }
}

/** Returns the version to delete if the file has this ETag. Throws `PreconditionFailed`. */
async function versionOf(client: GatewayClient, path: Path, ifMatch: string): Promise<{ readonly ifVersion: number }> {
  const { etag = emptyEtag, version } = await client.stat(path);
  if (unquoted(ifMatch) === unquoted(objectEtag(etag))) return { ifVersion: version };
  throw new S3Error("PreconditionFailed", "At least one of the pre-conditions you specified did not hold.");
}

function unquoted(etag: string): string {
  return etag.trim().replace(/^"(.*)"$/, "$1");
}

/** Removes the deepest first. A concurrent writer keeps its directory, or creates it again. */
async function removeEmptyParents(client: GatewayClient, bucket: Path, removed: readonly Path[]): Promise<void> {
  let parents = new Set(removed.map(parentPath));
  while (parents.size > 0) {
    const above = new Set<Path | undefined>();
    for (const path of parents) {
      if (path === undefined || path === bucket || !isWithin(path, bucket)) continue;
      try {
        const { childCount } = await client.stat(path);
        if (childCount !== 0) continue;
        await client.remove(path);
        above.add(parentPath(path));
      } catch {
        // Already gone, a mount, or no longer empty. The objects are deleted either way.
      }
    }
    parents = above;
  }
}
