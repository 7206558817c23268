/** Reads and changes the tags of objects and buckets. */

import { compareCodePoints } from "../../base/compare.ts";
import type { FileStatus } from "../../base/file.ts";
import type { Path } from "../../base/path.ts";
import type { GatewayClient } from "../gateway-client.ts";
import { refuseConditions } from "./conditions.ts";
import { checkTags, keepNotes, type ObjectTags, tagsOf } from "./object-notes.ts";
import { RequestBody } from "./request-body.ts";
import { S3Error } from "./s3-error.ts";
import { type S3Exchange, sendXml } from "./s3-exchange.ts";
import { readXml } from "./xml-reading.ts";
import { xmlDocument, xmlElement, xmlText } from "./xml-writing.ts";

const documentBytesMax = 64 * 1024;
/** As at AWS. */
const bucketTagsMax = 50;

/** Serves `?tagging`. `status` is that of the object or the bucket. */
export async function serveTags(
  client: GatewayClient,
  { request, response, checked, key }: S3Exchange,
  path: Path,
  status: FileStatus,
): Promise<void> {
  const { method } = request;
  const isBucket = key === "";
  if (method === "GET") {
    const tags = tagsOf(status);
    if (isBucket && Object.keys(tags).length === 0) throw new S3Error("NoSuchTagSet", "The bucket has no tags.");
    return sendXml(response, taggingDocument(tags));
  }
  if (method !== "PUT" && method !== "DELETE") {
    throw new S3Error("MethodNotAllowed", "The specified method is not allowed against this resource.");
  }
  refuseConditions(request.headers, "Tagging");
  const text = method === "PUT" ? await new RequestBody(request, checked).text(documentBytesMax) : undefined;
  const tags = text === undefined ? {} : checkTags(readTagging(text), isBucket ? bucketTagsMax : undefined);
  await keepNotes(client, path, status, { tags });
  response.empty(method === "PUT" && !isBucket ? 200 : 204);
}

function taggingDocument(tags: ObjectTags): string {
  const elements = Object.entries(tags)
    .sort(([a], [b]) => compareCodePoints(a, b))
    .map(([key, value]) => xmlElement("Tag", xmlText("Key", key), xmlText("Value", value)));
  return xmlDocument("Tagging", xmlElement("TagSet", ...elements));
}

/** Throws `MalformedXML`. */
function readTagging(text: string): readonly (readonly [string, string])[] {
  const tags = readXml(text, "Tagging").child("TagSet")?.all("Tag") ?? [];
  return tags.map((tag) => [tag.value("Key") ?? "", tag.value("Value") ?? ""]);
}
