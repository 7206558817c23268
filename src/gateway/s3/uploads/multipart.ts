/**
 * Multipart uploads. Parts are staged on the disk of the worker that created the upload (store.ts), and written
 * to the under store as one object on completion. The object is therefore written once and atomically in any store.
 * Other workers relay requests (relay.ts). An upload moves if its worker is draining or full
 * (handover.ts). If the staging worker is lost, its uploads must be restarted.
 */

import type { BoundedMap } from "../../../base/bounded-map.ts";
import { defined } from "../../../base/defined.ts";
import { isHeadpondError, toHeadpondError } from "../../../base/errors.ts";
import { getOrRequest } from "../../../base/maps.ts";
import type { Path } from "../../../base/path.ts";
import type { XmlNode } from "../../../base/xml.ts";
import { readCurrent } from "../../../client/read-current.ts";
import type { Clock } from "../../../io/clock.ts";
import type { HttpRequest } from "../../../io/http/request.ts";
import { BodyChecks, type Checksum, checksumAlgorithmOf, checksumTypeOf, compositeChecksum } from "../checksums.ts";
import { readConditions, refuseConditions, requireTime } from "../conditions.ts";
import type { CopySource } from "../copy-source.ts";
import { checksumElement, checksumElements, xmlTime } from "../object-facts.ts";
import type { ObjectNotes } from "../object-notes.ts";
import type { ObjectWriter } from "../object-writer.ts";
import { readPartNumber } from "../query-numbers.ts";
import { RequestBody } from "../request-body.ts";
import { S3Error } from "../s3-error.ts";
import { type S3Exchange, sendXml } from "../s3-exchange.ts";
import { answerSlowly } from "../slow-answer.ts";
import { malformed, readXml } from "../xml-reading.ts";
import { xmlDocument, xmlText } from "../xml-writing.ts";
import type { UploadHandover } from "./handover.ts";
import { listParts, listUploads } from "./listing.ts";
import type { UploadLocator } from "./locator.ts";
import type { UploadRelay } from "./relay.ts";
import { noSuchUpload, totalBytes, type UploadAbout, type UploadPart, type UploadStore } from "./store.ts";

const partBytesMax = 5 * 1024 ** 3;
const documentBytesMax = 8 * 1024 * 1024;
/** Number of completion results retained for clients that lost the response and retry. */
export const completedMax = 1000;

export type MultipartParts = {
  readonly store: UploadStore;
  readonly relay: UploadRelay;
  readonly locator: UploadLocator;
  readonly handover: UploadHandover;
  readonly isDraining: () => boolean;
  readonly writer: ObjectWriter;
  readonly clock: Clock;
  /** Shared by all callers, so that a retry finds its result even after the caller's identity was refreshed. */
  readonly completed: CompletedUploads;
};

/** Pending and finished completion results, by upload, bucket and key. */
export type CompletedUploads = BoundedMap<string, Promise<string>>;

export class MultipartUploads {
  readonly #parts: MultipartParts;
  readonly #store: UploadStore;

  constructor(parts: MultipartParts) {
    this.#parts = parts;
    this.#store = parts.store;
  }

  /** `POST ?uploads`. */
  async create({ request, response, bucket, key }: S3Exchange, notes: ObjectNotes): Promise<void> {
    const { relay, locator, clock, isDraining } = this.#parts;
    if (isDraining() && (await relay.passToAny(request, response))) return;
    const id = locator.newId();
    const sums = checksumTypeOf(request.headers);
    const algorithm = checksumAlgorithmOf(request.headers);
    const checksum = defined({ sums, algorithm });
    await this.#store.create(id, { bucket, key, notes, startedMs: clock.wallMs(), ...checksum });
    if (algorithm !== undefined) {
      response.set({ "x-amz-checksum-algorithm": algorithm.toUpperCase(), "x-amz-checksum-type": sums ?? "COMPOSITE" });
    }
    const elements = [xmlText("Bucket", bucket), xmlText("Key", key), xmlText("UploadId", id)];
    sendXml(response, xmlDocument("InitiateMultipartUploadResult", ...elements));
  }

