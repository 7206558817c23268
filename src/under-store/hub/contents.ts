/**
 * Bytes of files on the Hub. It is asked once for each file and hour where the bytes are, for the whole cluster if the file is large; ranges are then
 * read there, which costs nothing of what it allows. An address that has expired is asked for again, and the read goes on at the same byte.
 *
 * Neither the Hub's files nor the servers that it leads to take conditions, and the latter know contents by names of their own. So a content is made sure
 * of by what the Hub says of the file at that commit, by the size in every answer, and where a small file is read whole, by its bytes. Those of large
 * files are checked by whoever has them whole, against their SHA-256.
 */

import { HeadpondError, isHeadpondError } from "../../base/errors.ts";
import { MiB } from "../../base/units.ts";
import type { Clock } from "../../io/clock.ts";
import { Digest } from "../../io/hash/hash.ts";
import type { HttpClientResponse } from "../../io/http/client-response.ts";
import { contentCoding, httpDateMs } from "../requests/http-headers.ts";
import { readRange } from "../requests/range-reader.ts";
import { CallerError, handOver, type ReadOptions, unwrapCaller } from "../under-store.ts";
import type { HubCall, HubClient } from "./client.ts";
import { type Answer, HubResponses } from "./responses.ts";
import { commitPattern, type HubRepository, resolvePath } from "./uri.ts";

export type HubFile = { readonly repository: HubRepository; readonly commit: string; readonly path: string };

/** Where a file's bytes are. */
type Place = {
  readonly url: URL;
  /** Monotonic. */
  readonly untilMs: number;
  /** Undefined: the endpoint does not say. */
  readonly etag: string | undefined;
  readonly sizeBytes: number | undefined;
};

type Signpost = { readonly url: string; readonly keptMs: number; readonly sizeBytes?: number };

export type HubContentsDependencies = {
  readonly client: HubClient;
  readonly clock: Clock;
  /** What the list of files says of one; for endpoints whose answers about files do not. Throws `not-found`. */
  readonly etagOf: (file: HubFile, signal: AbortSignal | undefined) => Promise<string>;
  readonly count: (bytes: number) => void;
};

const placesMax = 10_000;
/** Signed addresses last an hour, and are not used in their last minutes. */
const placeMsMax = 60 * 60 * 1000;
const placeMarginMs = 5 * 60 * 1000;
/** Small files are held until they are checked. The Hub takes none above 10 MB without LFS. */
const checkedBytesMax = 16 * MiB;
/** A longer body is not read for a part of it. */
const wholeBodyBytesMax = 16 * MiB;

export class HubContents {
  readonly #deps: HubContentsDependencies;
  readonly #places: HubResponses<Place>;

  constructor(dependencies: HubContentsDependencies) {
    this.#deps = dependencies;
    this.#places = new HubResponses(dependencies.clock, placesMax);
  }

  async read(file: HubFile, options: ReadOptions): Promise<void> {
    const { position, length, etag } = options;
    if (length === 0) {
      await this.#checkedPlace(file, etag, options.signal);
      return;
    }
    const isSmall = position === 0 && length <= checkedBytesMax && /^[0-9a-f]{40}$/.test(etag);
    if (isSmall) await this.#readChecked(file, options);
    else await this.#readRange(file, options);
  }

