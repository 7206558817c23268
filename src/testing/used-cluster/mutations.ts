/** Faults that make starts stick and transfers endless. The checker must find each. */

import type { PlantedBugSearch } from "../simulators/find-planted-bug.ts";
import { type Edit, edit } from "../simulators/planted-copy.ts";

type Mutation = Pick<PlantedBugSearch, "firstSeed"> & {
  readonly name: string;
  readonly edits: readonly Edit[];
  readonly symptom: RegExp;
};

/** A client keeps the former ids of a commit, if all of its files have changed in this way. */
function keepsIds(name: string, condition: string): Mutation {
  const isKept = `last?.commit === answer.commit && last.files.length === answer.files.length &&
    last.files.every(({ file: was }, at) => { const now = answer.files[at].file; return ${condition}; })`;
  const edits = [
    edit("client/api/models", "return unchanged === true &&", `return (unchanged === true || (${isKept})) &&`),
  ];
  return { name, edits, symptom: /does not start|but fetches/ };
}

export const usedClusterMutations: readonly Mutation[] = [
  keepsIds(
    "an evicted fine-tune with an equal config.json does not start again",
    "was.mountId === now.mountId && was.modifiedMs === now.modifiedMs",
  ),
  keepsIds(
    "a model that was deleted and uploaded again does not start",
    "was.mountId === now.mountId && was.modifiedMs !== now.modifiedMs",
  ),
  keepsIds("a model whose store was mounted again does not start", "was.mountId !== now.mountId"),
  {
    name: "a drain into a full cache copies without end",
    edits: [
      edit("master/replication/drain", "heard.freeBytes(worker)", "worker.capacityBytes - worker.keptBytes"),
      edit("master/replication/drain", 'attempt.outcome = "evicted";', ";"),
    ],
    symptom: /at drain .* transfers do not end/,
    firstSeed: 13,
  },
  {
    name: "a file with a wrong digest is fetched without end",
    edits: [
      edit("worker/verify/file-repairs", 'return this.#deps.damage.nextSource(id).kind === "none";', "return false;"),
      // Only a large file is complete before its digest is known, so that each mismatch began another repair.
      edit("worker/verify/file-repairs", "!file.wasComplete || !isWanted", "!isWanted"),
      edit(
        "worker/verify/file-repairs",
        "if (hasNoSource) this.#unsourced.set(path, true);",
        "if (hasNoSource && repair.lost !== undefined) return this.#enqueue(repair);",
      ),
    ],
    symptom: /transfers do not end/,
  },
  {
    name: "a load stands still when all its workers have left it and joined again",
    edits: [
      edit("worker/claims/table", "this.#lead.sample(feeding,", "if (feeding.length > 0) this.#lead.sample(feeding,"),
    ],
    symptom: /a load does not go on/,
  },
  {
    name: "a new worker waits for its predecessor",
    edits: [
      edit("worker/fetch/peer-client", "return (headers[answeredByHeader] ?? id) === id;", "return true;"),
      edit("master/workers/worker-registry", "this.#removePredecessors(attach.address);", ""),
    ],
    symptom: /at replace worker .* does not start/,
  },
  {
    name: "a denied directory pauses its mount, and the skipped polls count as done",
    edits: [
      edit("master/sync/sync", 'this.silence.isSilent(mount.id) || isHeadpondError(error, "overloaded")', "true"),
      edit("master/sync/store-polling", "this.#deps.files.isPaused(root.path)", "false"),
      edit("master/sync/store-polling", "if (root.failingSinceMs === undefined) return;", "return;"),
    ],
    symptom: /does not roll out beside a denied directory/,
  },
  {
    name: "policies have eight slots for their loads",
    edits: [edit("master/replication/policy-backlog", "activeMax: 256,", "activeMax: 8,")],
    symptom: /does not roll out beside the slow loads/,
  },
];
