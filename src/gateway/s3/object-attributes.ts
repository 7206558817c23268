/** GetObjectAttributes. Every object has a single part, so `ObjectParts` is omitted. */

import type { Path } from "../../base/path.ts";
import { httpDate } from "../../io/http/conditions.ts";
import type { HttpRequest } from "../../io/http/request.ts";
import type { HttpResponse } from "../../io/http/response.ts";
import type { GatewayClient } from "../gateway-client.ts";
import { checksumElements, objectEtag } from "./object-facts.ts";
import { S3Error } from "./s3-error.ts";
import { xmlDocument, xmlElement, xmlText } from "./xml-writing.ts";

const known = ["ETag", "Checksum", "ObjectParts", "StorageClass", "ObjectSize"];

/** Throws `InvalidRequest`, `InvalidArgument`, or the errors of `open`. */
export async function answerAttributes(
  client: GatewayClient,
  path: Path,
  request: HttpRequest,
  response: HttpResponse,
): Promise<void> {
  const { descriptor } = await client.open(path, { signal: request.signal });
  const wanted = (request.headers["x-amz-object-attributes"] ?? "").split(",").map((each) => each.trim());
  if (wanted.every((each) => each === "")) {
    const message =
      "The x-amz-object-attributes header specifying the attributes to be retrieved is either missing or empty";
    throw new S3Error("InvalidRequest", message);
  }
  if (!wanted.every((each) => known.includes(each))) {
    throw new S3Error("InvalidArgument", "Invalid attribute name specified.");
  }
  const { etag, digest, sizeBytes, modifiedMs } = descriptor;
  const elements = [
    wanted.includes("ETag") ? xmlText("ETag", objectEtag(etag).replaceAll('"', "")) : "",
    wanted.includes("Checksum") && digest !== undefined ? xmlElement("Checksum", ...checksumElements(digest)) : "",
    wanted.includes("StorageClass") ? xmlText("StorageClass", "STANDARD") : "",
    wanted.includes("ObjectSize") ? xmlText("ObjectSize", sizeBytes) : "",
  ];
  const document = xmlDocument("GetObjectAttributesResponse", ...elements);
  const headers = { "content-type": "application/xml", "last-modified": httpDate(modifiedMs) };
  response.bytes(200, Buffer.from(document), headers);
}