  /** Serves a request with an `uploadId`, on the worker that has the upload. `copy` opens the source of UploadPartCopy. */
  async serve(each: S3Exchange, uploadId: string, path: Path, copy: () => Promise<CopySource>): Promise<void> {
    const { relay, locator, handover } = this.#parts;
    const { request, response } = each;
    const holder = this.#store.has(uploadId) ? undefined : await locator.find(uploadId, request.signal);
    if (holder !== undefined) return relay.pass(holder, request, response);
    const move = handover.moving(uploadId);
    if (move !== undefined) return move.then(() => this.serve(each, uploadId, path, copy));
    if (this.#store.has(uploadId)) locator.noteHolder(uploadId);
    try {
      await this.#store.use(uploadId, () => this.#serveHere(each, uploadId, path, copy));
    } catch (error) {
      const partBytes = isHeadpondError(error, "no-space") && toHeadpondError(error).details?.["unreadBytes"];
      if (typeof partBytes !== "number" || !(await handover.move(uploadId, partBytes))) throw error;
      return this.serve(each, uploadId, path, copy);
    }
  }

  /** `GET ?uploads`. */
  list(request: HttpRequest, bucket: string): Promise<string> {
    return listUploads(this.#parts, request, bucket);
  }

  /** Removes this worker's uploads to a deleted bucket. */
  async removeOf(bucket: string): Promise<void> {
    for (const { id, about } of this.#store.list()) if (about.bucket === bucket) await this.#store.remove(id);
  }

  async #serveHere(each: S3Exchange, uploadId: string, path: Path, copy: () => Promise<CopySource>): Promise<void> {
    const { request, response } = each;
    const { clock } = this.#parts;
    switch (request.method) {
      case "PUT":
        if (request.headers["x-amz-copy-source"] === undefined) return this.#putPart(each, uploadId);
        this.#about(each, uploadId);
        return answerSlowly(
          response,
          clock,
          readCurrent(async () => this.#copyPart(each, uploadId, await copy()), { clock }),
        );
      case "POST":
        return answerSlowly(response, clock, this.#complete(each, uploadId, path));
      case "DELETE":
        refuseConditions(request.headers, "AbortMultipartUpload");
        requireTime(request.headers["x-amz-if-match-initiated-time"], this.#about(each, uploadId).startedMs);
        await this.#store.remove(uploadId);
        return response.empty(204);
      case "GET":
        this.#about(each, uploadId);
        return sendXml(response, listParts(this.#store, request, uploadId));
      default:
        throw new S3Error("MethodNotAllowed", "The specified method is not allowed against this resource.");
    }
  }

  /** Throws `NoSuchUpload` unless the upload belongs to this bucket and key. */
  #about({ bucket, key }: S3Exchange, uploadId: string): UploadAbout {
    const about = this.#store.about(uploadId);
    if (about.bucket !== bucket || about.key !== key) throw noSuchUpload();
    return about;
  }

  async #putPart(each: S3Exchange, uploadId: string): Promise<void> {
    const { request, response, checked } = each;
    const { algorithm } = this.#about(each, uploadId);
    const body = new RequestBody(request, checked, "object", algorithm);
    const { md5 } = await this.#store.writePart(uploadId, readPartNumber(request), body.stream(partBytesMax), {
      threads: request.threads,
      sizeBytes: body.sizeWithin(partBytesMax),
      checksum: () => (algorithm === undefined ? undefined : body.checksum?.value),
    });
    response.empty(200, { etag: `"${md5}"`, ...body.confirmed });
  }

  async #copyPart(each: S3Exchange, uploadId: string, { file, position, length }: CopySource): Promise<string> {
    const { algorithm } = this.#about(each, uploadId);
    const checks = new BodyChecks({}, "", algorithm);
    const body = checks.through(file.borrowedStream({ position, length }));
    const { md5, storedMs, checksum } = await this.#store.writePart(uploadId, readPartNumber(each.request), body, {
      sizeBytes: length,
      checksum: () => checks.checksum?.value,
    });
    const elements = [xmlText("LastModified", xmlTime(storedMs)), xmlText("ETag", `"${md5}"`)];
    return xmlDocument("CopyPartResult", ...elements, checksumElement(algorithm, checksum));
  }

