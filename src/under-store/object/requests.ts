/**
 * Requests to a store of objects by its own protocol, through our HTTP client: each is let in anew, watched by the gate of its place, and its refusal
 * becomes an error of ours. An answer that was lost says nothing: `Attempts` remember whether a change may have happened all the same.
 */

import { HeadpondError, toHeadpondError } from "../../base/errors.ts";
import { MiB } from "../../base/units.ts";
import type { HttpClient, HttpClientRequest } from "../../io/http/client.ts";
import type { HttpClientResponse } from "../../io/http/client-response.ts";
import type { RequestGate } from "../requests/gate.ts";
import { requested } from "../requests/range-reader.ts";

/** Several attempts at one change. */
export type Attempts = {
  /** It may have taken effect, though no answer says so. */
  mayHaveHappened: boolean;
};

export type ObjectRequest = Pick<HttpClientRequest, "method" | "url" | "headers" | "body">;
export type ObjectAnswer = Pick<HttpClientResponse, "status" | "headers"> & { readonly body: string };

export type ObjectRequestsDependencies = {
  readonly gate: RequestGate;
  /** Closed with the store. */
  readonly http: HttpClient;
  readonly requestTimeoutMs: number;
  /** Adds what lets the request in. */
  readonly letIn: (request: ObjectRequest) => Promise<ObjectRequest>;
  /** `sent`: as it was let in. */
  readonly error: (answer: ObjectAnswer, key: string, sent: ObjectRequest) => HeadpondError;
};

/** Of a page of a listing. */
const answerBytesMax = 32 * MiB;

export class ObjectRequests {
  readonly gate: RequestGate;
  readonly #http: HttpClient;
  readonly #requestTimeoutMs: number;
  readonly #letIn: ObjectRequestsDependencies["letIn"];
  readonly #error: ObjectRequestsDependencies["error"];

  constructor({ gate, http, requestTimeoutMs, letIn, error }: ObjectRequestsDependencies) {
    this.gate = gate;
    this.#http = http;
    this.#requestTimeoutMs = requestTimeoutMs;
    this.#letIn = letIn;
    this.#error = error;
  }

  /** One request until it is answered with one of `statuses`. */
  call(
    operation: string,
    key: string,
    request: () => ObjectRequest,
    signal: AbortSignal | undefined,
    statuses: readonly number[] = [200],
  ): Promise<ObjectAnswer> {
    return this.gate.run(operation, signal, () => this.once(key, request(), signal, statuses));
  }

  /** One attempt, within a turn of the gate. */
  async once(
    key: string,
    request: ObjectRequest,
    signal: AbortSignal | undefined,
    statuses: readonly number[],
    attempts?: Attempts,
  ): Promise<ObjectAnswer> {
    const sent = await this.#letIn(request);
    let answer: ObjectAnswer;
    try {
      const response = await this.#send(sent, signal);
      const { status, headers } = response;
      answer = { status, headers, body: await response.text(answerBytesMax) };
    } catch (error) {
      if (attempts !== undefined && !neverSent(error)) attempts.mayHaveHappened = true;
      return await requested(() => Promise.reject(error as Error));
    }
    if (statuses.includes(answer.status)) return answer;
    // It may come from between us and the store, after that has done it.
    if (attempts !== undefined && (answer.status >= 500 || answer.status === 408)) attempts.mayHaveHappened = true;
    throw this.#error(answer, key, sent);
  }

  /** For bulk reads: the head of the answer, whatever its status. `refused` gives the error for it. */
  async get(
    key: string,
    request: ObjectRequest,
    signal: AbortSignal | undefined,
  ): Promise<{ readonly response: HttpClientResponse; readonly refused: (answer: ObjectAnswer) => HeadpondError }> {
    const sent = await this.#letIn(request);
    return { response: await this.#send(sent, signal), refused: (answer) => this.#error(answer, key, sent) };
  }

  async close(): Promise<void> {
    await this.#http.close();
  }

  #send(request: ObjectRequest, signal: AbortSignal | undefined): Promise<HttpClientResponse> {
    return this.#http.request({ ...request, idleTimeoutMs: this.#requestTimeoutMs, signal });
  }
}

/** Whether the request cannot have reached the store. */
export function neverSent(error: unknown): boolean {
  for (let at = error; at !== undefined && at !== null; at = (at as { readonly cause?: unknown }).cause) {
    const { code } = at as { readonly code?: string };
    if (code === "ECONNREFUSED" || code === "ENOTFOUND" || code === "EAI_AGAIN" || code === "EHOSTUNREACH") return true;
  }
  return toHeadpondError(error).code === "invalid";
}