  /** Where the bytes are and for how long, for other instances of this store: see `#told`. */
  async signpost(file: HubFile, etag: string, signal: AbortSignal | undefined): Promise<string> {
    const { url, sizeBytes, untilMs } = await this.#checkedPlace(file, etag, signal);
    const keptMs = Math.max(0, Math.floor(untilMs - this.#deps.clock.monotonicMs()));
    const signpost: Signpost = { url: url.href, keptMs, ...(sizeBytes === undefined ? {} : { sizeBytes }) };
    return JSON.stringify(signpost);
  }

  /** Whether the Hub itself, not its list of files, calls the file so, and has a first byte of it to give. */
  async confirm(file: HubFile, etag: string, signal: AbortSignal | undefined): Promise<boolean> {
    try {
      const place = await this.#places.get(questionOf(file), signal, (until) => this.#look(file, until));
      if (place.etag !== etag) return false;
      if (place.sizeBytes !== 0)
        await this.#readRange(file, { position: 0, length: 1, etag, signal, onChunk: () => {} });
      return true;
    } catch (error) {
      if (isHeadpondError(unwrapCaller(error), "not-found", "version-mismatch", "invalid")) return false;
      throw error;
    }
  }

  /** Hands over nothing before it is known to be right, if it is the whole file. */
  async #readChecked(file: HubFile, options: ReadOptions): Promise<void> {
    const { length, etag, into, onChunk, onUnused } = options;
    const bytes = into ?? new Uint8Array(length);
    for (let attempt = 1; ; attempt++) {
      let filledBytes = 0;
      const onPart = (part: Uint8Array): void => {
        // What lies there already stays as it is.
        bytes.set(part, filledBytes);
        filledBytes += part.length;
      };
      const totalBytes = await this.#readRange(file, { ...options, into: bytes, onChunk: onPart });
      if (totalBytes !== length || gitId(bytes.subarray(0, length)) === etag) {
        await handOver(onChunk, bytes.subarray(0, length));
        return;
      }
      onUnused?.(filledBytes);
      this.#places.forget(questionOf(file));
      if (attempt < 2) continue;
      throw new HeadpondError("corrupt", `${nameOf(file)}: the Hub sends other bytes than those of its id ${etag}`);
    }
  }

  /** Resolves with the size of the file, if it was told. */
  async #readRange(file: HubFile, options: ReadOptions): Promise<number | undefined> {
    const { client, count } = this.#deps;
    const { etag } = options;
    const name = nameOf(file);
    const call = (signal: AbortSignal | undefined): HubCall => ({ repository: file.repository, signal });
    let place = await this.#checkedPlace(file, etag, options.signal, options.signpost);
    let totalBytes: number | undefined;
    await readRange(options, {
      gate: client.gateOf(place.url),
      name,
      get: async (range, signal) => {
        const response = await this.#ask(file, place, range, call(signal));
        if (![401, 403, 404, 410].includes(response.status)) return response;
        // The address is too old, or the right to read has gone: the Hub says which.
        response.destroy();
        this.#places.forget(questionOf(file), place);
        place = await this.#asked(this.#checkedPlace(file, etag, signal));
        return this.#ask(file, place, range, call(signal));
      },
      etagOf: (_, sizeBytes) => {
        totalBytes = sizeBytes ?? place.sizeBytes;
        if (place.sizeBytes === undefined || totalBytes === place.sizeBytes) return etag;
        throw new HeadpondError("under-store", `${name} has ${totalBytes} bytes there, not ${place.sizeBytes}`);
      },
      isStoredSo: (headers) => contentCoding(headers) === "",
      error: (status, headers) => client.error({ status, headers }, call(undefined)),
      count,
    });
    return totalBytes;
  }

