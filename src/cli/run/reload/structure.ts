/** Everything about a version that a reload does not replace. vLLM accepts most differences, and then answers wrongly. Pure. */

export type Structure = {
  /** Digests of the configuration, tokenizer, templates, code and other fixed contents, by name. */
  readonly files: ReadonlyMap<string, string>;
  /** Types and shapes by tensor name, such as `BF16[576,576]`. */
  readonly tensors: ReadonlyMap<string, string>;
  /** Why an engine can reload neither to nor from this version. */
  readonly obstacle?: string | undefined;
};

/** Before 0.34.0, vLLM derives tensors from the weights of these architectures only at its start. */
const derivingTypes = /"model_type":\s*"((?:glm|kimi_k3|deepseek_v4|muse_spark)\w*)"/;

/** Why this release of vLLM would keep copies of the old weights, which a reload of the same weights does not show. */
export function obstacleOfRelease({ files, tensors }: Structure, release = ""): string | undefined {
  const minor = Number(/^0\.(\d+)\./.exec(release)?.[1] ?? Number.POSITIVE_INFINITY);
  if (minor < 32) return `vLLM ${release} is older than 0.32.0`;
  if (minor >= 34) return undefined;
  const hasRouters = release.includes("rocm") && tensors.keys().some((name) => name.includes(".experts."));
  const what = derivingTypes.exec(files.get("config.json") ?? "")?.[1] ?? (hasRouters && "experts on ROCm");
  return what ? `vLLM ${release} would keep some old weights of ${what} (use 0.34.0 or newer)` : undefined;
}

/** Undefined if only the values of tensors differ. */
export function restartReason(before: Structure, after: Structure): string | undefined {
  const obstacle = after.obstacle ?? before.obstacle;
  if (obstacle !== undefined) return obstacle;
  const file = firstDifference(before.files, after.files);
  if (file !== undefined) return `${file.name} ${file.how ?? "has changed"}`;
  const tensor = firstDifference(before.tensors, after.tensors);
  return tensor && `the tensor ${tensor.name} ${tensor.how ?? `has changed from ${tensor.from} to ${tensor.to}`}`;
}

function firstDifference(before: ReadonlyMap<string, string>, after: ReadonlyMap<string, string>) {
  const name = [...before.keys(), ...after.keys()].find((each) => before.get(each) !== after.get(each));
  if (name === undefined) return undefined;
  const [from, to] = [before.get(name), after.get(name)];
  return { name, from, to, how: from === undefined ? "is new" : to === undefined ? "is missing" : undefined };
}
