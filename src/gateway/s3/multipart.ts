/**
 * Multipart uploads. Parts are staged on the disk of the worker that created the upload (upload-store.ts), and written
 * to the under store as one object on completion. The object is therefore written once and atomically in any store.
 * Other workers relay requests (upload-relay.ts). If the staging worker is lost, its uploads must be restarted.
 */

import type { BoundedMap } from "../../base/bounded-map.ts";
import type { Path } from "../../base/path.ts";
import type { Clock } from "../../io/clock.ts";
import type { HttpRequest } from "../../io/http/request.ts";
import type { HttpResponse } from "../../io/http/response.ts";
import type { CheckedRequest } from "./authentication.ts";
import { BodyChecks, checksumTypeOf } from "./checksums.ts";
import type { CopySource } from "./copy-source.ts";
import { compareKeys } from "./key-order.ts";
import { ownerElement } from "./listing.ts";
import { objectEtag, xmlTime } from "./object-facts.ts";
import type { ObjectNotes } from "./object-notes.ts";
import type { ObjectWriter } from "./object-writer.ts";
import { readCount, readPartNumber } from "./query-numbers.ts";
import { RequestBody } from "./request-body.ts";
import { S3Error } from "./s3-error.ts";
import { answerSlowly } from "./slow-answer.ts";
import type { UploadRelay } from "./upload-relay.ts";
import { noSuchUpload, type UploadPart, type UploadStore } from "./upload-store.ts";
import { malformed, readXml, type XmlNode } from "./xml-reading.ts";
import { xmlDocument, xmlElement, xmlText } from "./xml-writing.ts";

const partBytesMax = 5 * 1024 ** 3;
const documentBytesMax = 8 * 1024 * 1024;
const pageMax = 1000;
/** Number of completion results retained for clients that lost the response and retry. */
export const completedMax = 1000;

export type UploadRequest = {
  readonly request: HttpRequest;
  readonly response: HttpResponse;
  readonly checked: CheckedRequest;
  readonly bucket: string;
  readonly key: string;
};

export type MultipartParts = {
  readonly store: UploadStore;
  readonly relay: UploadRelay;
  readonly writer: ObjectWriter;
  readonly clock: Clock;
  /** Shared by all callers, so that a retry finds its result even after the caller's identity was refreshed. */
  readonly completed: CompletedUploads;
};

/** Pending and finished completion results, by upload, bucket and key. */
export type CompletedUploads = BoundedMap<string, Promise<string>>;

export class MultipartUploads {
  readonly #store: UploadStore;
  readonly #relay: UploadRelay;
  readonly #writer: ObjectWriter;
  readonly #clock: Clock;
  readonly #completed: CompletedUploads;

  constructor(parts: MultipartParts) {
    this.#store = parts.store;
    this.#relay = parts.relay;
    this.#writer = parts.writer;
    this.#clock = parts.clock;
    this.#completed = parts.completed;
  }

  /** `POST ?uploads`. */
  async create({ request, bucket, key }: UploadRequest, notes: ObjectNotes): Promise<string> {
    const id = this.#relay.newId();
    const sums = checksumTypeOf(request.headers);
    const startedMs = this.#clock.wallMs();
    await this.#store.create(id, { bucket, key, notes, startedMs, ...(sums === undefined ? {} : { sums }) });
    const elements = [xmlText("Bucket", bucket), xmlText("Key", key), xmlText("UploadId", id)];
    return xmlDocument("InitiateMultipartUploadResult", ...elements);
  }

