/**
 * Serves `POST /hooks/NAME` on any master: an under store reports changes, and the leader refreshes those paths. The
 * response follows the refresh, so the sender retries after a failure or timeout. No message is stored here, and
 * duplicates are not processed again.
 *
 * | status | meaning |
 * |---|---|
 * | 200 | refreshed, or a duplicate |
 * | 400, 413, 415 | malformed message from an authenticated sender |
 * | 401 | missing or wrong secret |
 * | 429, 503 | retry after `Retry-After` |
 */

import { type Audit, isRefusal } from "../../base/auth/audit.ts";
import { CallerRates } from "../../base/auth/caller-rates.ts";
import { errorTable, HeadpondError, toHeadpondError } from "../../base/errors.ts";
import type { HttpRequest } from "../../io/http/request.ts";
import type { HttpResponse } from "../../io/http/response.ts";
import type { Metrics } from "../../io/metrics.ts";
import { directoriesOf } from "../hub/names.ts";
import type { Leadership } from "../leader/leadership.ts";
import { pathsToRefresh } from "./change-notices.ts";
import type { HookStore } from "./hook-store.ts";
import { type LeaderRefresh, notNow } from "./leader-refresh.ts";
import { SeenMessages } from "./seen-messages.ts";
import { type SenderDependencies, Senders } from "./senders.ts";
import { isSigned, type Proof, proveBySecret, proveBySignature, shownSecrets } from "./verify.ts";

export const hooksPath = "/hooks/";

/** An Event Grid batch is at most 1 MB, an SNS message 256 KB. */
const bodyBytesMax = 1024 * 1024;
/** Limit for a body that must be read before its signature can authenticate the sender. */
const unprovenBytesMax = 64 * 1024;
/** Respond before senders time out and resend: EventBridge after five seconds, versitygw after three. */
const refreshTimeoutMs = 2500;
const requestsPerSecond = 200;
const refusalsPerSecond = 10;

export type IncomingDependencies = SenderDependencies & {
  readonly store: HookStore;
  readonly leadership: Leadership;
  readonly leaderRefresh: LeaderRefresh;
  readonly audit: Audit;
  /** Whether refusals go to the audit log. */
  readonly isAudited: () => boolean;
  readonly metrics: Metrics;
};

export class IncomingHooks {
  readonly #deps: IncomingDependencies;
  readonly #rates: CallerRates;
  readonly #refusals: CallerRates;
  readonly #seen: SeenMessages;
  readonly #senders: Senders;
  readonly #count: (hook: string, outcome: string) => void;

  constructor(dependencies: IncomingDependencies) {
    this.#deps = dependencies;
    const { clock, metrics } = dependencies;
    this.#rates = new CallerRates(requestsPerSecond, () => clock.monotonicMs());
    this.#refusals = new CallerRates(refusalsPerSecond, () => clock.monotonicMs());
    this.#seen = new SeenMessages(clock);
    this.#senders = new Senders(dependencies);
    const count = metrics.counter("headpond_hook_messages_total", "Incoming webhook messages, by outcome", [
      "hook",
      "outcome",
    ]);
    this.#count = (hook, outcome) => count(1, { hook, outcome });
  }

  async serve(request: HttpRequest, response: HttpResponse): Promise<void> {
    const name = request.path.slice(hooksPath.length);
    const origin = request.method === "OPTIONS" ? request.headers["webhook-request-origin"] : undefined;
    if (request.method !== "POST" && origin === undefined) {
      const error = new HeadpondError("unsupported", "webhooks accept only POST");
      return response.error(error, 405, { allow: "POST" });
    }
    const read = bodyOf(request);
    let proven = false;
    try {
      const proof = await this.#authenticate(name, request, read);
      proven = true;
      this.#take(this.#rates, name, `webhook ${name} is called more than ${requestsPerSecond} times a second`);
      // Validation handshake: https://github.com/cloudevents/spec/blob/main/cloudevents/http-webhook.md, section 4.
      if (origin !== undefined) {
        const allowed = { "webhook-allowed-origin": origin, "webhook-allowed-rate": "*", allow: "POST" };
        return response.empty(200, allowed);
      }
      const reply = await this.#handle(name, request, proof, read);
      this.#count(name, "ok");
      response.json(200, reply);
    } catch (thrown) {
      const error = toHeadpondError(thrown);
      // Unauthenticated names must not create metric series.
      this.#count(proven ? name : "", error.code);
      if (isRefusal(error.code) && this.#deps.isAudited()) {
        const entry = { door: "hooks", action: "tell", target: name.slice(0, 64), outcome: error.code };
        this.#deps.audit.record({ caller: "anonymous", from: request.remote, ...entry });
      }
      const status = error.details?.["status"];
      response.error(error, typeof status === "number" ? status : errorTable[error.code].httpStatus);
    }
  }

