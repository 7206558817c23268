/**
 * DeleteObject and DeleteObjects. Deleting a missing object succeeds. S3 has no directories, so a directory is removed
 * with its last object, unless it was created explicitly or has settings.
 */

import { isHeadpondError } from "../../base/errors.ts";
import { forEachConcurrently } from "../../base/for-each-concurrently.ts";
import { isWithin, type Path, parentPath } from "../../base/path.ts";
import type { XmlNode } from "../../base/xml.ts";
import type { GatewayClient } from "../gateway-client.ts";
import { type Conditions, isConditional, readConditions, requireConditions } from "./conditions.ts";
import { removeMarker } from "./directory-markers.ts";
import { objectPath } from "./object-names.ts";
import { S3Error, toS3Error } from "./s3-error.ts";
import { malformed, readXml } from "./xml-reading.ts";
import { xmlDocument, xmlElement, xmlText } from "./xml-writing.ts";

const keysMax = 1000;
const concurrency = 32;
/** Attempts at a conditional delete while the file's attributes are being changed concurrently. */
const attemptsMax = 5;

type Removal = { readonly key: string; readonly conditions: Conditions };

/** Throws `PreconditionFailed` or the errors of `remove`. */
export async function removeObject(client: GatewayClient, bucket: Path, removal: Removal): Promise<void> {
  const path = await removeKey(client, bucket, removal);
  if (path !== undefined) await removeEmptyParents(client, bucket, [path]);
}

/** Executes a `Delete` document and returns the result document. */
export async function removeObjects(client: GatewayClient, bucket: Path, document: string): Promise<string> {
  const request = readXml(document, "Delete");
  const objects = request.all("Object");
  if (objects.some((object) => !object.value("Key"))) throw malformed("an Object has no Key");
  if (objects.length === 0 || objects.length > keysMax)
    throw malformed(`it names ${objects.length} keys, not 1 to ${keysMax}`);
  const isQuiet = request.value("Quiet")?.trim() === "true";
  const results: string[] = new Array(objects.length);
  const removed: Path[] = [];
  await forEachConcurrently(objects.entries(), concurrency, async ([index, object]) => {
    const key = xmlText("Key", object.value("Key"));
    try {
      const path = await removeKey(client, bucket, readRemoval(object));
      if (path !== undefined) removed.push(path);
      results[index] = isQuiet ? "" : xmlElement("Deleted", key);
    } catch (thrown) {
      const { code, message } = toS3Error(thrown);
      results[index] = xmlElement("Error", key, xmlText("Code", code), xmlText("Message", message));
    }
  });
  await removeEmptyParents(client, bucket, removed);
  return xmlDocument("DeleteResult", ...results);
}

function readRemoval(object: XmlNode): Removal {
  const version = object.value("VersionId") ?? "";
  if (version !== "" && version !== "null") throw new S3Error("NoSuchVersion", "Object versions are not supported.");
  const conditions = readConditions({
    "if-match": object.value("ETag"),
    "x-amz-if-match-size": object.value("Size"),
    "x-amz-if-match-last-modified-time": object.value("LastModifiedTime"),
  });
  return { key: object.value("Key") ?? "", conditions };
}

/** Returns the removed path, or undefined if nothing was removed. */
async function removeKey(client: GatewayClient, bucket: Path, { key, conditions }: Removal): Promise<Path | undefined> {
  const path = objectPath(bucket, key);
  if (path === undefined) return undefined;
  const expect = key.endsWith("/") ? "directory" : "file";
  for (let attempt = 1; ; attempt++) {
    try {
      const status = isConditional(conditions) ? await client.stat(path) : undefined;
      // The key `a` does not match the directory `a/`.
      if (status !== undefined && status.kind !== expect) return undefined;
      if (status !== undefined) requireConditions(conditions, status);
      if (expect === "directory") return (await removeMarker(client, path)) ? path : undefined;
      await client.remove(path, { expect, ...(status === undefined ? {} : { ifVersion: status.version }) });
      return path;
    } catch (error) {
      if (isHeadpondError(error, "not-found", "not-a-directory", "is-a-directory")) return undefined;
      // The file changed after the `stat`, and the conditions may still hold.
      if (!isHeadpondError(error, "version-mismatch") || attempt === attemptsMax) throw error;
    }
  }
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
        await client.remove(path, { expect: "directory", ifImplicit: true });
        above.add(parentPath(path));
      } catch (error) {
        // An object store drops a directory with its last object. Otherwise the directory stays, which is no failure.
        if (isHeadpondError(error, "not-found")) above.add(parentPath(path));
      }
    }
    parents = above;
  }
}
