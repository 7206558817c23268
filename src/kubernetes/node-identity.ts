/** Derives a worker's location and labels from its Kubernetes Node. Pure. */

import type { V1Node } from "@kubernetes/client-node";
import { type Labels, labelsMax, leavingLabel } from "../base/labels.ts";
import { type Place, parsePlace } from "../base/place.ts";

/** Clouds by the scheme of `spec.providerID`, under the names that the price table uses. */
const clouds: Readonly<Record<string, string>> = { aws: "aws", gce: "gcp", azure: "azure" };
/** Headpond's own labels describe the cache, so selecting workers by them would be circular. */
const ownLabel = /^([^/]+\.)?headpond\.dev\//;
/** Taints by which autoscalers, clouds and termination handlers announce the end of a node. */
const terminationTaints: ReadonlySet<string> = new Set([
  "ToBeDeletedByClusterAutoscaler",
  "karpenter.sh/disrupted",
  "cloud.google.com/impending-node-termination",
  "aws-node-termination-handler/spot-itn",
  "aws-node-termination-handler/asg-lifecycle-termination",
  "aws-node-termination-handler/scheduled-maintenance",
  "node.cloudprovider.kubernetes.io/shutdown",
  "node.kubernetes.io/out-of-service",
]);

/** Whether the Node is cordoned, is being deleted, or has a termination notice. */
export function isLeaving({ metadata, spec }: V1Node): boolean {
  const hasNotice = spec?.taints?.some(({ key }) => terminationTaints.has(key)) === true;
  return hasNotice || spec?.unschedulable === true || metadata?.deletionTimestamp !== undefined;
}

/** False until the cloud controller has set the Node's provider and topology. */
export function isInitialized({ spec }: V1Node): boolean {
  return spec?.taints?.some(({ key }) => key === "node.cloudprovider.kubernetes.io/uninitialized") !== true;
}

/** `fallback` supplies the cloud, region or zone if the Node does not. */
export function placeOfNode({ metadata, spec }: V1Node, fallback: Place): Place {
  const [cloud, region, zone, host] = fallback.split("/");
  const labels = metadata?.labels ?? {};
  const [provider = ""] = spec?.providerID?.split("://") ?? [];
  const parts = [
    Object.hasOwn(clouds, provider) ? clouds[provider] : cloud,
    labels["topology.kubernetes.io/region"] || region,
    labels["topology.kubernetes.io/zone"] || zone,
    metadata?.name ?? host,
  ];
  return parsePlace(parts.join("/"));
}

/** The configured labels override the Node's. Beyond `labelsMax`, feature discovery's many labels are dropped first. */
export function labelsOfNode(node: V1Node, given: Labels): Labels {
  const configured = isLeaving(node) ? { [leavingLabel]: "true", ...given } : given;
  const rank = (key: string): number => Number(key.startsWith("feature.node.kubernetes.io/"));
  const inherited = Object.entries(node.metadata?.labels ?? {})
    .filter(([key]) => !ownLabel.test(key) && !Object.hasOwn(configured, key))
    .sort(([a], [b]) => rank(a) - rank(b) || (a < b ? -1 : 1));
  return Object.fromEntries([...Object.entries(configured), ...inherited].slice(0, labelsMax));
}