  async #handle(name: string, request: HttpRequest, proof: Proof, read: ReadBody): Promise<unknown> {
    const { leadership, leaderRefresh, clock } = this.#deps;
    checkType(request);
    const token = /^bearer\s+(ey\S+)$/i.exec(request.headers["authorization"] ?? "")?.[1];
    const message = await this.#senders.read(proof.hook, parseBody(await read(bodyBytesMax)), token);
    const id = proof.id ?? message.id;
    if (id !== undefined && this.#seen.has(name, id)) return { known: true };
    const found = pathsToRefresh(message.changes, proof.hook.path, {
      mounts: () => leadership.mounts(),
      mountOf: (path) => leadership.mountOf(path),
      hubDirectories: (repository) => directoriesOf(repository, leadership),
    });
    const timeout = new AbortController();
    try {
      const late = clock.sleep(refreshTimeoutMs, timeout.signal).then(() => {
        throw new HeadpondError("timeout", `the refresh is still running after ${refreshTimeoutMs} ms`);
      });
      await Promise.race([leaderRefresh.refresh(name, found, refreshTimeoutMs), late]);
    } catch (error) {
      // No error here is the sender's fault.
      throw notNow(toHeadpondError(error));
    } finally {
      timeout.abort();
    }
    if (id !== undefined) this.#seen.add(name, id);
    return message.reply ?? { looks: found.length };
  }

  /** Rejects with `unauthenticated`, but only after checking the latest state: the webhook may be new. */
  async #authenticate(name: string, request: HttpRequest, read: ReadBody): Promise<Proof> {
    const { store, leadership, nowMs } = this.#deps;
    const { headers, query } = request;
    const shown = shownSecrets(headers, query);
    const body = isSigned(headers) ? await read(unprovenBytesMax) : undefined;
    const prove = (): Proof | undefined => {
      const proof = proveBySecret(store, name, shown);
      if (proof !== undefined || body === undefined) return proof;
      return proveBySignature(store, name, { headers, body, nowMs: nowMs() });
    };
    const proof = prove();
    if (proof !== undefined) return proof;
    const newer = shown.length === 0 && body === undefined ? undefined : leadership.barrier({});
    if (newer === undefined) throw this.#refusal(request.remote);
    await newer.catch((error: unknown) => {
      throw notNow(toHeadpondError(error));
    });
    const later = prove();
    if (later === undefined) throw this.#refusal(request.remote);
    return later;
  }

  #refusal(remote: string): HeadpondError {
    const host = remote.replace(/:\d+$/, "");
    this.#take(this.#refusals, host, "too many requests without the right secret");
    return new HeadpondError("unauthenticated", "this needs the secret of a webhook: see `headpond hooks add --help`");
  }

  #take(rates: CallerRates, name: string, what: string): void {
    try {
      rates.take({ name, isPart: false });
    } catch (error) {
      throw new HeadpondError("overloaded", `${what}: retry later`, {
        details: toHeadpondError(error).details ?? {},
      });
    }
  }
}

type ReadBody = (bytesMax: number) => Promise<Buffer>;

/** Reads the body at most once. */
function bodyOf(request: HttpRequest): ReadBody {
  let body: Buffer | undefined;
  return async (bytesMax) => {
    if (body !== undefined) return body;
    const pieces: Uint8Array[] = [];
    let bytes = request.lengthBytes ?? 0;
    if (bytes > bytesMax) throw tooLarge(bytesMax);
    bytes = 0;
    for await (const piece of request.stream(Number.POSITIVE_INFINITY)) {
      bytes += piece.length;
      if (bytes > bytesMax) throw tooLarge(bytesMax);
      pieces.push(piece);
    }
    body = Buffer.concat(pieces);
    return body;
  };
}

function tooLarge(bytesMax: number): HeadpondError {
  return new HeadpondError("invalid", `the body has more than ${bytesMax} bytes: send fewer changes per message`, {
    details: { status: 413 },
  });
}

/** SNS labels its JSON `text/plain`. */
function checkType({ headers }: HttpRequest): void {
  const refuse = (message: string): never => {
    throw new HeadpondError("invalid", message, { details: { status: 415 } });
  };
  const coding = headers["content-encoding"] ?? "identity";
  if (coding.toLowerCase() !== "identity")
    refuse(`the body is encoded as ${coding.slice(0, 32)}: send it uncompressed`);
  const type = headers["content-type"] ?? "application/json";
  if (!/^(?:text\/plain|application\/(?:[\w.-]+\+)?json)\s*(?:;|$)/i.test(type)) {
    refuse(`the content type is ${JSON.stringify(type.slice(0, 64))}, not application/json`);
  }
  const charset = /charset\s*=\s*"?([\w-]+)/i.exec(type)?.[1] ?? "utf-8";
  if (!/^(?:utf-?8|us-ascii)$/i.test(charset)) refuse(`the body is in ${charset.slice(0, 32)}: send JSON in UTF-8`);
}

function parseBody(body: Uint8Array): unknown {
  try {
    return JSON.parse(new TextDecoder("utf-8", { fatal: true }).decode(body)) as unknown;
  } catch (error) {
    throw new HeadpondError("invalid", "the body is not JSON in UTF-8, or is truncated", { cause: error });
  }
}
