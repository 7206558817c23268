/** Bugs that break each rule of the consistency model. The mount checker must find them in the simulator. */

import type { KernelName } from "../fuse/kernels.ts";
import { type Edit, edit } from "../simulators/planted-copy.ts";

export type MountMutation = {
  readonly name: string;
  readonly edit: Edit;
  /** Makes the bug show sooner. */
  readonly programs: RegExp;
  /** The violation that it causes. */
  readonly symptom: RegExp;
  readonly kernel?: KernelName;
};

const logs = /^append( again)?$|^read a log/;
const isMissing = /^an acknowledged record is missing/;
const hangs = /never ended/;

export const mountMutations: readonly MountMutation[] = [
  {
    name: "a publish has no condition",
    edit: edit("gateway/fuse/write/conditions", 'if (condition === "any") return {};', "return {};"),
    programs: logs,
    symptom: isMissing,
  },
  {
    name: "a synchronous write is not published",
    edit: edit("gateway/fuse/write/file-changes", "request.isSynchronous", "false"),
    programs: logs,
    symptom: isMissing,
  },
  {
    name: "before Linux 6.6, only the thread that wrote a file publishes it at its close",
    edit: edit("gateway/fuse/write/authors", "other === own", "false"),
    programs: logs,
    symptom: isMissing,
    kernel: "6.1",
  },
  {
    name: "the close of an empty file does not wait for its publish",
    edit: edit("gateway/fuse/write/authors", "if (!draft.isPending)", "if (!draft.isPending || draft.sizeBytes === 0)"),
    programs: /checkpoint|overwrite|read a state/,
    symptom: /^wrong bytes|^an open got/,
  },
  {
    name: "an idle handle hides what another node has published",
    edit: edit("gateway/fuse/write/file-changes", "this.#parts.drafts.revalidate(", "Promise.resolve(void "),
    programs: /^append$|write nothing|^read a log/,
    symptom: isMissing,
  },
  {
    name: "a reader does not follow a log",
    edit: edit("gateway/fuse/growing-files", "await beginsWith(", "await (async () => false)("),
    programs: /^append$|follow/,
    symptom: /^a reader does not follow/,
  },
  {
    name: "a reader follows any longer file",
    edit: edit("gateway/fuse/growing-files", "await beginsWith(", "await (async () => true)("),
    programs: /by a rename|keep a state/,
    symptom: /^an open file did not keep its content/,
  },
  {
    name: "a rename holds its directory's lock during the upload",
    edit: edit("gateway/fuse/write/restarted-calls", "call.joinChange();", "break;"),
    programs: /remove/,
    symptom: hangs,
  },
  {
    name: "a process that exits waits for the cluster without a limit",
    edit: edit("gateway/fuse/session", "nowMs - sinceMs >= sessionLimits.exitMs", "false"),
    programs: /remove/,
    symptom: hangs,
  },
];