  /** Serves a request with an `uploadId`. `copy` opens the source of UploadPartCopy. */
  async serve(each: UploadRequest, uploadId: string, path: Path, copy: () => Promise<CopySource>): Promise<void> {
    const { request, response } = each;
    if (await this.#relay.pass(uploadId, request, response)) return;
    switch (request.method) {
      case "PUT":
        this.#check(each, uploadId);
        if (request.headers["x-amz-copy-source"] === undefined) return this.#putPart(each, uploadId);
        return answerSlowly(response, this.#clock, this.#copyPart(each, uploadId, await copy()));
      case "POST":
        return answerSlowly(response, this.#clock, this.#complete(each, uploadId, path));
      case "DELETE":
        this.#check(each, uploadId);
        await this.#store.remove(uploadId);
        response.empty(204);
        return;
      case "GET":
        this.#check(each, uploadId);
        response.bytes(200, Buffer.from(this.#listParts(each, uploadId)), { "content-type": "application/xml" });
        return;
      default:
        throw new S3Error("MethodNotAllowed", "The specified method is not allowed against this resource.");
    }
  }

  /** `GET ?uploads`: lists the uploads of all workers. */
  async list(request: HttpRequest, bucket: string): Promise<string> {
    const { query } = request;
    const prefix = query.get("prefix") ?? "";
    const [keyMarker, idMarker] = [query.get("key-marker") ?? "", query.get("upload-id-marker") ?? ""];
    const max = readCount(query, "max-uploads", pageMax, pageMax);
    type Row = { readonly key: string; readonly id: string; readonly begun: string };
    const rows: Row[] = [];
    for (const { id, about } of this.#store.list()) {
      if (about.bucket === bucket) rows.push({ key: about.key, id, begun: xmlTime(about.startedMs) });
    }
    let othersHaveMore = false;
    for (const answer of await this.#relay.ask(request, documentBytesMax)) {
      const listed = readXml(answer, "ListMultipartUploadsResult");
      othersHaveMore ||= listed.value("IsTruncated") === "true";
      for (const upload of listed.all("Upload")) {
        const [key = "", id = "", begun = ""] = ["Key", "UploadId", "Initiated"].map((name) => upload.value(name));
        rows.push({ key, id, begun });
      }
    }
    const isAfterMarker = ({ key, id }: Row): boolean => {
      const order = compareKeys(key, keyMarker);
      return order > 0 || (order === 0 && idMarker !== "" && id > idMarker);
    };
    const found = rows
      .filter((row) => row.key.startsWith(prefix) && (keyMarker === "" || isAfterMarker(row)))
      .sort((a, b) => compareKeys(a.key, b.key) || (a.id < b.id ? -1 : 1));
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

  /** Removes the uploads of a deleted bucket. */
  async removeOf(bucket: string): Promise<void> {
    for (const { id, about } of this.#store.list()) if (about.bucket === bucket) await this.#store.remove(id);
  }

  /** Checks that the upload belongs to this bucket and key. */
  #check({ bucket, key }: UploadRequest, uploadId: string): void {
    const about = this.#store.about(uploadId);
    if (about.bucket !== bucket || about.key !== key) throw noSuchUpload();
  }

  async #putPart({ request, response, checked }: UploadRequest, uploadId: string): Promise<void> {
    const body = new RequestBody(request, checked);
    const { md5 } = await this.#store.writePart(uploadId, readPartNumber(request), body.stream(partBytesMax));
    response.empty(200, { etag: `"${md5}"`, ...body.confirmed });
  }

  async #copyPart({ request }: UploadRequest, uploadId: string, source: CopySource): Promise<string> {
    const { file, position, length } = source;
    const number = readPartNumber(request);
    const { md5, storedMs } = await this.#store.writePart(uploadId, number, file.borrowedStream({ position, length }));
    return xmlDocument("CopyPartResult", xmlText("LastModified", xmlTime(storedMs)), xmlText("ETag", `"${md5}"`));
  }

  async #complete(each: UploadRequest, uploadId: string, path: Path): Promise<string> {
    const body = new RequestBody(each.request, each.checked, "document");
    const document = readXml(await body.text(documentBytesMax), "CompleteMultipartUpload");
    // The name includes bucket and key, so that only a caller authorized for them gets the result.
    const name = JSON.stringify([uploadId, each.bucket, each.key]);
    const before = this.#completed.get(name);
    if (before !== undefined) return before;
    this.#check(each, uploadId);
    const parts = chosenParts(document, this.#store.parts(uploadId));
    // Continues if the client disconnects, because it will retry.
    const completing = this.#assemble(each, uploadId, path, parts);
    this.#completed.set(name, completing);
    completing.catch(() => this.#completed.delete(name));
    return completing;
  }

  async #assemble(
    { request, bucket, key }: UploadRequest,
    uploadId: string,
    path: Path,
    parts: readonly UploadPart[],
  ): Promise<string> {
    const { headers } = request;
    const sizeBytes = parts.reduce((sum, part) => sum + part.sizeBytes, 0);
    const announced = headers["x-amz-mp-object-size"];
    if (announced !== undefined && !/^[0-9]+$/.test(announced)) {
      throw new S3Error("InvalidRequest", `Value for x-amz-mp-object-size header is invalid: '${announced}'`);
    }
    if (announced !== undefined && Number(announced) !== sizeBytes) {
      throw new S3Error("InvalidRequest", `The parts have ${sizeBytes} bytes together, not ${announced}.`);
    }
    const checks = BodyChecks.ofWhole(headers, this.#store.about(uploadId).sums ?? "COMPOSITE");
    const read = this.#store.read(uploadId, parts);
    const stream = async function* (): AsyncGenerator<Uint8Array, void, undefined> {
      for await (const bytes of read) {
        checks.update(bytes);
        yield bytes;
      }
      checks.finish();
    };
    const { notes } = this.#store.about(uploadId);
    const { etag } = await this.#writer.write({ path, body: stream(), sizeBytes, headers, notes });
    await this.#store.remove(uploadId);
    return xmlDocument(
      "CompleteMultipartUploadResult",
      xmlText("Location", `/${bucket}/${key}`),
      xmlText("Bucket", bucket),
      xmlText("Key", key),
      xmlText("ETag", objectEtag(etag)),
    );
  }

  #listParts({ request, bucket, key }: UploadRequest, uploadId: string): string {
    const marker = readCount(request.query, "part-number-marker", 0);
    const max = readCount(request.query, "max-parts", pageMax, pageMax);
    const remaining = this.#store.parts(uploadId).filter(({ number }) => number > marker);
    const page = remaining.slice(0, max);
    const isTruncated = remaining.length > page.length && page.length > 0;
    return xmlDocument(
      "ListPartsResult",
      xmlText("Bucket", bucket),
      xmlText("Key", key),
      xmlText("UploadId", uploadId),
      ownerElement,
      xmlText("StorageClass", "STANDARD"),
      xmlText("PartNumberMarker", marker),
      isTruncated ? xmlText("NextPartNumberMarker", page.at(-1)?.number) : "",
      xmlText("MaxParts", max),
      xmlText("IsTruncated", isTruncated),
      ...page.map(({ number, sizeBytes, md5, storedMs }) =>
        xmlElement(
          "Part",
          xmlText("PartNumber", number),
          xmlText("LastModified", xmlTime(storedMs)),
          xmlText("ETag", `"${md5}"`),
          xmlText("Size", sizeBytes),
        ),
      ),
    );
  }
}

/** Returns the parts that the client lists, in its order. Throws `InvalidPart` or `InvalidPartOrder`. */
function chosenParts(document: XmlNode, stored: readonly UploadPart[]): readonly UploadPart[] {
  const known = new Map(stored.map((part) => [part.number, part]));
  let last = 0;
  const parts = document.all("Part").map((named) => {
    const [numberText, etagText] = [named.value("PartNumber"), named.value("ETag")];
    if (numberText === undefined || etagText === undefined) throw malformed("a Part needs a PartNumber and an ETag");
    const number = Number(numberText);
    if (!Number.isInteger(number) || number < 1) {
      throw new S3Error("InvalidArgument", "PartNumber must be >= 1", { details: { PartNumber: numberText } });
    }
    const etag = etagText.trim().replaceAll('"', "");
    if (number <= last) {
      const message = "The list of parts was not in ascending order. Parts must be ordered by part number.";
      throw new S3Error("InvalidPartOrder", message);
    }
    last = number;
    const part = known.get(number);
    if (part?.md5 === etag.toLowerCase()) return part;
    const message =
      "One or more of the specified parts could not be found.  The part may not have been uploaded, or the specified entity tag may not match the part's entity tag.";
    throw new S3Error("InvalidPart", message, { details: { PartNumber: String(number), ETag: etag } });
  });
  if (parts.length === 0) throw malformed("it names no Part");
  return parts;
}
