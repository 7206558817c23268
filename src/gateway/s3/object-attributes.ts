/** GetObjectAttributes. */

import type { Path } from "../../base/path.ts";
import { httpDate } from "../../io/http/conditions.ts";
import type { HttpRequest } from "../../io/http/request.ts";
import type { HttpResponse } from "../../io/http/response.ts";
import type { GatewayClient } from "../gateway-client.ts";
import { checksumElement, checksumElements, checksumsOf, clientChecksumOf, type StoredObject } from "./object-facts.ts";
import { openObject } from "./object-lookup.ts";
import { partsOf } from "./object-parts.ts";
import { readCount } from "./query-numbers.ts";
import { S3Error } from "./s3-error.ts";
import { xmlDocument, xmlElement, xmlText } from "./xml-writing.ts";

const known = ["ETag", "Checksum", "ObjectParts", "StorageClass", "ObjectSize"];
const pageMax = 1000;

/** Throws `InvalidRequest`, `InvalidArgument`, or the errors of `open`. */
export async function answerAttributes(
  client: GatewayClient,
  path: Path,
  request: HttpRequest,
  response: HttpResponse,
): Promise<void> {
  const { stored, etag } = await openObject(client, path, { signal: request.signal });
  const wanted = (request.headers["x-amz-object-attributes"] ?? "").split(",").map((each) => each.trim());
  if (wanted.every((each) => each === "")) {
    const message =
      "The x-amz-object-attributes header specifying the attributes to be retrieved is either missing or empty";
    throw new S3Error("InvalidRequest", message);
  }
  if (!wanted.every((each) => known.includes(each))) {
    throw new S3Error("InvalidArgument", "Invalid attribute name specified.");
  }
  const checksums = checksumsOf(stored);
  const elements = [
    wanted.includes("ETag") ? xmlText("ETag", etag.replaceAll('"', "")) : "",
    wanted.includes("Checksum") && checksums.length > 0 ? xmlElement("Checksum", checksumElements(checksums)) : "",
    wanted.includes("ObjectParts") ? partsElement(stored, request) : "",
    wanted.includes("StorageClass") ? xmlText("StorageClass", "STANDARD") : "",
    wanted.includes("ObjectSize") ? xmlText("ObjectSize", stored.sizeBytes) : "",
  ];
  const document = xmlDocument("GetObjectAttributesResponse", ...elements);
  const headers = { "content-type": "application/xml", "last-modified": httpDate(stored.modifiedMs) };
  response.bytes(200, Buffer.from(document), headers);
}

function partsElement(stored: StoredObject, { headers }: HttpRequest): string {
  const parts = partsOf(stored);
  if (parts === undefined) return "";
  const numbers = { get: (name: string) => headers[name] ?? null };
  const marker = readCount(numbers, "x-amz-part-number-marker", 0);
  const max = readCount(numbers, "x-amz-max-parts", pageMax, pageMax);
  const page = parts.slice(marker, marker + max);
  const algorithm = clientChecksumOf(stored)?.algorithm;
  return xmlElement(
    "ObjectParts",
    xmlText("PartsCount", parts.length),
    xmlText("PartNumberMarker", marker),
    xmlText("NextPartNumberMarker", marker + page.length),
    xmlText("MaxParts", max),
    xmlText("IsTruncated", page.length > 0 && marker + page.length < parts.length),
    ...page.map(({ sizeBytes, checksum }, index) =>
      xmlElement(
        "Part",
        xmlText("PartNumber", marker + index + 1),
        xmlText("Size", sizeBytes),
        checksumElement(algorithm, checksum),
      ),
    ),
  );
}
