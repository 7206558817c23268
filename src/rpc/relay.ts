/**
 * The services of a worker's data port for a cluster that reaches nothing else (docs/formats/relay.md). The port may
 * face other networks, so it relays only these methods of the master. The master's rules still decide each call.
 */

import type { MasterMethods } from "./master-service.ts";

type MethodName = keyof MasterMethods;

/** Need a valid token while access control is on. */
export const relayedMethods: readonly MethodName[] = [
  "announceSite",
  "authorize",
  "checkChain",
  "checkManifest",
  "checkRelayPass",
  "confirm",
  "describe",
  "followHome",
  "identify",
  "list",
  "location",
  "mounts",
  "reportSite",
  "sharingScopes",
  "stat",
  "sync",
  "unknownPaths",
];

/** Relayed without a token, because the request carries its own proof. */
export const tokenlessMethods: readonly MethodName[] = ["admitSite"];

/** `GET /v1/relay/<id>/<block>` serves any block to the holder of a read ticket. */
export const relayRoute = "relay";
/** With the same ticket: the SHA-256 of each block, for a site that reads them from a relay. */
export const relayDigestsRoute = "relay-digests";
/** At a site that relays: like `relayRoute`, for the holder of a pass from home. */
export const relayedSiteRoute = "site-relay";
/** Between workers: a block's frames and its SHA-256, from its owner. */
export const ownerFramesRoute = "frames";
export const ownerDigestRoute = "block-digest";
/** Within a relay: a block's owner is told (POST) and asked (GET) which worker has received its frames. */
export const ownerReceiverRoute = "block-receiver";
