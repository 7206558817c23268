/**
 * Uploads to Google Cloud Storage: a small body in one request, a large one in chunks ("Resumable uploads"). The object
 * appears atomically with the last chunk, which is when Google evaluates the precondition and verifies the CRC32C of
 * the whole body. A session takes its chunks one by one, so staged objects use composite-upload.ts instead.
 */

import { HeadpondError, isHeadpondError } from "../../base/errors.ts";
import { KiB } from "../../base/units.ts";
import { Crc32c } from "../../io/hash/crc32c.ts";
import { smallOrParts } from "../object/body-parts.ts";
import { alreadyExists, commitObject } from "../object/commit.ts";
import { type PartedBody, partSizeFor } from "../object/part-uploads.ts";
import type { Attempts, ObjectRequests, ObjectResponse } from "../object/requests.ts";
import type { WriteOptions } from "../under-store.ts";
import type { CompositeUpload } from "./composite-upload.ts";
import { multipart } from "./multipart.ts";
import { type GoogleResource, markName, objectFields } from "./resource.ts";

export type GoogleUploadDependencies = {
  readonly endpoint: string;
  readonly bucket: string;
  readonly requests: ObjectRequests;
  /** Rounded up to a multiple of `pieceStepBytes`. */
  readonly partSizeBytes: number;
  readonly find: (objectKey: string, signal: AbortSignal | undefined) => Promise<GoogleResource | undefined>;
};

/** All chunks of a session but the last must be multiples of this. */
const pieceStepBytes = 256 * KiB;

type Session = {
  /** A secret: the URL alone authorizes requests. */
  readonly url: string;
  readonly objectKey: string;
  readonly mark: string;
  readonly options: WriteOptions;
};
type Piece = {
  readonly bytes: Uint8Array;
  readonly position: number;
  readonly isLast: boolean;
  readonly crc32c: string;
};

export class GoogleUpload {
  readonly #url: string;
  readonly #requests: ObjectRequests;
  readonly #partSizeBytes: number;
  readonly #find: GoogleUploadDependencies["find"];

  constructor({ endpoint, bucket, requests, partSizeBytes, find }: GoogleUploadDependencies) {
    this.#url = `${endpoint}/upload/storage/v1/b/${bucket}/o`;
    this.#requests = requests;
    this.#partSizeBytes = Math.ceil(partSizeBytes / pieceStepBytes) * pieceStepBytes;
    this.#find = find;
  }

