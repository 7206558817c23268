/** The difference between two lists of a worker's exports, so that one of thousands costs a heartbeat only itself. */

import type { Static } from "typebox";
import { Type } from "../schema.ts";
import { ShownModel } from "./model-status.ts";

/** `gone`: positions in the list that the master has. `added` follows the rest. */
export const ShownChanges = Type.Object({ gone: Type.Array(Type.Integer()), added: Type.Array(ShownModel) });
export type ShownChanges = Static<typeof ShownChanges>;

export function shownChanges(before: readonly ShownModel[], after: readonly ShownModel[]): ShownChanges {
  const unmatched = Map.groupBy(after, ({ directory }) => directory);
  const gone = before.flatMap((model, position) => {
    const others = unmatched.get(model.directory) ?? [];
    const at = others.findIndex((other) => fields.every((field) => other[field] === model[field]));
    if (at >= 0) others.splice(at, 1);
    return at >= 0 ? [] : position;
  });
  return { gone, added: [...unmatched.values()].flat() };
}

export function withShownChanges(before: readonly ShownModel[], { gone, added }: ShownChanges): ShownModel[] {
  const removed = new Set(gone);
  return [...before.filter((_, position) => !removed.has(position)), ...added];
}

const fields = Object.keys(ShownModel.properties) as (keyof ShownModel)[];
