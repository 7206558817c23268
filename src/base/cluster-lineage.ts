/**
 * Which clusters were restored from one another. A restored cluster has an id of its own, so that nobody mixes it up with the one before; its end names the first
 * cluster of the line, however often it was restored. So everybody who knows two ids knows whether the clusters have a past in common.
 */

import type { ClusterId } from "./ids.ts";
import { hashText } from "./rendezvous.ts";

const originAtEnd = /\.([0-9a-f]{16})$/;

/** `unique`: a UUID. */
export function restoredClusterId(unique: string, former: ClusterId): ClusterId {
  return `${unique}.${originOf(former)}` as ClusterId;
}

export function shareLineage(one: string, other: string): boolean {
  return originOf(one) === originOf(other);
}

function originOf(clusterId: string): string {
  const hex = (seed: number): string => hashText(clusterId, seed).toString(16).padStart(8, "0");
  return originAtEnd.exec(clusterId)?.[1] ?? hex(1) + hex(2);
}