  /** `inParallel` takes a body of several parts in place of a resumable session. */
  async write(objectKey: string, options: WriteOptions, inParallel?: CompositeUpload): Promise<GoogleResource> {
    const partSizeBytes =
      inParallel === undefined ? this.#partSizeBytes : partSizeFor(options.sizeBytes, this.#partSizeBytes, Infinity);
    await using parted = this.#requests.uploads.split(objectKey, options, partSizeBytes);
    const body = await smallOrParts(parted.parts);
    if ("whole" in body) return await this.#put(objectKey, body.whole, options);
    const rest = { ...parted, parts: body.parts };
    return await (inParallel?.write(objectKey, rest, options.signal) ?? this.#putPieces(objectKey, rest, options));
  }

  #put(objectKey: string, bytes: Uint8Array, options: WriteOptions): Promise<GoogleResource> {
    const mark = crypto.randomUUID();
    const crc = new Crc32c();
    crc.update(bytes);
    const about = JSON.stringify({ name: objectKey, metadata: { [markName]: mark }, crc32c: base64Of(crc) });
    async function* chunks(): AsyncGenerator<Uint8Array> {
      yield bytes;
    }
    const url = this.#creationUrl("multipart", options);
    return this.#commit("put", objectKey, mark, options, async (attempts) => {
      const request = { method: "POST", url, ...multipart(about, { sizeBytes: bytes.length, chunks }) };
      return this.#requests.once(objectKey, request, options.signal, [200], attempts);
    });
  }

  async #putPieces(objectKey: string, { parts, release }: PartedBody, options: WriteOptions): Promise<GoogleResource> {
    const { signal } = options;
    const mark = crypto.randomUUID();
    const url = this.#creationUrl("resumable", options);
    const body = Buffer.from(JSON.stringify({ name: objectKey, metadata: { [markName]: mark } }));
    const headers = { "content-type": "application/json; charset=UTF-8" };
    const opened = await this.#requests
      .call("create-upload", objectKey, () => ({ method: "POST", url, headers, body }), signal)
      .catch((error: unknown) => Promise.reject(refusedBy(error, objectKey, options)));
    const session = { url: this.#sessionUrl(opened), objectKey, mark, options };
    const crc = new Crc32c();
    try {
      let position = 0;
      let bytes = (await parts.next()).value as Uint8Array;
      for (;;) {
        const next = await parts.next();
        crc.update(bytes);
        const piece = { bytes, position, isLast: next.done === true, crc32c: base64Of(crc) };
        if (next.done === true) return await this.#commitLast(session, piece);
        await this.#requests.gate.run("put-part", signal, (attemptNumber) => this.#send(session, piece, attemptNumber));
        position += bytes.length;
        release(bytes);
        bytes = next.value;
      }
    } catch (error) {
      // Best effort: the session expires after a week anyway, and cancelling it does not affect the object.
      await this.#requests
        .call(
          "abort-upload",
          objectKey,
          () => ({ method: "DELETE", url: session.url }),
          undefined,
          [499, 204, 404, 410],
        )
        .catch(() => {});
      throw error;
    }
  }

  #commitLast(session: Session, piece: Piece): Promise<GoogleResource> {
    const { objectKey, mark, options } = session;
    return this.#commit("complete-upload", objectKey, mark, options, async (attempts, attemptNumber) => {
      const answer = await this.#send(session, piece, attemptNumber, attempts);
      if (answer !== undefined) return answer;
      throw new HeadpondError("under-store", `the store does not complete the upload of ${objectKey}`);
    });
  }

  #commit(
    operation: string,
    objectKey: string,
    mark: string,
    options: WriteOptions,
    send: (attempts: Attempts, attemptNumber: number) => Promise<ObjectResponse>,
  ): Promise<GoogleResource> {
    const { ifAbsent = false, signal } = options;
    return commitObject({
      gate: this.#requests.gate,
      operation,
      key: objectKey,
      ifAbsent,
      signal,
      send: async (attempts, attemptNumber) => {
        try {
          return JSON.parse((await send(attempts, attemptNumber)).body) as GoogleResource;
        } catch (error) {
          throw refusedBy(error, objectKey, options);
        }
      },
      find: async () => {
        const object = await this.#find(objectKey, signal);
        return object === undefined ? undefined : { isOurs: object.metadata?.[markName] === mark, object };
      },
    });
  }

  /** Resolves when the store has persisted the chunk. Returns the response for the last chunk. */
  async #send(
    { url, objectKey, options: { signal } }: Session,
    { bytes, position, isLast, crc32c }: Piece,
    attemptNumber: number,
    attempts?: Attempts,
  ): Promise<ObjectResponse | undefined> {
    const end = position + bytes.length;
    const total = isLast ? String(end) : "*";
    const put = (range: string, body: Uint8Array, headers: Readonly<Record<string, string>> = {}) =>
      this.#requests.once(
        objectKey,
        { method: "PUT", url, body, headers: { "content-range": `bytes ${range}/${total}`, ...headers } },
        signal,
        [200, 201, 308],
        attempts,
      );
    // After a failure, query how many bytes were persisted. Every later response reports that too.
    let answer = attemptNumber === 1 ? undefined : await put("*", new Uint8Array());
    for (let storedBytes = answer === undefined ? position : storedBytesOf(answer); ;) {
      if (answer !== undefined && answer.status !== 308) return answer;
      if (storedBytes < position || storedBytes > end) {
        const message = `the store has lost a part of ${objectKey}: write it again`;
        throw new HeadpondError("under-store", message, { retryable: false });
      }
      if (storedBytes === end) return undefined;
      const beforeBytes = storedBytes;
      const hash = isLast ? { "x-goog-hash": `crc32c=${crc32c}` } : {};
      answer = await put(`${storedBytes}-${end - 1}`, bytes.subarray(storedBytes - position), hash);
      storedBytes = storedBytesOf(answer);
      if (answer.status === 308 && storedBytes === beforeBytes) {
        throw new HeadpondError("under-store", `the upload of ${objectKey} makes no progress`);
      }
    }
  }

  #creationUrl(uploadType: string, { ifAbsent = false }: WriteOptions): string {
    const query = new URLSearchParams({
      uploadType,
      fields: objectFields,
      ...(ifAbsent ? { ifGenerationMatch: "0" } : {}),
    });
    return `${this.#url}?${query}`;
  }

  /** Uses the mount's endpoint, because the store may advertise another host name. */
  #sessionUrl({ headers }: ObjectResponse): string {
    const location = URL.parse(headers["location"] ?? "", this.#url);
    if (location?.searchParams.has("upload_id"))
      return `${new URL(this.#url).origin}${location.pathname}${location.search}`;
    throw new HeadpondError("under-store", "the store did not return an upload session", { retryable: false });
  }
}

/** The only precondition is that of an exclusive write, so its failure means that the object exists. */
function refusedBy(error: unknown, key: string, { ifAbsent = false }: WriteOptions): unknown {
  return ifAbsent && isHeadpondError(error, "version-mismatch") ? alreadyExists(key) : error;
}

function storedBytesOf({ headers }: ObjectResponse): number {
  const last = /^bytes=0-(\d{1,16})$/.exec(headers["range"] ?? "")?.[1];
  return last === undefined ? 0 : Number(last) + 1;
}

function base64Of(crc: Crc32c): string {
  return Buffer.from(crc.hex(), "hex").toString("base64");
}
