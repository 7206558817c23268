/** Faults that tie teams or versions together. The team checker must find each. */

import { type Edit, edit } from "../simulators/planted-copy.ts";

type TeamMutation = {
  readonly name: string;
  readonly edits: readonly Edit[];
  /** Matches the first line of the violation that it causes. */
  readonly symptom: RegExp;
  /** See `PlantedBugSearch`. */
  readonly firstSeed?: number;
};

const oneScope = edit(
  "master/state/sharing-rule",
  "return !namespace.policy.isOn || this.#isTrusted(",
  "return true || this.#isTrusted(",
);
const firstManifest = edit("master/models/manifests", ": namespace.currentAt(id, path),", ": namespace.current(id),");
const firstStore = edit("worker/fetch/own-paths", "    file.readFrom(descriptor);\n", "");

export const teamMutations: readonly TeamMutation[] = [
  {
    name: "a stated digest replaces the weights of a public model",
    edits: [oneScope, edit("master/sharing/content-proofs", "if (foreign === undefined) return true;", "return true;")],
    symptom: /with team A, .*\/public\/\S+ has wrong bytes/,
  },
  {
    name: "a stated digest reads another team's weights",
    edits: [oneScope],
    symptom: /team A sees "zebra-\d"/,
  },
  {
    name: "another team's manifest stops a start",
    edits: [firstManifest],
    symptom: /with team A, at "(start|read)" of B/,
  },
  {
    name: "another team's bucket stops a start",
    edits: [firstStore],
    symptom: /with team A, at "(start|read)" of B/,
    firstSeed: 8,
  },
  {
    name: "archiving one version stops another",
    edits: [firstManifest],
    symptom: /without team A, at "(start|read)" of B/,
  },
  {
    name: "freeing one version evicts another",
    edits: [edit("master/services/free", "if (isUsedOutside(id, file.id))", "if (false)")],
    symptom: /at "free" of B: .* has left the cache/,
  },
  {
    name: "freeing two paths of one content subtracts its bytes twice",
    edits: [
      edit("master/pins/reconciler", "of new Set(ids)", "of ids"),
      edit("worker/cache/file-table", "[...new Set(files)]", "files"),
      edit("worker/cache/free-requests", "[...new Set(ids)]", "ids"),
    ],
    symptom: /counts -?\d+ bytes/,
  },
  {
    name: "a team can use another's session",
    edits: [edit("master/auth/retry-owners", "return client.startsWith(tag);", "return true;")],
    symptom: /with team A, .*session/,
  },
  {
    name: "the request ids of teams collide",
    edits: [edit("master/auth/retry-owners", "const isKnown = (id", "if (given) return given; const isKnown = (id")],
    symptom: /at "change" of B: team B gets/,
  },
  {
    name: "a team's unpin ends another's pin",
    edits: [edit("master/quotas/team-pins", "if (staying.has(each)) continue;", "")],
    symptom: /with team A, at "check shared pin" of B: team B gets/,
  },
  {
    name: "a reader's engine rejects a version before the owner's have tried it",
    edits: [edit("master/rollout/judge", "return isDeferred ?", "return false ?")],
    symptom: /with team A, at "take turns" of B: team B gets .*"rejected":\["/,
  },
  {
    name: "a start waits for another team's prefetch",
    edits: [
      edit("base/urgency", " / (isStart ? 16 : 1);", ";"),
      edit("worker/loads/load-runner", "lineOf(work)", '""'),
      edit("worker/loads/load-runner", "order.isStart === true ? jobId : undefined", "undefined"),
    ],
    symptom: /with team A, at "start cold" of B: team B waits for/,
  },
];
