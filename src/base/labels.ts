/** Worker labels: key-value pairs with the syntax of Kubernetes labels, e.g. `nvidia.com/gpu.product=H100`. */

import { HeadpondError } from "./errors.ts";

export type Labels = Readonly<Record<string, string>>;

/** Labels of one worker. */
export const labelsMax = 256;

/** A worker with this label is about to be removed: it is drained of `workers://` files, and its loss is expected. */
export const leavingLabel = "headpond.dev/leaving";

/** A condition on one label. Without `values`, on its presence. */
export type LabelTerm = { readonly key: string; readonly values?: readonly string[]; readonly isNegated: boolean };

const name = "[A-Za-z0-9](?:[A-Za-z0-9._-]{0,61}[A-Za-z0-9])?";
const keyPattern = new RegExp(`^(?:[a-z0-9](?:[a-z0-9.-]{0,251}[a-z0-9])?/)?${name}$`);
const valuePattern = new RegExp(`^(?:${name})?$`);

/** Throws `invalid` for a malformed key or value, or for too many labels. */
export function checkLabels(labels: Labels): Labels {
  const entries = Object.entries(labels);
  if (entries.length > labelsMax)
    throw new HeadpondError("invalid", `${entries.length} labels exceed the limit of ${labelsMax}`);
  for (const [key, value] of entries) {
    if (keyPattern.test(key) && valuePattern.test(value)) continue;
    throw new HeadpondError(
      "invalid",
      `${JSON.stringify(`${key}=${value}`.slice(0, 400))} is not a valid label: names and values have at most 63 letters, digits, ".", "_" and "-", and a name may have a prefix such as example.com/`,
    );
  }
  return labels;
}

/**
 * Parses `label:KEY=A|B`, `label:KEY!=A|B`, `label:KEY` or `label:!KEY`. Returns undefined for text without the prefix.
 * Throws `invalid`.
 */
export function parseLabelTerm(text: string): LabelTerm | undefined {
  const condition = /^\s*label\s*:(.*)$/is.exec(text)?.[1]?.trim();
  if (condition === undefined) return undefined;
  const sign = /!?=/.exec(condition);
  if (sign === null) {
    const key = condition.replace(/^!\s*/, "");
    checkLabels({ [key]: "" });
    return { key, isNegated: key !== condition };
  }
  const key = condition.slice(0, sign.index).trim();
  const values = condition
    .slice(sign.index + sign[0].length)
    .split("|")
    .map((value) => value.trim());
  for (const value of values) checkLabels({ [key]: value });
  return { key, values, isNegated: sign[0] === "!=" };
}

/** The inverse of `parseLabelTerm`. Throws `invalid`. */
export function formatLabelTerm({ key, values, isNegated }: LabelTerm): string {
  for (const value of values ?? [""]) checkLabels({ [key]: value });
  const not = isNegated ? "!" : "";
  return values === undefined ? `label:${not}${key}` : `label:${key}${not}=${values.join("|")}`;
}

/** As in Kubernetes, a negated term also matches a worker without the label. */
export function matchesLabels(labels: Labels | undefined, terms: readonly LabelTerm[]): boolean {
  return terms.every(({ key, values, isNegated }) => {
    const value = labels !== undefined && Object.hasOwn(labels, key) ? labels[key] : undefined;
    return (value !== undefined && (values?.includes(value) ?? true)) !== isNegated;
  });
}
