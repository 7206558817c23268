/**
 * Timeouts and retries for bucket requests, independent of the protocol. Errors say whether the call may have taken
 * effect.
 *
 * Conflicts and transient errors are retried only briefly; the caller decides how long to persist. After a lost
 * response, "exists" may refer to an earlier attempt of the same call, so the caller reads the object back.
 */

import { cancellation, HeadpondError, throwIfCancelled, toHeadpondError } from "../../base/errors.ts";
import type { Random } from "../../base/random.ts";
import type { Clock } from "../../io/clock.ts";
import type { Disk } from "../../io/disk/disk.ts";
import { HttpClient } from "../../io/http/client.ts";
import type { HttpClientResponse } from "../../io/http/client-response.ts";
import type { Metrics } from "../../io/metrics.ts";
import type { OutboundSettings } from "../../io/outbound/settings.ts";
import { underStoreMetrics } from "../../under-store/metrics.ts";
import { neverConnected } from "../../under-store/object/requests.ts";
import { RequestGate, type RequestLimits } from "../../under-store/requests/gate.ts";
import { objectBytesMax } from "./shared-store.ts";

export type SharedBucketLimits = Pick<RequestLimits, "attemptsMax" | "backoffMinMs" | "backoffMaxMs" | "pauseMaxMs"> & {
  /** Timeout of a call including its retries, except for large files. */
  readonly callTimeoutMs: number;
};

export const sharedBucketLimitsDefault: SharedBucketLimits = {
  attemptsMax: 4,
  backoffMinMs: 20,
  backoffMaxMs: 500,
  pauseMaxMs: 2000,
  callTimeoutMs: 10_000,
};

/** Settings common to the buckets of all protocols. */
export type BucketSettings = {
  readonly outbound?: OutboundSettings | undefined;
  readonly requestsMax: number;
  readonly requestTimeoutMs: number;
};

export type BucketDependencies<Settings extends BucketSettings = BucketSettings> = {
  readonly settings: Settings;
  /** The disk with the files that `upload` reads and `download` writes. */
  readonly disk: Disk;
  readonly clock: Clock;
  readonly metrics: Metrics;
  readonly random: Random;
  readonly limits?: Partial<SharedBucketLimits>;
};

/** One call, with all its requests. */
export type BucketCall = {
  /** The call may have taken effect, although no response confirms it. */
  mayHaveHappened: boolean;
  readonly signal: AbortSignal;
};

export type PreparedRequest = {
  readonly url: string;
  /** The request target as sent, if it differs from the URL's normal form. */
  readonly target?: string;
  readonly headers: Readonly<Record<string, string>>;
  readonly body?: Uint8Array | AsyncIterable<Uint8Array>;
};

export type BucketRequest<T> = {
  readonly operation: string;
  /** The object's name. */
  readonly name: string;
  readonly call: BucketCall;
  readonly method: "GET" | "HEAD" | "PUT" | "POST" | "DELETE";
  /** Called for each attempt. */
  readonly prepare: () => Promise<PreparedRequest>;
  /** Interprets the response. Throws for a failure that may be retried. */
  readonly answer: (response: HttpClientResponse) => Promise<T>;
};

export class BucketRequests {
  readonly uri: string;
  readonly gate: RequestGate;
  readonly http: HttpClient;
  readonly countRead: (bytes: number) => void;
  readonly #options: BucketDependencies;
  readonly #limits: SharedBucketLimits;
  readonly #stop = new AbortController();

  constructor(uri: string, options: BucketDependencies) {
    const { settings, clock, metrics, random, limits } = options;
    const { outbound, requestsMax } = settings;
    this.uri = uri;
    this.#options = options;
    this.#limits = { ...sharedBucketLimitsDefault, ...limits };
    const { attemptsMax, backoffMinMs, backoffMaxMs, pauseMaxMs } = this.#limits;
    const counters = underStoreMetrics(metrics);
    this.countRead = (bytes) => counters.readBytes(bytes, { store: uri });
    this.gate = new RequestGate({
      clock,
      random,
      metrics: counters,
      store: uri,
      limits: { requestsMax, attemptsMax, backoffMinMs, backoffMaxMs, pauseMaxMs },
    });
    this.http = new HttpClient({ clock, outbound, limits: { connectionsPerOriginMax: requestsMax } });
  }

