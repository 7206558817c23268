/** Parses `--with MODEL[?weights=FORMAT&include=PATTERN&exclude=PATTERN]`. Pure. */

import { defined } from "../../base/defined.ts";
import { HeadpondError } from "../../base/errors.ts";
import { normalizeSelection } from "../../base/models/selection.ts";
import type { FileSelection } from "../../base/models/selection-schema.ts";

export type Companion = FileSelection & { readonly word: string; readonly isPassedByPath?: boolean };

/** What `weights=none` leaves out. */
const allWeights = [
  ...["*.safetensors*", "*.bin", "*.bin.index*", "*.pt", "*.pth", "*.ckpt", "*.gguf", "*.ggml", "*.onnx*", "*.h5"],
  ...["*.msgpack", "*.npz", "*.tflite", "*.ot", "*.mlmodel", "*.engine", "*.nemo"],
];

/** Throws `invalid`. A question mark without a setting after it belongs to the path. */
export function parseCompanion(text: string): Companion {
  const [, word = text, query] = /^(.*?)\?\s*([a-z]+\s*=.*)$/is.exec(text) ?? [];
  const values = { weights: [] as string[], include: [] as string[], exclude: [] as string[] };
  for (const setting of query?.split("&").filter((each) => each.trim() !== "") ?? []) {
    const [, key, value = ""] = /^\s*(weights|include|exclude)\s*=(.*)$/is.exec(setting) ?? [];
    if (key === undefined) {
      const remedy = "write weights=, include= or exclude=, e.g. 'org/name?weights=none'";
      throw new HeadpondError("invalid", `--with ${word}: ${JSON.stringify(setting)} is not a setting: ${remedy}`);
    }
    values[key.toLowerCase() as keyof typeof values].push(...value.split(","));
  }
  const weights = values.weights.at(-1);
  return { word, include: values.include, exclude: values.exclude, ...defined({ weights }) };
}

/** `weightsDefault` applies unless the companion names a format, or includes files. Throws `invalid`. */
export function companionSelection(companion: Companion, weightsDefault: string): FileSelection | undefined {
  const { include = [], exclude = [], weights = include.length > 0 ? "all" : weightsDefault } = companion;
  const isNone = weights.trim().toLowerCase() === "none";
  return normalizeSelection(isNone ? { include, exclude: [...exclude, ...allWeights] } : { include, exclude, weights });
}
