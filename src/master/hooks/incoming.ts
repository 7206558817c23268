/**
 * `POST /hooks/NAME` at any master: a store says what has changed, and it is looked at. The answer comes after the look, so a sender that hears of a failure, or of nothing, tells it again;
 * no message is kept here. One that was told before is not looked at again.
 *
 * | answer | |
 * |---|---|
 * | 200 | looked at, or known |
 * | 400, 413, 415 | no such message: of who has shown the secret |
 * | 401 | whatever comes without it |
 * | 429, 503 | come again, as `Retry-After` says |
 */

import { type Audit, isRefusal } from "../../base/auth/audit.ts";
import { CallerRates } from "../../base/auth/caller-rates.ts";
import { errorTable, HeadpondError, toHeadpondError } from "../../base/errors.ts";
import type { HttpRequest } from "../../io/http/request.ts";
import type { HttpResponse } from "../../io/http/response.ts";
import type { Metrics } from "../../io/metrics.ts";
import type { Leadership } from "../leader/leadership.ts";
import { looksFor } from "./change-notices.ts";
import type { HookStore } from "./hook-store.ts";
import { type LeaderRefresh, notNow } from "./leader-refresh.ts";
import { SeenMessages } from "./seen-messages.ts";
import { type SenderDependencies, Senders } from "./senders.ts";
import { isSigned, type Proof, proveBySecret, proveBySignature, shownSecrets } from "./verify.ts";

export const hooksPath = "/hooks/";

/** A batch of Event Grid has 1 MB at most, a message of SNS 256 KB. */
const bodyBytesMax = 1024 * 1024;
/** Of who has yet to prove, by a signature of the body, that he may send any. */
const unprovenBytesMax = 64 * 1024;
/** EventBridge waits for five seconds, versitygw for three: who hears nothing would tell it again. */
const patienceMs = 2500;
const requestsPerSecond = 200;
const refusalsPerSecond = 10;

export type IncomingDependencies = SenderDependencies & {
  readonly book: HookStore;
  readonly leadership: Leadership;
  readonly looks: LeaderRefresh;
  readonly audit: Audit;
  /** Whether refusals are recorded. */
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
    const count = metrics.counter(
      "headpond_hook_messages_total",
      "Messages of stores that came by webhooks, by what was answered",
      ["hook", "outcome"],
    );
    this.#count = (hook, outcome) => count(1, { hook, outcome });
  }

  async serve(request: HttpRequest, response: HttpResponse): Promise<void> {
    const name = request.path.slice(hooksPath.length);
    const origin = request.method === "OPTIONS" ? request.headers["webhook-request-origin"] : undefined;
    if (request.method !== "POST" && origin === undefined) {
      const error = new HeadpondError("unsupported", "webhooks are called by POST");
      return response.error(error, 405, { allow: "POST" });
    }
    const read = bodyOf(request);
    let proven = false;
    try {
      const proof = await this.#prove(name, request, read);
      proven = true;
      this.#take(this.#rates, name, `webhook ${name} is called more than ${requestsPerSecond} times a second`);
      // https://github.com/cloudevents/spec/blob/main/cloudevents/http-webhook.md, 4: the sender asks whether it may send.
      if (origin !== undefined) {
        const allowed = { "webhook-allowed-origin": origin, "webhook-allowed-rate": "*", allow: "POST" };
        return response.empty(200, allowed);
      }
      const answer = await this.#answer(name, request, proof, read);
      this.#count(name, "ok");
      response.json(200, answer);
    } catch (thrown) {
      const error = toHeadpondError(thrown);
      // Of a name that nobody has there is no series.
      this.#count(proven ? name : "", error.code);
      if (isRefusal(error.code) && this.#deps.isAudited()) {
        const entry = { door: "hooks", action: "tell", target: name.slice(0, 64), outcome: error.code };
        this.#deps.audit.record({ caller: "anonymous", from: request.remote, ...entry });
      }
      const status = error.details?.["status"];
      response.error(error, typeof status === "number" ? status : errorTable[error.code].httpStatus);
    }
  }

  async #answer(name: string, request: HttpRequest, proof: Proof, read: ReadBody): Promise<unknown> {
    const { leadership, looks, clock } = this.#deps;
    checkType(request);
    const token = /^bearer\s+(ey\S+)$/i.exec(request.headers["authorization"] ?? "")?.[1];
    const message = await this.#senders.read(proof.hook, parseBody(await read(bodyBytesMax)), token);
    const id = proof.id ?? message.id;
    if (id !== undefined && this.#seen.has(name, id)) return { known: true };
    const found = looksFor(message.changes, proof.hook.path, {
      mounts: () => leadership.mounts(),
      mountOf: (path) => leadership.mountOf(path),
    });
    const patience = new AbortController();
    try {
      const late = clock.sleep(patienceMs, patience.signal).then(() => {
        throw new HeadpondError("timeout", `the look takes longer than ${patienceMs} ms, and goes on`);
      });
      await Promise.race([looks.look(name, found, patienceMs), late]);
    } catch (error) {
      // Whatever it is, it is not the sender's fault.
      throw notNow(toHeadpondError(error));
    } finally {
      patience.abort();
    }
    if (id !== undefined) this.#seen.add(name, id);
    return message.reply ?? { looks: found.length };
  }

  /** Rejects with `unauthenticated`. Who is refused is refused by the newest state: the webhook may just have been made. */
  async #prove(name: string, request: HttpRequest, read: ReadBody): Promise<Proof> {
    const { book, leadership, nowMs } = this.#deps;
    const { headers, query } = request;
    const shown = shownSecrets(headers, query);
    const body = isSigned(headers) ? await read(unprovenBytesMax) : undefined;
    const prove = (): Proof | undefined => {
      const proof = proveBySecret(book, name, shown);
      if (proof !== undefined || body === undefined) return proof;
      return proveBySignature(book, name, { headers, body, nowMs: nowMs() });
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
      throw new HeadpondError("overloaded", `${what}: come again later`, {
        details: toHeadpondError(error).details ?? {},
      });
    }
  }
}

type ReadBody = (bytesMax: number) => Promise<Buffer>;

/** Once, however often it is asked for. */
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
  return new HeadpondError("invalid", `the body has more than ${bytesMax} bytes: tell fewer changes at once`, {
    details: { status: 413 },
  });
}

/** SNS says `text/plain` of its JSON. */
function checkType({ headers }: HttpRequest): void {
  const refuse = (message: string): never => {
    throw new HeadpondError("invalid", message, { details: { status: 415 } });
  };
  const coding = headers["content-encoding"] ?? "identity";
  if (coding.toLowerCase() !== "identity") refuse(`the body comes as ${coding.slice(0, 32)}: send it uncompressed`);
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
    throw new HeadpondError("invalid", "the body is not JSON in UTF-8, or not all of it", { cause: error });
  }
}
