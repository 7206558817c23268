/**
 * Journals the rows of a listing. The namespace merges a listed file with an equal one of its repository, which is
 * allowed only if the sharing rule allows it for any such file. Otherwise the file keeps its own id until it is needed.
 */

import { type ListedRow, sha256Of } from "../../base/file.ts";
import { joinPath } from "../../base/path.ts";
import type { CommandResults, SyncRows } from "../../namespace/command.ts";
import { teamsLevel } from "../../namespace/feature-level.ts";
import type { Namespace } from "../../namespace/namespace.ts";
import type { Proposer } from "../state/proposer.ts";
import type { SharingRule } from "../state/sharing-rule.ts";

type Parts = {
  readonly namespace: Pick<Namespace, "featureLevel" | "version" | "get" | "find" | "contentsLike">;
  readonly proposer: Pick<Proposer, "propose">;
  readonly sharing: SharingRule;
};

export async function proposeRows(command: SyncRows, parts: Parts): Promise<CommandResults["sync-rows"]> {
  const { namespace, proposer, sharing } = parts;
  const { mountId, directoryInodeId, rows } = command;
  const stated = rows.filter((row) => sha256Of(row) !== undefined);
  if (stated.length === 0) return proposer.propose(command);
  const mayMerge = (row: ListedRow): boolean => {
    const known = namespace.contentsLike(row);
    const own = new Set(known.flatMap((each) => (each.mountId === mountId ? each.id : [])));
    return known.every((each) => !own.has(each.id) || sharing.maySpan([mountId, each.mountId]));
  };
  if (sharing.isUndivided(mountId) && stated.every(mayMerge)) return sharing.merging(proposer.propose(command));
  if (namespace.featureLevel >= teamsLevel) return proposer.propose({ ...command, keepsIds: true });
  // Older masters know no such flag, but they do not merge a file that gets its digest later.
  const withoutSha256 = ({ digest, ...row }: ListedRow) => ({
    ...row,
    ...(digest && !sha256Of({ digest }) && { digest }),
  });
  const done = await proposer.propose({ ...command, rows: rows.map(withoutSha256) });
  const directory = namespace.get(directoryInodeId)?.path;
  const applied = stated.filter(({ name, etag, sizeBytes }) => {
    const file = directory && namespace.find(joinPath(directory, name));
    return file?.etag === etag && file.sizeBytes === sizeBytes;
  });
  if (applied.length > 0) await proposer.propose({ ...command, rows: applied, listingBeganVersion: namespace.version });
  return done;
}
