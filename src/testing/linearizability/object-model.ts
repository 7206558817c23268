/** The sequential model of object contents: S3's PUT, GET and DELETE with their conditions. Each PUT has its own value. */

import type { Model } from "./model.ts";

/** `ifValue` stands for `If-Match` with that value's ETag, `ifAbsent` for `If-None-Match: *`. */
export type ObjectInput =
  | { readonly kind: "get"; readonly key: string }
  | { readonly kind: "delete"; readonly key: string; readonly ifValue?: string }
  | {
      readonly kind: "put";
      readonly key: string;
      readonly value: string;
      readonly ifValue?: string;
      readonly ifAbsent?: boolean;
    };

/** `done` of a DELETE does not say whether the key existed. `failed`: a condition did not hold. */
export type ObjectOutput = "done" | "failed" | "absent" | { readonly value: string };

const absent = "";

export const objectModel: Model<{ readonly value: string }, ObjectInput, ObjectOutput> = {
  initial: { value: absent },
  keysOf: ({ key }) => [key],
  step: (state, input, output) => {
    const { value } = state;
    if (output === "absent") return value === absent ? state : undefined;
    if (input.kind === "get") return typeof output !== "object" || output.value === value ? state : undefined;
    const isPut = input.kind === "put";
    const holds = (input.ifValue ?? value) === value && !(isPut && input.ifAbsent === true && value !== absent);
    if (output === "failed") return holds ? undefined : state;
    // A new state even for a missing key: the same DELETE might belong later, where it removes something.
    if (!isPut && (holds || value === absent)) return { value: absent };
    if (isPut && holds) return { value: input.value };
    return output === undefined ? state : undefined;
  },
  fingerprint: ({ value }) => value,
  describe: (input, output) => `${JSON.stringify(input)}: ${JSON.stringify(output ?? "unknown")}`,
  makes: (input) => (input.kind === "put" ? input.value : undefined),
  shows: (_input, output) => (typeof output === "object" ? output.value : undefined),
};

/** Content that names its value, so that a read can tell a mix of two contents from either. */
export function contentOf(value: string, repeats: number): Buffer {
  return Buffer.alloc((value.length + 1) * repeats + String(repeats).length, `${value};`).fill(
    String(repeats),
    (value.length + 1) * repeats,
  );
}

/** The value of `contentOf`. Any other bytes give a value that no PUT has written. */
export function valueOf(content: Buffer): string {
  const value = content.toString("latin1", 0, Math.max(0, content.indexOf(";")));
  const repeats = Number(content.toString("latin1", content.lastIndexOf(";") + 1));
  const isWhole = repeats > 0 && repeats < content.length && contentOf(value, repeats).equals(content);
  return isWhole ? value : `damaged (${content.length} bytes, starting with ${value})`;
}
