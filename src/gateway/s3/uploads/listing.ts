/** ListMultipartUploads and ListParts. */

import { compareCodePoints } from "../../../base/compare.ts";
import type { HttpRequest } from "../../../io/http/request.ts";
import { ownerElement } from "../listing.ts";
import { checksumElement, xmlTime } from "../object-facts.ts";
import { readCount } from "../query-numbers.ts";
import { readXml } from "../xml-reading.ts";
import { xmlDocument, xmlElement, xmlText } from "../xml-writing.ts";
import type { UploadRelay } from "./relay.ts";
import type { UploadStore } from "./store.ts";

const pageMax = 1000;
const replyBytesMax = 8 * 1024 * 1024;

/** Lists the uploads of all workers. */
export async function listUploads(
  { store, relay }: { readonly store: UploadStore; readonly relay: UploadRelay },
  request: HttpRequest,
  bucket: string,
): Promise<string> {
  const { query } = request;
  const prefix = query.get("prefix") ?? "";
  const keyMarker = query.get("key-marker") ?? "";
  const idMarker = query.get("upload-id-marker") ?? "";
  const max = readCount(query, "max-uploads", pageMax, pageMax);
  type Row = { readonly key: string; readonly id: string; readonly begun: string };
  const rows: Row[] = [];
  for (const { id, about } of store.list()) {
    if (about.bucket === bucket) rows.push({ key: about.key, id, begun: xmlTime(about.startedMs) });
  }
  let othersHaveMore = false;
  for (const answer of await relay.ask(request, replyBytesMax)) {
    const listed = readXml(answer, "ListMultipartUploadsResult");
    othersHaveMore ||= listed.value("IsTruncated") === "true";
    for (const upload of listed.all("Upload")) {
      const [key = "", id = "", begun = ""] = ["Key", "UploadId", "Initiated"].map((name) => upload.value(name));
      rows.push({ key, id, begun });
    }
  }
  const isAfterMarker = ({ key, id }: Row): boolean => {
    const order = compareCodePoints(key, keyMarker);
    return order > 0 || (order === 0 && idMarker !== "" && id > idMarker);
  };
  // An upload that is moving can be on two workers.
  const found = [...new Map(rows.map((row) => [row.id, row])).values()]
    .filter((row) => row.key.startsWith(prefix) && (keyMarker === "" || isAfterMarker(row)))
    .sort((a, b) => compareCodePoints(a.key, b.key) || (a.id < b.id ? -1 : 1));
  const delimiter = query.get("delimiter") ?? "";
  const commonOf = ({ key }: Row): string | undefined => {
    const at = delimiter === "" ? -1 : key.indexOf(delimiter, prefix.length);
    return at === -1 ? undefined : key.slice(0, at + delimiter.length);
  };
  const page: Row[] = [];
  const commons = new Set<string>();
  let taken = 0;
  for (const row of found) {
    const common = commonOf(row);
    const isListed = common !== undefined && (commons.has(common) || keyMarker.startsWith(common));
    if (!isListed && page.length + commons.size === max) break;
    if (common === undefined) page.push(row);
    else if (!isListed) commons.add(common);
    taken++;
  }
  const isTruncated = (othersHaveMore || found.length > taken) && taken > 0;
  const last = found[taken - 1];
  return xmlDocument(
    "ListMultipartUploadsResult",
    xmlText("Bucket", bucket),
    xmlText("KeyMarker", keyMarker),
    xmlText("UploadIdMarker", idMarker),
    isTruncated ? xmlText("NextKeyMarker", last?.key) + xmlText("NextUploadIdMarker", last?.id) : "",
    xmlText("Prefix", prefix),
    delimiter === "" ? "" : xmlText("Delimiter", delimiter),
    xmlText("MaxUploads", max),
    xmlText("IsTruncated", isTruncated),
    ...page.map(({ key, id, begun }) =>
      xmlElement(
        "Upload",
        xmlText("Key", key),
        xmlText("UploadId", id),
        ownerElement,
        xmlText("StorageClass", "STANDARD"),
        xmlText("Initiated", begun),
      ),
    ),
    ...[...commons].map((each) => xmlElement("CommonPrefixes", xmlText("Prefix", each))),
  );
}

export function listParts(store: UploadStore, request: HttpRequest, uploadId: string): string {
  const { bucket, key, algorithm, sums = "COMPOSITE" } = store.about(uploadId);
  const marker = readCount(request.query, "part-number-marker", 0);
  const max = readCount(request.query, "max-parts", pageMax, pageMax);
  const remaining = store.parts(uploadId).filter(({ number }) => number > marker);
  const page = remaining.slice(0, max);
  const isTruncated = remaining.length > page.length && page.length > 0;
  return xmlDocument(
    "ListPartsResult",
    xmlText("Bucket", bucket),
    xmlText("Key", key),
    xmlText("UploadId", uploadId),
    ownerElement,
    xmlText("StorageClass", "STANDARD"),
    algorithm === undefined
      ? ""
      : xmlText("ChecksumAlgorithm", algorithm.toUpperCase()) + xmlText("ChecksumType", sums),
    xmlText("PartNumberMarker", marker),
    isTruncated ? xmlText("NextPartNumberMarker", page.at(-1)?.number) : "",
    xmlText("MaxParts", max),
    xmlText("IsTruncated", isTruncated),
    ...page.map(({ number, sizeBytes, md5, storedMs, checksum }) =>
      xmlElement(
        "Part",
        xmlText("PartNumber", number),
        xmlText("LastModified", xmlTime(storedMs)),
        xmlText("ETag", `"${md5}"`),
        xmlText("Size", sizeBytes),
        checksumElement(algorithm, checksum),
      ),
    ),
  );
}
