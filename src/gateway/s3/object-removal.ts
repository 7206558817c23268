/**
 * Objects removed, one or a thousand at once. What is not there is removed already. A directory that holds nothing any more goes with its last
 * object, as if it had never been: S3 has none.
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
const atOnce = 32;
/** To remove a file under a condition while others change what is kept beside its bytes. */
const attemptsMax = 5;

type Removal = { readonly key: string; readonly ifMatch?: string | undefined };

/** Throws `PreconditionFailed`, or as the client's `remove`. */
export async function removeObject(client: GatewayClient, bucket: Path, removal: Removal): Promise<void> {
  const path = await removeFile(client, bucket, removal);
  if (path !== undefined) await removeEmptyParents(client, bucket, [path]);
}

/** The answer to a `Delete` document. */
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
  const answers: string[] = new Array(removals.length);
  const removed: Path[] = [];
  let next = 0;
  const lane = async (): Promise<void> => {
    while (next < removals.length) {
      const index = next++;
      const removal = removals[index] as Removal;
      const key = xmlText("Key", removal.key);
      try {
        const path = await removeFile(client, bucket, removal);
        if (path !== undefined) removed.push(path);
        answers[index] = isQuiet ? "" : xmlElement("Deleted", key);
      } catch (thrown) {
        const { code, message } = toS3Error(thrown);
        answers[index] = xmlElement("Error", key, xmlText("Code", code), xmlText("Message", message));
      }
    }
  };
  await Promise.all(Array.from({ length: Math.min(atOnce, removals.length) }, lane));
  await removeEmptyParents(client, bucket, removed);
  return xmlDocument("DeleteResult", ...answers);
}

/** Undefined: there was nothing. */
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
      // `a` is no key of the directory `a/`, and one with something in it is no object.
      if (isHeadpondError(error, "not-found", "not-a-directory", "is-a-directory", "not-empty")) return undefined;
      // Something of the file has changed since it was looked at: perhaps not its content.
      if (!isHeadpondError(error, "version-mismatch") || attempt === attemptsMax) throw error;
    }
  }
}

/** Of the file that has this ETag: it is removed as it is now, or not at all. Throws `PreconditionFailed`. */
async function versionOf(client: GatewayClient, path: Path, ifMatch: string): Promise<{ readonly ifVersion: number }> {
  const { etag = emptyEtag, version } = await client.stat(path);
  if (unquoted(ifMatch) === unquoted(objectEtag(etag))) return { ifVersion: version };
  throw new S3Error("PreconditionFailed", "At least one of the pre-conditions you specified did not hold.");
}

function unquoted(etag: string): string {
  return etag.trim().replace(/^"(.*)"$/, "$1");
}

/** The deepest first. Whoever puts something there meanwhile keeps its directory, or makes it anew. */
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
        // It is gone, or is a mount, or has something in it again: the objects are removed in any case.
      }
    }
    parents = above;
  }
}
