/** Validates the kubelet's requests, and turns a volume's attributes into a specification. Pure. */

import { defined } from "../../base/defined.ts";
import { HeadpondError } from "../../base/errors.ts";
import { commitPattern, splitQuantization } from "../../base/models/name.ts";
import { normalizeSelection } from "../../base/models/selection.ts";
import type { FileSelection } from "../../base/models/selection-schema.ts";
import type { PodReference } from "../pod-events.ts";
import type { PublishRequest, UnpublishRequest } from "./protocol.ts";

/** What a pod's author asked for. Equal requests give equal JSON. */
export type VolumeSpec = {
  /** A path, `org/name[@revision]` or `hf://org/name[@revision]`. */
  readonly model: string;
  /** The commit of `model` that the controller has chosen: from the attributes, or from the pod's annotations. */
  readonly commit?: string;
  readonly selection?: FileSelection;
  /** `flat`: the model's files. `hub`: a cache of Hub clients that contains the model. */
  readonly layout: "flat" | "hub";
  /** False: the pod starts at once, and the files appear in the volume later. */
  readonly waits: boolean;
  /** The pod starts at once, on a FUSE mount whose reads wait for their bytes. Implies that it does not wait. */
  readonly isLazy?: true;
};

/** Never stored or logged. */
export type Credentials = {
  /** The token of the pod's service account. */
  readonly token?: string | undefined;
  /** From the volume's `nodePublishSecretRef`. */
  readonly hubToken?: string | undefined;
};

export type VolumeRequest = {
  readonly target: string;
  readonly spec: VolumeSpec;
  /** Absent unless the CSIDriver object has `podInfoOnMount`. */
  readonly pod: (PodReference & { readonly serviceAccount: string }) | undefined;
  readonly credentials: Credentials;
};

export type CompileCacheRequest = Pick<VolumeRequest, "target" | "pod"> & {
  readonly name: string;
  readonly token: string | undefined;
  /** What is wrong with its attributes. The pod gets an empty volume then. */
  readonly problem: string | undefined;
};

const attributeNames = ["model", "include", "exclude", "weights", "layout", "wait", "mode", "commit", "commitOf"];
/** The audience in the CSIDriver object's `tokenRequests`. */
const audience = "headpond";
const kubeletPrefix = "csi.storage.k8s.io/";

/** Throws `invalid`. */
export function parsePublishRequest(request: PublishRequest): VolumeRequest {
  const { target, pod, token } = parseCall(request);
  const spec = parseAttributes(request.volumeContext ?? {});
  return { target, spec, pod, credentials: { token, hubToken: hubTokenIn(request.secrets ?? {}) } };
}

/** Undefined for a model volume. Throws `invalid` if the kubelet's own part is malformed. */
export function parseCompileCacheRequest(request: PublishRequest): CompileCacheRequest | undefined {
  const { compileCache, ...others } = withoutKubernetesKeys(request.volumeContext ?? {});
  if (compileCache === undefined) return undefined;
  if ("model" in others) throw invalid("a volume has either a model or a compileCache: use two volumes");
  const name = compileCache.trim().toLowerCase();
  const [unknown] = Object.keys(others);
  let problem: string | undefined;
  if (unknown !== undefined) problem = `remove the volume attribute ${JSON.stringify(unknown)}`;
  if (!/^[a-z0-9][a-z0-9._-]{0,62}$/.test(name)) problem = "name it with up to 63 letters, digits, dots and dashes";
  return { ...parseCall(request), name: name.slice(0, 63), problem };
}

function parseCall(request: PublishRequest): Pick<CompileCacheRequest, "target" | "pod" | "token"> {
  const target = parseTarget(request);
  const { volumeCapability, volumeContext = {}, secrets = {} } = request;
  if (volumeCapability === undefined) throw invalid("the request has no volume capability");
  if (volumeCapability.block !== undefined) throw invalid("a model is a directory: use volumeMode Filesystem");
  // Newer kubelets can pass the tokens among the secrets.
  const fromKubelet = (key: string): string | undefined => ({ ...volumeContext, ...secrets })[kubeletPrefix + key];
  const [name, namespace, uid] = ["name", "namespace", "uid"].map((field) => fromKubelet(`pod.${field}`));
  const serviceAccount = fromKubelet("serviceAccount.name") ?? "";
  return {
    target,
    pod: name && namespace && uid ? { name, namespace, uid, serviceAccount } : undefined,
    token: tokenIn(fromKubelet("serviceAccount.tokens")),
  };
}

