/**
 * Runs reads of file contents through one address, behind which any worker may answer. It supplies the read tickets and
 * retries. Only a connection that has failed is closed, because a NAT gateway may have no port for a new one. A liveness
 * probe could reach another worker than the read, so a quiet read is resumed; the remote cluster keeps fetching meanwhile.
 */

import { ticketMs } from "../../base/auth/access.ts";
import { backoffMs } from "../../base/backoff.ts";
import { BoundedMap } from "../../base/bounded-map.ts";
import { type ErrorCode, HeadpondError, toHeadpondError } from "../../base/errors.ts";
import type { FileVersionId } from "../../base/ids.ts";
import type { Random } from "../../base/random.ts";
import { untilAborted } from "../../base/until-aborted.ts";
import type { MasterCalls } from "../../client/master-calls.ts";
import type { Clock } from "../../io/clock.ts";
import type { HttpClientRequest } from "../../io/http/client.ts";
import { ticketHeader } from "../../rpc/access-updates.ts";
import type { SiteRelay } from "../../rpc/master/sites.ts";
import { masterService } from "../../rpc/master-service.ts";
import { CallerError } from "../under-store.ts";

/** The part of a request that is the same for every relayed read. */
export type RelayedRequest = Required<Pick<HttpClientRequest, "headers" | "connectTimeoutMs" | "idleTimeoutMs">>;

export type RelayedRead = {
  readonly id: FileVersionId;
  /** Its ticket names the path whose store the remote cluster reads. */
  readonly path?: string;
  readonly signal: AbortSignal | undefined;
  /** The bytes that all attempts have delivered. */
  readonly doneBytes: () => number;
};

export type RelayedReadsParts = {
  readonly masters: Pick<MasterCalls, "call">;
  readonly clock: Clock;
  readonly random: Random;
  /** A read fails after this long without a byte. */
  readonly requestTimeoutMs: number;
};

/** The right to read one file. `ticket` is undefined if the remote cluster needs none. */
export type Permit = {
  readonly ticket: string | undefined;
  readonly relay: SiteRelay | undefined;
  readonly isPassedOn?: boolean | undefined;
};

type Ticket = { readonly permit: Promise<Permit>; readonly askedMs: number; readonly path: string | undefined };

/** Errors that another connection or worker may not have. */
const retriedCodes: ReadonlySet<ErrorCode> = new Set(["unavailable", "timeout", "corrupt", "overloaded", "no-space"]);
const ticketsMax = 4096;
const connectTimeoutMs = 2500;
const quietMs = 4000;
const retryMinMs = 20;
const retryMaxMs = 1000;

export class RelayedReads {
  readonly #parts: RelayedReadsParts;
  readonly #tickets = new BoundedMap<FileVersionId, Ticket>({ entriesMax: ticketsMax });

  constructor(parts: RelayedReadsParts) {
    this.#parts = parts;
  }

  /** Repeats `attempt`, which must continue where the previous one ended, until it succeeds or is refused. */
  async run<T>(
    { id, path, signal, doneBytes }: RelayedRead,
    attempt: (request: RelayedRequest) => Promise<T>,
  ): Promise<T> {
    const { clock, random, requestTimeoutMs } = this.#parts;
    const idleTimeoutMs = Math.min(quietMs, requestTimeoutMs / 4);
    let progressMs = clock.monotonicMs();
    for (let failures = 0; ; failures++) {
      const before = doneBytes();
      const ticket = this.#ticket(id, path);
      try {
        const { ticket: text } = await untilAborted(ticket.permit, signal);
        const headers = text === undefined ? {} : { [ticketHeader]: text };
        const connectMs = Math.min(connectTimeoutMs, idleTimeoutMs);
        return await attempt({ headers, connectTimeoutMs: connectMs, idleTimeoutMs });
      } catch (thrown) {
        if (thrown instanceof CallerError || signal?.aborted === true) throw thrown;
        const error = toHeadpondError(thrown);
        if (error.details?.["ticket"] === true) this.#forget(id, ticket);
        else if (!retriedCodes.has(error.code)) throw error;
        if (doneBytes() > before) [failures, progressMs] = [0, clock.monotonicMs()];
        if (clock.monotonicMs() - progressMs >= requestTimeoutMs) {
          const message = `no bytes came for ${requestTimeoutMs} ms: ${error.message}`;
          throw new HeadpondError("unavailable", message, { cause: error, outcome: "none" });
        }
      }
      await clock.sleep(backoffMs(failures, retryMinMs, retryMaxMs, random), signal);
    }
  }

  permitFor(id: FileVersionId): Promise<Permit> {
    return this.#ticket(id).permit;
  }

  /** A relay silently ignores a base whose pass is void, so this permit is never older than the file's. */
  permitForBase(base: FileVersionId, file: FileVersionId): Promise<Permit> {
    const { askedMs } = this.#ticket(file);
    if (this.#ticket(base).askedMs < askedMs) this.forget(base);
    return this.permitFor(base);
  }

  /** The next read of the file asks for a new permit. */
  forget(id: FileVersionId): void {
    this.#tickets.delete(id);
  }

  /** Concurrent reads share one request, which none of their signals can abort. */
  #ticket(id: FileVersionId, path?: string): Ticket {
    const { masters, clock } = this.#parts;
    const known = this.#tickets.get(id);
    const askedMs = clock.monotonicMs();
    if (known !== undefined && askedMs - known.askedMs < ticketMs && (path ?? known.path) === known.path) return known;
    const permit = masters
      .call(masterService.methods.describe, { id, ...(path && { path }) }, { readOnly: true })
      .then(({ ticket, site }) => ({ ticket, relay: site?.relay, isPassedOn: site?.isPassedOn }));
    const ticket = { permit, askedMs, path };
    this.#tickets.set(id, ticket);
    permit.catch(() => this.#forget(id, ticket));
    return ticket;
  }

  #forget(id: FileVersionId, ticket: Ticket): void {
    if (this.#tickets.get(id) === ticket) this.#tickets.delete(id);
  }
}
