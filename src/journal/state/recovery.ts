/**
 * Recovers the state machine after the log: reuses the local state if it is trusted and matches the log, else loads the
 * best checkpoint. The caller applies later entries once it knows that they are committed.
 *
 * A trusted state or local checkpoint that is ahead of the log proves that the log lost its tail, which is damage.
 */

import { HeadpondError, isHeadpondError } from "../../base/errors.ts";
import type { Logger } from "../../io/logger.ts";
import type { StateMachine } from "../journal.ts";
import type { Wal } from "../log/wal.ts";
import type { Checkpoint, Checkpoints } from "./checkpoints.ts";
import type { StateTrust } from "./trust.ts";

export type RecoverStateOptions = {
  readonly wal: Wal;
  readonly checkpoints: Checkpoints;
  readonly trust: StateTrust;
  readonly machine: StateMachine<unknown>;
  readonly logger: Logger;
  /** The consequence and the remedy if the log has lost its tail. Reported with the evidence. */
  readonly lossMeans: string;
};

export async function recoverState(options: RecoverStateOptions): Promise<void> {
  const { wal, checkpoints, trust, machine, logger } = options;
  const ahead = checkpoints.known.find(({ index, received }) => received !== true && index > wal.lastIndex);
  if (ahead !== undefined) {
    throw lostTail(options, `the checkpoint ${ahead.path} holds entries up to ${ahead.index}`);
  }
  const reason = (await trust.doubt()) ?? (await mismatch(options));
  if (reason !== undefined) {
    if (machine.applied.index > 0) logger.warn("the state is rebuilt from checkpoint and log", { reason });
    // A crash in the middle must not leave a mark that trusts half a state.
    await trust.markRebuilding();
    await rebuild(options);
  }
  await trust.markInUse();
}

/** Why a trusted state cannot be continued by the log, or `undefined`. */
async function mismatch(options: RecoverStateOptions): Promise<string | undefined> {
  const { wal, machine } = options;
  const { index, term } = machine.applied;
  if (index < wal.firstIndex - 1) return `it ends at ${index}, before the log begins at ${wal.firstIndex}`;
  if (index > wal.lastIndex) throw lostTail(options, `the state has applied entries up to ${index}`);
  if (index === 0) return undefined;
  const logTerm = await wal.termAt(index);
  if (logTerm === term) return undefined;
  throw lostTail(options, `the state has applied entry ${index} of term ${term}, the log has term ${logTerm} there`);
}

function lostTail({ wal, lossMeans }: RecoverStateOptions, evidence: string): HeadpondError {
  return new HeadpondError(
    "corrupt",
    `${wal.directory}: the log ends at ${wal.lastIndex}, but ${evidence}: ${lossMeans}`,
    { details: { file: wal.directory, index: wal.lastIndex + 1 } },
  );
}

/**
 * Replaces the state with the newest valid checkpoint that the log continues, or with the empty state if the log is
 * complete.
 */
async function rebuild(options: RecoverStateOptions): Promise<void> {
  const { wal, checkpoints, machine, logger } = options;
  for (const checkpoint of [...checkpoints.known].reverse()) {
    const { index, term, path } = checkpoint;
    if (index < wal.firstIndex - 1 || index > wal.lastIndex) continue;
    try {
      await checkpoints.verify(checkpoint);
    } catch (error) {
      if (!isHeadpondError(error, "corrupt")) throw error;
      logger.error("damaged checkpoint", { error: error.message });
      continue;
    }
    const logTerm = await wal.termAt(index);
    if (logTerm !== term) {
      throw lostTail(options, `the checkpoint ${path} ends with term ${term}, the log has term ${logTerm} there`);
    }
    return resetTo(machine, checkpoint, "manifest");
  }
  if (wal.firstIndex !== 1) {
    throw new HeadpondError(
      "corrupt",
      `${wal.directory}: the log begins at ${wal.firstIndex}, and there is no sound checkpoint that reaches up to it: restore a checkpoint or a backup`,
      { details: { file: wal.directory, index: 1 } },
    );
  }
  await machine.reset(undefined);
}

/** Replaces the state with a checkpoint's. Throws `corrupt` if the result differs from its `witness`. */
export async function resetTo(
  machine: StateMachine<unknown>,
  { path, index, term, digest }: Pick<Checkpoint, "path" | "index" | "term" | "digest">,
  witness: "manifest" | "sender" | "record",
): Promise<void> {
  await machine.reset(path);
  const { applied } = machine;
  if (applied.index === index && applied.term === term && machine.digest() === digest) return;
  throw new HeadpondError(
    "corrupt",
    `${path}: the state in it is (${applied.index}, ${applied.term}) with digest ${machine.digest()}, its ${witness} says (${index}, ${term}) with ${digest}`,
    { details: { file: path, offset: 0 } },
  );
}
