/** The difference between two lists of a worker's exports, so that one of thousands costs a heartbeat only itself. */

import type { Static } from "typebox";
import { Type } from "../schema.ts";
import { ShownModel } from "./model-status.ts";

/** `gone`: positions in the list that the master has. `added` follows the rest. */
export const ShownChanges = Type.Object({ gone: Type.Array(Type.Integer()), added: Type.Array(ShownModel) });
export type ShownChanges = Static<typeof ShownChanges>;

/** An unchanged export should be the same object in both lists. */
export function shownChanges(before: readonly ShownModel[], after: readonly ShownModel[]): ShownChanges {
  const added = new Set(after);
  const gone: number[] = [];
  for (const [position, model] of before.entries()) if (!added.delete(model)) gone.push(position);
  return { gone, added: [...added] };
}

export function withShownChanges(before: readonly ShownModel[], { gone, added }: ShownChanges): ShownModel[] {
  const removed = new Set(gone);
  return [...before.filter((_, position) => !removed.has(position)), ...added];
}
