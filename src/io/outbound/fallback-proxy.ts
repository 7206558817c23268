/**
 * Reaches another cluster through `HTTPS_PROXY` if it cannot be reached directly. The direct path comes first, because a
 * proxy that is meant for the Hub often refuses other ports, and is rarely sized for terabytes.
 */

import type { Socket } from "node:net";
import { type Address, formatAddress } from "../../base/address.ts";
import { BoundedMap } from "../../base/bounded-map.ts";
import { isHeadpondError } from "../../base/errors.ts";
import { type ProxySettings, proxyFor } from "./proxy-rules.ts";
import { connectRoute, openRoute, type RouteOptions } from "./route.ts";

const probeTimeoutMs = 1200;
/** Whether each address accepted a direct connection from this thread. A probe uses a NAT port, so it is rare. */
const probes = new BoundedMap<string, Promise<boolean>>({
  entriesMax: 256,
  expiry: { afterMs: 120_000, nowMs: () => performance.now() },
});

/** An open CONNECT tunnel to the address, or undefined if the caller should dial it. Rejects like `openRoute`. */
export async function tunnelIfUnreachable(
  { host, port }: Address,
  proxies: ProxySettings | undefined,
  { guard, signal }: Omit<RouteOptions, "outbound">,
): Promise<Socket | undefined> {
  const origin = { host, port, secure: true };
  if (proxies === undefined || proxyFor(proxies, origin) === undefined) return undefined;
  const key = formatAddress(origin);
  if (await probes.getOrInsertComputed(key, () => mustDial(origin, guard))) return undefined;
  try {
    return (await openRoute(origin, { outbound: { proxies, authorities: [] }, guard, signal })).tls?.socket as Socket;
  } catch (error) {
    // The direct path may have been down only for a moment.
    probes.delete(key);
    throw error;
  }
}

/** Also true if the guard refuses the address, so that the proxy is no way around it. */
async function mustDial(address: Address, guard: RouteOptions["guard"]): Promise<boolean> {
  try {
    const route = await openRoute({ ...address, secure: false }, { guard });
    (await connectRoute(route, AbortSignal.timeout(probeTimeoutMs))).destroy();
    return true;
  } catch (error) {
    return isHeadpondError(error, "denied");
  }
}
