/** The custom resource `CachedModel` (defined in the chart's cached-models.yaml), and its translation to a policy. Pure. */

import type { V1ObjectMeta } from "@kubernetes/client-node";
import type { Caller } from "../../base/auth/access.ts";
import { defined } from "../../base/defined.ts";
import { HeadpondError } from "../../base/errors.ts";
import { formatLabelTerm, type Labels, type LabelTerm } from "../../base/labels.ts";
import type { Policy } from "../../base/models/policies.ts";
import { normalizeSelection } from "../../base/models/selection.ts";
import type { FileSelection } from "../../base/models/selection-schema.ts";
import { type Path, rootPath } from "../../base/path.ts";
import { PathPattern } from "../../base/path-pattern.ts";
import type { PlacePart } from "../../base/place.ts";
import { digestHex } from "../../io/hash/hash.ts";
import { serviceAccountCaller } from "../service-account.ts";

export type NodeRequirement = {
  readonly key: string;
  readonly operator: "In" | "NotIn" | "Exists" | "DoesNotExist";
  readonly values?: readonly string[];
};

export type CachedModelSpec = {
  readonly model: string;
  readonly files?: FileSelection;
  readonly nodeSelector?: Labels;
  readonly nodeMatchExpressions?: readonly NodeRequirement[];
  readonly copies?: number | "all";
  readonly copiesPer?: PlacePart;
  readonly keep?: number;
  readonly alias?: string;
  readonly priority?: number;
  readonly serviceAccountName?: string;
  readonly sites?: readonly string[];
  readonly siteTo?: string;
  readonly waitForSitesSeconds?: number;
  readonly waves?: readonly { readonly sites: readonly string[]; readonly pauseSeconds?: number }[];
  readonly autoAbort?: boolean;
  readonly abortWindowSeconds?: number;
  readonly verdictTeams?: readonly string[];
  /** If absent, `headpond rollout pause` decides. */
  readonly paused?: boolean;
};

export type Condition = {
  readonly type: "Ready" | "Progressing" | "Degraded";
  readonly status: "True" | "False";
  readonly reason: string;
  readonly message: string;
  readonly observedGeneration: number;
  readonly lastTransitionTime: string;
};

export type PendingNode = { readonly name: string; readonly percent: number; readonly error?: string };

/** `size`, `nodes`, `progress` and `timeLeft` are for the columns of `kubectl get`. */
export type CachedModelStatus = {
  readonly observedGeneration: number;
  readonly conditions: readonly Condition[];
  readonly nodeLabel: string;
  readonly policy?: string;
  readonly path?: string;
  readonly commit?: string;
  readonly sizeBytes?: number;
  readonly readyNodes?: number;
  readonly wantedNodes?: number;
  readonly loadedBytes?: number;
  readonly bytesPerSecond?: number;
  readonly secondsLeft?: number;
  /** The most urgent cause that `headpond why` gives for the model's loads. */
  readonly cause?: string;
  readonly pendingNodes?: readonly PendingNode[];
  readonly sites?: readonly { readonly name: string; readonly state: string; readonly reason?: string }[];
  /** Of `spec.alias`. `commit` is that of `serving`. */
  readonly rollout?: {
    readonly verdict?: string;
    readonly state: string;
    readonly serving?: string;
    readonly commit?: string;
    readonly next?: string;
    readonly wave?: number;
    readonly gate?: string;
    readonly sites?: readonly { readonly name: string; readonly state: string; readonly serving?: string }[];
  };
  readonly size?: string;
  readonly nodes?: string;
  readonly progress?: string;
  readonly timeLeft?: string;
};

export type CachedModel = {
  readonly metadata: V1ObjectMeta & { name: string; namespace: string; uid: string; generation: number };
  readonly spec: CachedModelSpec;
  readonly status?: CachedModelStatus;
};

/** The controller removes every policy with such an owner whose resource does not exist. */
export const ownerPrefix = "cachedmodel/";
export const nodeLabelPrefix = "model.headpond.dev/";

/** Maximum length of a policy's name, and of a label's name after its prefix. */
const nameCharacters = 63;
const digestCharacters = 12;

export function ownerOf({ metadata }: CachedModel): string {
  return `${ownerPrefix}${metadata.namespace}/${metadata.name}`;
}

export function policyNameOf({ metadata }: CachedModel): string {
  return shortened(`k8s.${metadata.namespace}.${metadata.name}`);
}

export function nodeLabelOf({ metadata }: CachedModel): string {
  return nodeLabelPrefix + shortened(`${metadata.namespace}.${metadata.name}`);
}

/** The resource's service account, as the masters name it when a pod presents its token (server/pod-issuer.ts). */
export function callerOf({ metadata, spec }: CachedModel): Caller {
  return serviceAccountCaller(metadata.namespace, spec.serviceAccountName);
}

/** `path` is the resolved model. Throws `invalid`. */
export function policyOf(resource: CachedModel, path: Path): Policy & { readonly to: string } {
  const { keep, alias, priority, files, sites, siteTo, waitForSitesSeconds } = resource.spec;
  const pattern = PathPattern.parse(path, rootPath);
  if (pattern.base !== path) throw new HeadpondError("invalid", `spec.model has a wildcard: name one model`);
  const waves = (resource.spec.waves ?? []).map(({ sites: names, pauseSeconds }) => ({
    sites: [...names],
    ...(pauseSeconds !== undefined && { pauseMs: pauseSeconds * 1000 }),
  }));
  const selection = normalizeSelection(files);
  return {
    match: [pattern.text],
    to: placementOf(resource.spec),
    owner: ownerOf(resource),
    ...defined({ keep, priority, alias, selection }),
    ...(sites === undefined ? {} : { sites: [...sites] }),
    ...defined({ siteTo }),
    ...(waves.length > 0 && { waves }),
    ...(resource.spec.autoAbort === true && { autoAbort: true }),
    ...(resource.spec.abortWindowSeconds !== undefined && { abortWindowMs: resource.spec.abortWindowSeconds * 1000 }),
    ...(resource.spec.verdictTeams?.[0] !== undefined && { verdictTeams: [...resource.spec.verdictTeams] }),
    ...(waitForSitesSeconds === undefined ? {} : { waitForSitesMs: waitForSitesSeconds * 1000 }),
  };
}

function placementOf({
  nodeSelector = {},
  nodeMatchExpressions = [],
  copies = "all",
  copiesPer,
}: CachedModelSpec): string {
  const terms = [
    ...Object.entries(nodeSelector).map(([key, value]) => ({ key, values: [value], isNegated: false })),
    ...nodeMatchExpressions.map(termOf),
  ];
  const count = copies === "all" || copiesPer === undefined ? String(copies) : `${copiesPer}:${copies}`;
  return [...terms.map(formatLabelTerm).sort(), count].join(",");
}

function termOf({ key, operator, values = [] }: NodeRequirement): LabelTerm {
  const takesValues = operator === "In" || operator === "NotIn";
  if (takesValues !== values.length > 0) {
    const needs = takesValues ? "needs values" : "takes no values";
    throw new HeadpondError("invalid", `spec.nodeMatchExpressions: ${key} ${operator} ${needs}`);
  }
  return { key, isNegated: operator === "NotIn" || operator === "DoesNotExist", ...(takesValues ? { values } : {}) };
}

/** Kubernetes names cannot contain `_`, so a shortened name never equals another resource's full one. */
function shortened(name: string): string {
  if (name.length <= nameCharacters) return name;
  const digest = digestHex("sha256", name).slice(0, digestCharacters);
  return `${name.slice(0, nameCharacters - digestCharacters - 1)}_${digest}`;
}
