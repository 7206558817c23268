/** The Kubernetes API, as the pod's service account. Import it lazily: the client library is larger than most commands. */

import { ApiException, AppsV1Api, CoreV1Api, KubeConfig, type RequestContext } from "@kubernetes/client-node";
import { HeadpondError } from "../base/errors.ts";
import { parseJson } from "../base/lenient.ts";
import { untilAborted } from "../base/until-aborted.ts";
import type { Clock } from "../io/clock.ts";
import { timeoutSignal } from "../io/timeout-signal.ts";

/** The client library has no timeout, and one stalled request would stop its caller. */
const requestMsMax = 30_000;
/** A pool of connections is used for this long. The next one has the present CA, and no dead connection. */
const poolMs = 20_000;

export type Kubernetes = {
  readonly config: KubeConfig;
  readonly core: CoreV1Api;
  readonly apps: AppsV1Api;
  /** The pod's namespace. */
  readonly namespace: string;
};

/** Throws `unsupported` outside a pod, or in one without a service account token. */
export function connectToKubernetes(): Kubernetes {
  const config = new KubeConfig();
  config.loadFromCluster();
  const namespace = config.getContextObject(config.getCurrentContext())?.namespace;
  if (namespace === undefined) {
    throw new HeadpondError(
      "unsupported",
      "the Kubernetes API is available only in a pod that mounts its service account token (automountServiceAccountToken)",
    );
  }
  return { config, core: config.makeApiClient(CoreV1Api), apps: config.makeApiClient(AppsV1Api), namespace };
}

/** The library opens a TLS connection for each request, and leaves it open for seconds. This makes requests share them. */
export function reuseConnections({ config }: Kubernetes, clock: Clock): void {
  const authenticate = config.applySecurityAuthentication.bind(config);
  let pool: { readonly dispatcher: ReturnType<RequestContext["getDispatcher"]>; readonly sinceMs: number } | undefined;
  config.applySecurityAuthentication = async (request) => {
    await authenticate(request);
    const nowMs = clock.monotonicMs();
    if (pool === undefined || nowMs - pool.sinceMs >= poolMs)
      pool = { dispatcher: request.getDispatcher(), sinceMs: nowMs };
    if (pool.dispatcher !== undefined) request.setDispatcher(pool.dispatcher);
  };
}

/** Awaits a request of the client library, with a timeout. Throws the result of `kubernetesError`. */
export async function callKubernetes<T>(clock: Clock, action: string, request: Promise<T>): Promise<T> {
  using deadline = timeoutSignal(clock, requestMsMax, { message: "the API server did not respond" });
  try {
    return await untilAborted(request, deadline.signal);
  } catch (error) {
    throw kubernetesError(action, error);
  }
}

/** Translates an error of the client library. `action` completes "cannot …", e.g. `read the Node gpu-1`. */
export function kubernetesError(action: string, error: unknown): HeadpondError {
  if (!(error instanceof ApiException)) {
    const { message, cause } = error as Error;
    const reason = cause instanceof Error ? cause.message : message;
    return new HeadpondError("unavailable", `cannot ${action}: ${reason}`, { cause: error });
  }
  const codes = {
    400: "invalid",
    401: "unauthenticated",
    403: "denied",
    404: "not-found",
    409: "already-exists",
    422: "invalid",
  } as const;
  const message = `cannot ${action}: ${statusMessage(error.body) ?? `status ${error.code}`}`;
  return new HeadpondError(codes[error.code as keyof typeof codes] ?? "unavailable", message, { cause: error });
}

/** The API server's explanation, from a `Status` object or its JSON text. */
function statusMessage(body: unknown): string | undefined {
  const status = typeof body === "string" ? parseJson(body) : body;
  return (status as { readonly message?: string } | null | undefined)?.message;
}
