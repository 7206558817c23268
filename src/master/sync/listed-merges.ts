/**
 * Journals the rows of a listing. The namespace merges a listed file with an equal one of its repository, which is
 * allowed only if the sharing rule allows it for any such file. Otherwise the file keeps its own id until it is needed.
 */

import { type ListedRow, sha256Of } from "../../base/file.ts";
import type { CommandResults, SyncRows } from "../../namespace/command.ts";
import type { Namespace } from "../../namespace/namespace.ts";
import type { Proposer } from "../state/proposer.ts";
import type { SharingRule } from "../state/sharing-rule.ts";

type Parts = {
  readonly namespace: Pick<Namespace, "contentsLike">;
  readonly proposer: Pick<Proposer, "propose">;
  readonly sharing: SharingRule;
};

export async function proposeRows(command: SyncRows, parts: Parts): Promise<CommandResults["sync-rows"]> {
  const { namespace, proposer, sharing } = parts;
  const { mountId, rows } = command;
  const stated = rows.filter((row) => sha256Of(row) !== undefined);
  if (stated.length === 0) return proposer.propose(command);
  const mayMerge = (row: ListedRow): boolean => {
    const known = namespace.contentsLike(row);
    const own = new Set(known.flatMap((each) => (each.mountId === mountId ? each.id : [])));
    return known.every((each) => !own.has(each.id) || sharing.maySpan([mountId, each.mountId]));
  };
  if (sharing.isUndivided(mountId) && stated.every(mayMerge)) return sharing.merging(proposer.propose(command));
  return proposer.propose({ ...command, keepsIds: true });
}