  async #complete(each: S3Exchange, uploadId: string, path: Path): Promise<string> {
    const { completed } = this.#parts;
    const body = new RequestBody(each.request, each.checked, "document");
    const document = readXml(await body.text(documentBytesMax), "CompleteMultipartUpload");
    // The name includes bucket and key, so that only a caller authorized for them gets the result.
    const name = JSON.stringify([uploadId, each.bucket, each.key]);
    return getOrRequest(completed, name, () => {
      const about = this.#about(each, uploadId);
      const parts = chosenParts(document, this.#store.parts(uploadId), about);
      // Continues if the client disconnects, because it will retry.
      return this.#assemble(each, uploadId, path, parts);
    });
  }

  async #assemble(
    { request, bucket, bucketPath, key }: S3Exchange,
    uploadId: string,
    path: Path,
    parts: readonly UploadPart[],
  ): Promise<string> {
    const { headers } = request;
    const sizeBytes = totalBytes(parts);
    const announced = headers["x-amz-mp-object-size"];
    if (announced !== undefined && !/^[0-9]+$/.test(announced)) {
      throw new S3Error("InvalidRequest", `Value for x-amz-mp-object-size header is invalid: '${announced}'`);
    }
    if (announced !== undefined && Number(announced) !== sizeBytes) {
      throw new S3Error("InvalidRequest", `The parts have ${sizeBytes} bytes together, not ${announced}.`);
    }
    const { notes, sums, algorithm } = this.#store.about(uploadId);
    const isOfWhole = (checksumTypeOf(headers) ?? sums) === "FULL_OBJECT";
    const checks = isOfWhole ? BodyChecks.ofWhole(headers, algorithm) : new BodyChecks({}, "");
    const ofParts = parts.map((part) => part.checksum ?? "");
    const composite = isOfWhole || algorithm === undefined ? undefined : compositeChecksum(algorithm, ofParts, headers);
    const checksum = (): Checksum | undefined => composite ?? checks.checksum;
    const body = checks.through(this.#store.read(uploadId, parts, request.threads), request.threads);
    const conditions = readConditions(headers);
    const etag = await this.#parts.writer.write({
      path,
      bucketPath,
      body,
      sizeBytes,
      conditions,
      notes,
      checksum,
      parts,
    });
    await this.#store.remove(uploadId);
    return xmlDocument(
      "CompleteMultipartUploadResult",
      xmlText("Location", `/${bucket}/${key}`),
      xmlText("Bucket", bucket),
      xmlText("Key", key),
      xmlText("ETag", etag),
      checksumElements([checksum()].filter((each) => each !== undefined)),
    );
  }
}

/** Returns the parts that the client lists, in its order. Throws `InvalidPart` or `InvalidPartOrder`. */
function chosenParts(
  document: XmlNode,
  stored: readonly UploadPart[],
  { algorithm }: UploadAbout,
): readonly UploadPart[] {
  const known = new Map(stored.map((part) => [part.number, part]));
  let last = 0;
  const parts = document.all("Part").map((named) => {
    const numberText = named.value("PartNumber");
    const etagText = named.value("ETag");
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
    const checksum = algorithm === undefined ? undefined : named.value(`Checksum${algorithm.toUpperCase()}`)?.trim();
    if (part?.md5 === etag.toLowerCase() && (checksum ?? part.checksum) === part.checksum) return part;
    const message =
      "One or more of the specified parts could not be found.  The part may not have been uploaded, or the specified entity tag may not match the part's entity tag.";
    throw new S3Error("InvalidPart", message, { details: { PartNumber: String(number), ETag: etag } });
  });
  if (parts.length === 0) throw malformed("it names no Part");
  return parts;
}