/** Throws `invalid`. */
export function parseTarget({ volumeId, targetPath }: UnpublishRequest): string {
  if (!volumeId) throw invalid("the request has no volume id");
  const target = targetPath?.replace(/(?<!\/)\/+$/, "");
  if (!target?.startsWith("/") || target === "/") throw invalid("the request has no absolute target path");
  return target;
}

function parseAttributes(context: Readonly<Record<string, string>>): VolumeSpec {
  const given = withoutKubernetesKeys(context);
  const unknown = Object.keys(given).find((key) => !attributeNames.includes(key));
  if (unknown !== undefined) {
    throw invalid(
      `unknown volume attribute ${JSON.stringify(unknown)}: use ${attributeNames.join(", ")}, or compileCache alone`,
    );
  }
  const text = (key: string): string | undefined => given[key]?.trim() || undefined;
  const patterns = (key: string): string[] => (given[key] ?? "").split(/[,\n]/).filter((each) => each.trim() !== "");
  const choice = <Value extends string>(key: string, ...values: readonly [Value, ...Value[]]): Value => {
    const found = values.find((value) => value === (text(key)?.toLowerCase() ?? values[0]));
    if (found !== undefined) return found;
    throw invalid(`the volume attribute ${key} is ${JSON.stringify(given[key])}: use ${values.join(" or ")}`);
  };
  const model = text("model");
  if (model === undefined) throw invalid("the volume attribute model is missing: set it to e.g. hf://org/name");
  // After an edit of `model`, the template has the former model's commit until the controller's next pass.
  const commit = (text("commitOf") ?? model) === model ? text("commit") : undefined;
  if (commit !== undefined && (!commitPattern.test(commit) || model.startsWith("/"))) {
    throw invalid("the volume attribute commit must be a whole commit id, of a model that is named as org/name");
  }
  const { quantization } = splitQuantization(model);
  const selection = normalizeSelection({
    include: patterns("include"),
    exclude: patterns("exclude"),
    weights: text("weights") ?? (quantization === undefined ? "all" : `gguf:${quantization}`),
  });
  const isLazy = choice("mode", "eager", "lazy") === "lazy";
  const waits = (isLazy ? choice("wait", "false", "true") : choice("wait", "true", "false")) === "true";
  if (isLazy && waits) throw invalid('a volume with mode: lazy does not wait for its model: remove wait: "true"');
  return {
    model,
    ...defined({ commit, selection }),
    layout: choice("layout", "flat", "hub"),
    waits,
    ...(isLazy ? { isLazy } : {}),
  };
}

function tokenIn(json = "{}"): string | undefined {
  try {
    const token = (JSON.parse(json) as Record<string, { token?: unknown } | undefined>)[audience]?.token;
    return typeof token === "string" && token !== "" ? token : undefined;
  } catch {
    // The parser's message would quote the token.
    throw invalid("the kubelet's service account tokens are not a JSON object");
  }
}

function hubTokenIn(secrets: Readonly<Record<string, string>>): string | undefined {
  const entries = Object.entries(withoutKubernetesKeys(secrets));
  if (entries.length === 0) return undefined;
  const named = (pattern: RegExp) => entries.find(([key]) => pattern.test(key));
  const token = (named(/^hf[-_]?token$/i) ?? named(/^token$/i))?.[1].trim();
  if (token) return token;
  const keys = entries.map(([key]) => key).join(", ");
  throw invalid(`the Secret in nodePublishSecretRef needs a Hugging Face token in its key HF_TOKEN; it has ${keys}`);
}

/** Kubernetes adds keys with a domain prefix. */
function withoutKubernetesKeys(map: Readonly<Record<string, string>>): Readonly<Record<string, string>> {
  return Object.fromEntries(Object.entries(map).filter(([key]) => !key.includes("/")));
}

function invalid(message: string): HeadpondError {
  return new HeadpondError("invalid", message);
}
