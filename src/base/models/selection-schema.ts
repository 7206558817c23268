/** The schema of a file selection. selection.ts applies it. */

import type { Static } from "typebox";
import { Type } from "../schema.ts";

/** Patterns in `include`, and in `exclude`. */
export const selectionPatternsMax = 32;
/** Characters of one pattern. */
export const patternLengthMax = 255;

const Patterns = Type.Array(Type.String({ maxLength: patternLengthMax }), { maxItems: selectionPatternsMax });

/**
 * Patterns match paths relative to the model's directory, as in `hf download`: `*` matches any text including `/`, and
 * `?` one character. A pattern that names a folder matches everything in it.
 */
export const FileSelection = Type.Object({
  /** Alone: select only these files. With `weights`: select these files too. */
  include: Type.Optional(Patterns),
  /** Never select these files. */
  exclude: Type.Optional(Patterns),
  /** `all` (default), `auto`, `onnx`, `safetensors[:VARIANT]` or `gguf[:QUANT]`. */
  weights: Type.Optional(Type.String({ maxLength: 64 })),
});
export type FileSelection = Static<typeof FileSelection>;
