/** The SDK's interface to the masters: calls that find the leader. Implemented by `rpc/cluster-client.ts`. */

import { HeadpondError } from "../base/errors.ts";
import type { ReadFrom } from "../base/masters.ts";
import type { Method, StreamMethod } from "../rpc/method.ts";

/** Options of every call. */
export type CallOptions = {
  /** Aborts the call with `cancelled`, or with `timeout` if the signal comes from `AbortSignal.timeout`. */
  readonly signal?: AbortSignal;
  /** Timeout in milliseconds, including retries. Default: the `timeoutMs` of `connect` (30,000). */
  readonly timeoutMs?: number;
  /**
   * Marks a long operation: one attempt may use the whole timeout, while finding a master is still limited by the
   * timeout of `connect`.
   * @internal
   */
  readonly isLong?: boolean;
};

export type MasterCallOptions = CallOptions & {
  /** The request is safe to resend when its outcome is unknown. */
  readonly retryUnknown?: boolean;
  /** The request changes nothing: it is safe to resend, and never fails with `unknown-outcome`. */
  readonly readOnly?: boolean;
  /** The master that serves a read. Default: the leader. */
  readonly from?: ReadFrom;
};

export type MasterStreamOptions = CallOptions & { readonly from?: ReadFrom; readonly mayRestart?: boolean };

export interface MasterCalls {
  /**
   * The cluster that the replies, and so their version ids, come from.
   * @internal
   */
  readonly clusterId?: string | undefined;
  /** Sends one request and returns its reply. Resends it unchanged after reconnects and redirects. */
  call<Request, Reply>(
    method: Method<Request, Reply>,
    request: NoInfer<Request>,
    options?: MasterCallOptions,
  ): Promise<Reply>;
  /** Sends one request and yields items until the server ends the stream. Leaving the loop cancels it. */
  openStream<Request, Item>(
    method: StreamMethod<Request, Item>,
    request: NoInfer<Request>,
    options?: MasterStreamOptions,
  ): AsyncIterable<Item>;
  close(): Promise<void>;
}

/** Wraps `masters` to reject paths with lone surrogates, which UTF-8 encoding would turn into a different path. */
export function withCheckedPaths(masters: MasterCalls): MasterCalls {
  return {
    // Not async: that would add two promises to every call.
    call: (method, request, options) => {
      const problem = pathProblem(request);
      return problem === undefined ? masters.call(method, request, options) : Promise.reject(problem);
    },
    openStream: (method, request, options) => {
      const problem = pathProblem(request);
      if (problem !== undefined) throw problem;
      return masters.openStream(method, request, options);
    },
    close: () => masters.close(),
  };
}

/** Wraps `masters` so that listings, which have no deadline, give up on a silent under store. */
export function withStoreTimeout(masters: MasterCalls, timeoutMs: number | undefined): MasterCalls {
  if (timeoutMs === undefined) return masters;
  return {
    call: (method, request, options) => masters.call(method, request, options),
    openStream: (method, request, options) => {
      const waitsForStore = method.name === "list";
      return masters.openStream(
        method,
        waitsForStore ? { ...request, storeTimeoutMs: Math.ceil(timeoutMs) } : request,
        options,
      );
    },
    close: () => masters.close(),
  };
}

function pathProblem(request: unknown): HeadpondError | undefined {
  const { path, from, to } = request as { path?: unknown; from?: unknown; to?: unknown };
  return textProblem(path) ?? textProblem(from) ?? textProblem(to);
}

function textProblem(text: unknown): HeadpondError | undefined {
  if (typeof text !== "string" || text.isWellFormed()) return undefined;
  return new HeadpondError("invalid", `path ${JSON.stringify(text.slice(0, 80))} is not valid Unicode`);
}