  async #ask(file: HubFile, place: Place, range: string, call: HubCall): Promise<HttpClientResponse> {
    const response = await this.#deps.client.bytes(place.url, { range }, call);
    const { status, lengthBytes = Number.POSITIVE_INFINITY } = response;
    if (status !== 200 || lengthBytes <= wholeBodyBytesMax) return response;
    response.destroy();
    throw new HeadpondError("under-store", `${nameOf(file)}: the Hub sends the whole file instead of a range`);
  }

  /** Questions to the Hub have been tried often enough when they fail: the read that needs them does not begin again. */
  async #asked<T>(question: Promise<T>): Promise<T> {
    try {
      return await question;
    } catch (error) {
      throw isHeadpondError(error) ? new CallerError(error) : error;
    }
  }

  async #checkedPlace(
    file: HubFile,
    etag: string,
    signal: AbortSignal | undefined,
    signpost?: ReadOptions["signpost"],
  ): Promise<Place> {
    const place = await this.#places.get(questionOf(file), signal, async (until) => {
      // A small file is read by one machine, which may as well ask itself.
      const told = signpost === undefined || etag.length !== 64 ? undefined : await this.#told(etag, signpost(until));
      return told ?? this.#look(file, until);
    });
    const found = place.etag ?? (await this.#deps.etagOf(file, signal));
    if (found === etag) return place;
    throw new HeadpondError("version-mismatch", `${nameOf(file)} is ${found}, not ${etag}`);
  }

  /** Of a `signpost`; undefined: none was to be had, and the Hub has to be asked. */
  async #told(etag: string, asked: Promise<string | undefined>): Promise<Answer<Place> | undefined> {
    const { client, clock } = this.#deps;
    let text: string | undefined;
    try {
      text = await asked;
    } catch (error) {
      // If the Hub wants fewer questions, it does so from everybody.
      if (isHeadpondError(error, "overloaded")) throw error;
    }
    if (text === undefined) return undefined;
    const { url, keptMs, sizeBytes } = JSON.parse(text) as Signpost;
    const place = {
      url: client.target(new URL(client.endpoint), url),
      untilMs: clock.monotonicMs() + keptMs,
      etag,
      sizeBytes,
    };
    return { value: place, keptMs };
  }

  async #look(file: HubFile, signal: AbortSignal): Promise<Answer<Place>> {
    const { client, clock } = this.#deps;
    const { repository, commit, path } = file;
    const call = { repository, signal };
    const own = `${resolvePath(repository, commit)}/${path.split("/").map(encodeURIComponent).join("/")}`;
    const response = await client.look(own, call);
    const { status, headers } = response;
    const location = headers["location"];
    if (status >= 300 && status < 400 && location !== undefined) {
      const url = client.target(new URL(client.endpoint + own), location);
      const size = /^\d{1,15}$/.exec(headers["x-linked-size"] ?? "")?.[0];
      const sizeBytes = size === undefined ? undefined : Number(size);
      const keptMs = lifetimeMs(url, headers["date"], clock.wallMs());
      const untilMs = clock.monotonicMs() + keptMs;
      return { value: { url, untilMs, etag: contentName(headers["x-linked-etag"]), sizeBytes }, keptMs };
    }
    if (status !== 200) throw client.error(response, call);
    // An endpoint that gives the bytes itself.
    const place = {
      url: new URL(client.endpoint + own),
      untilMs: clock.monotonicMs() + placeMsMax,
      etag: contentName(headers["etag"]),
      sizeBytes: response.lengthBytes,
    };
    return { value: place, keptMs: placeMsMax };
  }
}

/**
 * How long a signed address may be used. Its end is a time of the server's clock, `serverDate` what that said then: this machine's may be another.
 */
export function lifetimeMs(url: URL, serverDate: string | undefined, wallMs: number): number {
  const seconds = Number(url.searchParams.get("X-Amz-Expires") ?? Number.NaN);
  const untilSeconds = Number(url.searchParams.get("Expires") ?? Number.NaN);
  const leftMs = untilSeconds * 1000 - (httpDateMs(serverDate) || wallMs);
  const saidMs = Number.isNaN(untilSeconds) ? seconds * 1000 : leftMs;
  const wholeMs = Number.isNaN(saidMs) ? placeMsMax : Math.min(saidMs, placeMsMax);
  return Math.max(0, wholeMs - placeMarginMs);
}

/** An ETag that names a content as the Hub's lists do. */
function contentName(etag: string | undefined): string | undefined {
  const name = etag?.replace(/^W\//, "").replaceAll('"', "");
  return name !== undefined && commitPattern.test(name) ? name : undefined;
}

function gitId(bytes: Uint8Array): string {
  return new Digest("sha1").update(`blob ${bytes.length}\0`).update(bytes).hex();
}

function questionOf({ repository, commit, path }: HubFile): string {
  return `${repository.kind} ${repository.name} ${commit} ${path}`;
}

function nameOf({ repository, commit, path }: HubFile): string {
  return `${path} of ${repository.kind} ${repository.name} at ${commit.slice(0, 12)}`;
}