  get closing(): AbortSignal {
    return this.#stop.signal;
  }

  async close(): Promise<void> {
    this.#stop.abort(new HeadpondError("cancelled", `${this.uri} is closed`));
    await this.http.close();
  }

  /** Runs a call within the timeout, and translates its errors to those of the shared store interface. */
  async run<T>(
    what: string,
    name: string,
    signal: AbortSignal | undefined,
    body: (call: BucketCall) => Promise<T>,
    timeoutMs: number = this.#limits.callTimeoutMs,
  ): Promise<T> {
    const { uri } = this;
    const { clock } = this.#options;
    throwIfCancelled(signal);
    throwIfCancelled(this.#stop.signal);
    const timeout = new AbortController();
    const late = new HeadpondError("unavailable", `${uri}: ${what} ${name}: no answer within ${timeoutMs} ms`);
    const timer = Number.isFinite(timeoutMs) ? clock.timer(timeoutMs, () => timeout.abort(late)) : undefined;
    const signals = [timeout.signal, this.#stop.signal, ...(signal === undefined ? [] : [signal])];
    const call: BucketCall = { mayHaveHappened: false, signal: AbortSignal.any(signals) };
    try {
      return await body(call);
    } catch (error) {
      const outcome = call.mayHaveHappened ? "unknown" : "none";
      if (call.signal.aborted) {
        const { code, message } = cancellation(call.signal);
        throw new HeadpondError(code, message, { cause: error, outcome });
      }
      const ours = toHeadpondError(error);
      const isKept = ["no-space", "denied", "cancelled", "unsupported", "invalid", "corrupt"].includes(ours.code);
      const text = `${uri}: ${what} ${name}: ${ours.message}`;
      throw new HeadpondError(isKept ? ours.code : "unavailable", text, { cause: error, outcome });
    } finally {
      timer?.clear();
    }
  }

  /** Sends one request, with retries, until it is answered. */
  send<T>({ operation, name, call, method, prepare, answer }: BucketRequest<T>): Promise<T> {
    const { uri } = this;
    const { requestTimeoutMs } = this.#options.settings;
    return this.gate.run(operation, call.signal, async () => {
      const request = await prepare();
      try {
        const response = await this.http.request({
          ...request,
          method,
          signal: call.signal,
          idleTimeoutMs: requestTimeoutMs,
          connectTimeoutMs: requestTimeoutMs,
        });
        return await answer(response);
      } catch (error) {
        const ours = toHeadpondError(error);
        const isOfNetwork = ours.code === "unavailable" || ours.code === "timeout";
        const changes = method !== "GET" && method !== "HEAD";
        if (changes && (call.signal.aborted || (isOfNetwork && !neverConnected(error)))) call.mayHaveHappened = true;
        if (!isOfNetwork) throw ours;
        throw new HeadpondError("under-store", `${uri}: ${name}: ${ours.message}`, { cause: error });
      }
    });
  }

  /** The whole content of an object. Throws `corrupt` for one that is too large. */
  async bytesOf(response: HttpClientResponse, name: string): Promise<Uint8Array> {
    const { lengthBytes = 0 } = response;
    if (lengthBytes > objectBytesMax) {
      throw new HeadpondError("corrupt", `${name} has ${lengthBytes} bytes, more than ${objectBytesMax}`);
    }
    const bytes = await response.bytes(objectBytesMax);
    this.countRead(bytes.length);
    return new Uint8Array(bytes.buffer, bytes.byteOffset, bytes.length);
  }
}
