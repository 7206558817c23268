/**
 * The services of a worker's data port for a cluster that reaches nothing else (docs/formats/relay.md). The port may
 * face other networks, so it relays only these methods of the master. The master's rules still decide each call.
 */

import type { MasterMethods } from "./master-service.ts";

type MethodName = keyof MasterMethods;

/** Need a valid token while access control is on. */
export const relayedMethods: readonly MethodName[] = [
  "authorize",
  "checkChain",
  "confirm",
  "describe",
  "followHome",
  "identify",
  "list",
  "location",
  "mounts",
  "reportSite",
  "stat",
  "sync",
];

/** Relayed without a token, because the request carries its own proof. */
export const tokenlessMethods: readonly MethodName[] = ["admitSite"];

/** `GET /v1/relay/<id>/<block>` serves any block to the holder of a read ticket. */
export const relayRoute = "relay";
