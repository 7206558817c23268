/**
 * While a file is written through this worker, other workers that are to hold it copy what has come of it. The leading master says who they
 * are. Each takes the bytes from the one before it, so this worker gives them away once. At the end all hear what the under store has, or that the write has failed: a
 * connection that breaks says that, too.
 *
 * Nothing depends on it: whoever lacks something of the file when it is complete gets that as any other.
 */

import { toHeadpondError } from "../../base/errors.ts";
import type { FileVersionId, WorkerId } from "../../base/ids.ts";
import type { Clock } from "../../io/clock.ts";
import type { HttpClient } from "../../io/http/client.ts";
import type { Logger } from "../../io/logger.ts";
import type { WrittenContent, WrittenFile } from "../cache/written-file.ts";
import type { OfferedFile } from "../masters/written-versions.ts";
import type { Members } from "../peers/members.ts";
import { type CopyConfirmation, type CopyOffer, copyLine } from "./copy-wire.ts";

/** What is written sooner is copied as soon by a load, which begins at about the same time. */
const beginAfterMs = 500;
/** Workers that one may take the file from before it comes to us. */
export const othersMax = 3;
/** More often than the data port gives a body up. */
const lifeSignMs = 10_000;
const connectTimeoutMs = 1500;

export type CopyOffersDependencies = {
  readonly http: HttpClient;
  readonly members: Pick<Members, "self" | "address">;
  /** Workers that are to hold the version, too, as the leading master says. */
  readonly ask: (id: FileVersionId, sizeBytes: number) => Promise<readonly WorkerId[]>;
  readonly clock: Clock;
  readonly logger: Logger;
};

export class CopyOffers {
  readonly #deps: CopyOffersDependencies;

  constructor(dependencies: CopyOffersDependencies) {
    this.#deps = dependencies;
  }

  /** `confirm` or `cancel` must follow. */
  begin(file: WrittenFile, path: string): OfferedFile {
    const offering = new Offering(this.#deps, file, path);
    void offering.run();
    return offering;
  }
}

class Offering implements OfferedFile {
  readonly #deps: CopyOffersDependencies;
  readonly #file: WrittenFile;
  readonly #path: string;
  /** It has been confirmed or cancelled. */
  readonly #end = new AbortController();
  readonly #cancelled = new AbortController();
  #confirmation: CopyConfirmation | undefined;

  constructor(dependencies: CopyOffersDependencies, file: WrittenFile, path: string) {
    this.#deps = dependencies;
    this.#file = file;
    this.#path = path;
  }

  confirm(content: WrittenContent, checksums: Uint8Array): void {
    this.#confirmation = { ...content, checksums: Buffer.from(checksums).toString("base64") };
    this.#end.abort();
  }

  cancel(): void {
    this.#cancelled.abort(new Error("the write has failed"));
    this.#end.abort();
  }

  /** Never rejects. */
  async run(): Promise<void> {
    const { ask, members, clock, logger } = this.#deps;
    const { id, sizeBytes } = this.#file;
    await clock.sleep(beginAfterMs, this.#end.signal).catch(() => {});
    if (this.#end.signal.aborted) return;
    const workers = await ask(id, sizeBytes).catch((error: unknown) => {
      // An older master, or none that leads.
      logger.debug("nobody says who is to copy a file", { id, error: toHeadpondError(error).message });
      return [];
    });
    if (this.#end.signal.aborted) return;
    const tellings = workers.map((worker, i) => {
      const before = workers.slice(Math.max(0, i - othersMax), i).reverse();
      return this.#tell(worker, { path: this.#path, sizeBytes, from: [...before, members.self] });
    });
    await Promise.all(tellings);
  }

  async #tell(worker: WorkerId, offer: CopyOffer): Promise<void> {
    const { http, members, logger } = this.#deps;
    const { id } = this.#file;
    const address = members.address(worker);
    if (address === undefined) return;
    try {
      const response = await http.request({
        method: "POST",
        url: `http://${address}/v1/copies/${id}`,
        headers: { "content-type": "application/x-ndjson" },
        body: this.#lines(offer),
        signal: this.#cancelled.signal,
        connectTimeoutMs,
      });
      const text = await response.text(64 * 1024);
      if (response.status !== 204) logger.debug("a worker does not copy a file yet", { id, worker, text });
    } catch (error) {
      logger.debug("a worker does not copy a file", { id, worker, error: toHeadpondError(error).message });
    }
  }

  async *#lines(offer: CopyOffer): AsyncGenerator<Uint8Array> {
    yield copyLine(offer);
    const { signal } = this.#end;
    while (!signal.aborted) {
      await this.#deps.clock.sleep(lifeSignMs, signal).catch(() => {});
      if (!signal.aborted) yield copyLine(undefined);
    }
    if (this.#confirmation !== undefined) yield copyLine(this.#confirmation);
  }
}
