/** Bugs of different kinds, planted in real processes. The integrity checker must find each. */

import { type Edit, edit } from "../simulators/planted-copy.ts";
import type { Focus } from "./checker.ts";

export type IntegrityMutation = {
  readonly name: string;
  readonly edits: readonly Edit[];
  /** Makes the bug show sooner. */
  readonly focus: Focus;
  /** The violation that it causes. */
  readonly symptom: RegExp;
  /** Default: as many as it takes. */
  readonly rounds?: number;
};

const noFaults = /^$/;
const smallFiles = /^\/models\/signed\/a\/(tokenizer|adapter)/;
const wholeFiles = /^(files|s3) gateway$/;

export const integrityMutations: readonly IntegrityMutation[] = [
  {
    name: "a change does not recall read leases",
    edits: [
      edit(
        "master/state/read-leases",
        "if (leases.size === 0) return undefined;",
        "if (leases.size >= 0) return undefined;",
      ),
    ],
    focus: { paths: smallFiles, surfaces: wholeFiles, faults: noFaults },
    symptom: /had replaced before the read began/,
  },
  {
    name: "a file counts as verified whatever its digest",
    edits: [edit("worker/verify/file-digest", "outcome.value !== file.descriptor.digest?.value", "false")],
    focus: { paths: /^\/models\/signed\/a\//, surfaces: wholeFiles, faults: /^origin flips/ },
    symptom: /wrong bytes .*origin-transfer damage/,
  },
  {
    name: "blocks stay verified when their file changes",
    edits: [edit("worker/cache/verified-blocks", "this.#checkedMs = undefined;", "")],
    focus: { paths: /^\/models\/signed\/a\//, surfaces: wholeFiles, faults: /^disk flips a bit$/ },
    symptom: /wrong bytes .*\(disk damage/,
  },
  {
    name: "a block from a peer is not compared with its checksum",
    edits: [edit("io/ring/receive-run", "writer.endBlock(expected)", "writer.endBlock(undefined)")],
    focus: { paths: /^\/models\/plain\//, surfaces: wholeFiles, faults: /^peer flips/ },
    symptom: /wrong bytes .*peer-transfer damage/,
  },
  {
    name: "a gateway leaks a descriptor with each response",
    edits: [
      edit(
        "gateway/send-file",
        "await sending;",
        'await sending; process.getBuiltinModule("node:fs").openSync("/dev/null");',
      ),
    ],
    focus: {
      paths: smallFiles,
      surfaces: wholeFiles,
      faults: noFaults,
    },
    symptom: /descriptors keep growing/,
    rounds: 1,
  },
];
