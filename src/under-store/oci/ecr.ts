/** Gets a registry password from ECR's `GetAuthorizationToken`, with the credential chain that `s3://` mounts use. */

import { ECRClient, GetAuthorizationTokenCommand } from "@aws-sdk/client-ecr";
import { defined } from "../../base/defined.ts";
import { HeadpondError, isHeadpondError, messageOf, throwIfCancelled } from "../../base/errors.ts";
import { OutboundAgents } from "../../io/outbound/agents.ts";
import { withAuthority } from "../../io/outbound/settings.ts";
import { type Opening, requestTimeoutMsDefault } from "../scheme.ts";

/** If the response states none, or this machine's clock is wrong. */
const lifetimeMsMin = 60_000;

/** `basic` is `AWS:PASSWORD` in base64. Without a region, the SDK's own applies. */
export async function ecrPassword(
  { options, environment, dependencies: { clock, guard } }: Opening,
  { region, isFips }: { readonly region: string | undefined; readonly isFips: boolean },
  signal: AbortSignal,
): Promise<{ readonly basic: string; readonly lifetimeMs: number }> {
  const outbound = withAuthority(await options.outbound(), "AWS_CA_BUNDLE", environment["AWS_CA_BUNDLE"]);
  const agents = new OutboundAgents({ outbound, guard });
  const requestHandler = {
    requestTimeout: options.durationMs("requestTimeout", requestTimeoutMsDefault),
    throwOnRequestTimeout: true,
    httpAgent: agents.http,
    httpsAgent: agents.https,
  };
  // The last two are for the credential chain, which must read rotated files again and reach STS through the proxy.
  const config = {
    ...defined({ region }),
    ...(isFips && { useFipsEndpoint: true }),
    maxAttempts: 1,
    requestHandler,
    ignoreCache: true,
    clientConfig: { requestHandler },
  };
  const client = new ECRClient(config);
  try {
    const { authorizationData } = await client.send(new GetAuthorizationTokenCommand({}), { abortSignal: signal });
    const { authorizationToken: basic = "", expiresAt } = authorizationData?.[0] ?? {};
    if (!/^[!-~]+$/.test(basic)) throw new HeadpondError("under-store", "ECR sent no valid token");
    return { basic, lifetimeMs: Math.max(lifetimeMsMin, (expiresAt?.getTime() ?? 0) - clock.wallMs()) };
  } catch (error) {
    throwIfCancelled(signal);
    throw refusal(error);
  } finally {
    client.destroy();
  }
}

function refusal(error: unknown): HeadpondError {
  const {
    name = "",
    code,
    $metadata,
  } = error as {
    readonly name?: string;
    readonly code?: string;
    readonly $metadata?: { readonly httpStatusCode?: number };
  };
  const status = $metadata?.httpStatusCode;
  const message = `no token from ECR: ${messageOf(error)}`;
  const isUnreachable = isHeadpondError(error) ? error.retryable : code !== undefined && code !== "ENOENT";
  if (/Throttl|Timeout/.test(name) || (status === undefined ? isUnreachable : status >= 500 || status === 429))
    return new HeadpondError("under-store", message, { cause: error });
  const remedy = "give every master and worker a role with ecr:GetAuthorizationToken, or set option dockerConfig";
  return new HeadpondError("denied", `${message}: ${remedy}`, { cause: error });
}
