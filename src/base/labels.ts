/** Worker labels: key-value pairs with the syntax of Kubernetes labels, e.g. `nvidia.com/gpu.product=H100`. */

import { HeadpondError } from "./errors.ts";

export type Labels = Readonly<Record<string, string>>;

/** Labels of one worker. */
export const labelsMax = 256;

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
