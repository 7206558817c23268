/**
 * Sends object store requests through the HTTP client. Each attempt is authenticated separately and admitted by the
 * store's `RequestGate`, and error responses become `HeadpondError`s. `Attempts` records whether a write whose response
 * was lost may have taken effect.
 */

import { HeadpondError, toHeadpondError } from "../../base/errors.ts";
import { MiB } from "../../base/units.ts";
import type { HttpClient, HttpClientRequest } from "../../io/http/client.ts";
import type { HttpClientResponse } from "../../io/http/client-response.ts";
import type { RequestGate } from "../requests/gate.ts";
import { requested } from "../requests/range-reader.ts";
import { type PartUploads, sendTimeoutMs } from "./part-uploads.ts";

/** State shared by all attempts at one write. */
export type Attempts = {
  /** An attempt may have taken effect although no response confirmed it. */
  mayHaveHappened: boolean;
};

export type ObjectRequest = Pick<HttpClientRequest, "method" | "url" | "headers" | "body">;
export type ObjectResponse = Pick<HttpClientResponse, "status" | "headers"> & { readonly body: string };

export type ObjectRequestsDependencies = {
  readonly gate: RequestGate;
  /** Closed with the store. */
  readonly http: HttpClient;
  readonly uploads: PartUploads;
  readonly requestTimeoutMs: number;
  /** Adds credentials or a signature. */
  readonly authenticate: (request: ObjectRequest) => Promise<ObjectRequest>;
  /** `sent` is the authenticated request. */
  readonly error: (answer: ObjectResponse, key: string, sent: ObjectRequest) => HeadpondError;
};

/** Large enough for a listing page. */
const responseBytesMax = 32 * MiB;

export class ObjectRequests {
  readonly gate: RequestGate;
  readonly uploads: PartUploads;
  readonly #deps: ObjectRequestsDependencies;

  constructor(dependencies: ObjectRequestsDependencies) {
    const { gate } = dependencies;
    this.gate = gate;
    this.uploads = dependencies.uploads;
    this.#deps = dependencies;
  }

  /** Sends a request, with retries, until the response has one of `statuses`. */
  call(
    operation: string,
    key: string,
    request: () => ObjectRequest,
    signal: AbortSignal | undefined,
    statuses: readonly number[] = [200],
  ): Promise<ObjectResponse> {
    return this.gate.run(operation, signal, () => this.once(key, request(), signal, statuses));
  }

  /** One attempt. The caller holds a slot of the gate. */
  async once(
    key: string,
    request: ObjectRequest,
    signal: AbortSignal | undefined,
    statuses: readonly number[],
    attempts?: Attempts,
  ): Promise<ObjectResponse> {
    const sent = await this.#deps.authenticate(request);
    let answer: ObjectResponse;
    try {
      const response = await this.#send(sent, signal);
      const { status, headers } = response;
      answer = { status, headers, body: await response.text(responseBytesMax) };
    } catch (error) {
      if (attempts !== undefined && !neverSent(error)) attempts.mayHaveHappened = true;
      return await requested(() => Promise.reject(error as Error));
    }
    // A success may turn out to be malformed, and a proxy may return these errors after the store has applied the write.
    const mayBeApplied = answer.status < 300 || answer.status >= 500 || answer.status === 408;
    if (attempts !== undefined && mayBeApplied) attempts.mayHaveHappened = true;
    if (statuses.includes(answer.status)) return answer;
    throw this.#deps.error(answer, key, sent);
  }

  /** For bulk reads: resolves once the headers arrive, with any status. `refused` converts an error response. */
  async get(
    key: string,
    request: ObjectRequest,
    signal: AbortSignal | undefined,
  ): Promise<{ readonly response: HttpClientResponse; readonly refused: (answer: ObjectResponse) => HeadpondError }> {
    const sent = await this.#deps.authenticate(request);
    return { response: await this.#send(sent, signal), refused: (answer) => this.#deps.error(answer, key, sent) };
  }

  async close(): Promise<void> {
    await this.#deps.http.close();
  }

  #send(request: ObjectRequest, signal: AbortSignal | undefined): Promise<HttpClientResponse> {
    const idleTimeoutMs = sendTimeoutMs(
      this.#deps.requestTimeoutMs,
      request.body instanceof Uint8Array ? request.body.length : 0,
    );
    return this.#deps.http.request({ ...request, idleTimeoutMs, signal });
  }
}

/** Whether the request cannot have reached the store. */
export function neverSent(error: unknown): boolean {
  return neverConnected(error) || toHeadpondError(error).code === "invalid";
}

/** Whether no connection was made. */
export function neverConnected(error: unknown): boolean {
  for (let at = error; at !== undefined && at !== null; at = (at as { readonly cause?: unknown }).cause) {
    const { code } = at as { readonly code?: string };
    if (code === "ECONNREFUSED" || code === "ENOTFOUND" || code === "EAI_AGAIN" || code === "EHOSTUNREACH") return true;
  }
  return false;
}
