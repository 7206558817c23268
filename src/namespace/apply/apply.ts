/**
 * Applies one command: deduplicates it by session or request id, then dispatches it. Deterministic: it uses no clock or
 * randomness. A user error is a result; an exception means a bug or a damaged store.
 */

import { unreachable } from "../../base/assert.ts";
import type { ErrorDocument } from "../../base/errors.ts";
import { quote } from "../../base/quote.ts";
import { type Command, type CommandOf, type CommandResult, type Origin, requestIdBytesMax } from "../command.ts";
import { decode } from "../command-codec.ts";
import { fail } from "../failure.ts";
import { featureLevelLimit, registriesLevel, requireUnderstood } from "../feature-level.ts";
import { hashBytes, hashHigh, hashLow } from "../hash.ts";
import { requestIdPrefix, requestTimePrefix, rowKey, textKey } from "../keys.ts";
import type { Intent } from "../registry.ts";
import { type Session, unacknowledgedMax } from "../session-table.ts";
import type { Tree } from "../tree.ts";
import { applyChangeAccess } from "./access.ts";
import { applyDropArchive, applyPublishArchive } from "./archive-commands.ts";
import { applyPin, applyReplicas, applySetAttributes, applyTtl } from "./attributes.ts";
import { applyShareContents } from "./contents.ts";
import {
  applyJobProgress,
  applyPutJob,
  applyRecordRevision,
  applyRemoveJob,
  applySetFeatureLevel,
  applySetSetting,
  applySkipIds,
} from "./documents.ts";
import { applyRecordEgress } from "./egress.ts";
import { applyComplete, applyCreate, applyMkdir, applyRemove, applyRename } from "./files.ts";
import { type Amend, applyFinishIntent, giveUpIntent } from "./intents.ts";
import { applyMount, applySealMount, applySyncEnd, applySyncRows, applyUnmount } from "./mounts.ts";
import { applyExpireTtl, applyReclaim, forgetRequestIds } from "./reclaim.ts";
import { applyMoveRoot } from "./roots.ts";
import { applySeparateContents } from "./separation.ts";
import { applyCloseSession, applyExpireSessions, applyOpenSession, applyRenewSessions } from "./sessions.ts";
import { applySymlink } from "./symlinks.ts";
import { applyAbortWrite, applyBeginWrite, applyCommitWrite } from "./writes.ts";

/** Request ids are promised for 10 minutes, so when there are too many, new ones are refused rather than old ones forgotten. */
export const requestIdsMax = 1_000_000;
const sequenceMax = 2 ** 48 - 1;

/** Notified once for each executed command, but not for retries that get the stored result. */
export interface ApplyObserver {
  /** `intent`: of `finish-intent`, the intent as it was before. */
  applied(index: number, command: Command, result: CommandResult, intent: Intent | undefined): void;
}

/** The observer of the command being applied. Commands are applied one at a time, synchronously. */
let currentObserver: ApplyObserver | undefined;

export function applyPayload(tree: Tree, payload: Uint8Array, observer?: ApplyObserver): CommandResult {
  currentObserver = observer;
  const { command, bodyOffset } = decode(payload);
  const { header } = tree.state;
  // Checked before any change, so that a master with older software stops with its state intact.
  if (command.kind === "set-feature-level" && command.level <= featureLevelLimit) {
    requireUnderstood(command.level, tree.state.featureLevelMax, "a command");
  }
  header.version++;
  if (command.timeMs > header.nowMs) header.nowMs = command.timeMs;
  const { origin, requestId } = command;
  if (origin === undefined && requestId === undefined) return perform(tree, command);
  // The kind counts as an argument, the time and the origin do not: they differ between attempts.
  const body = stableArguments(tree, command) ?? payload.subarray(bodyOffset);
  hashBytes(body, 0, body.length, payload[1] as number);
  const low = hashLow;
  const high = hashHigh;
  if (origin === undefined) return applyWithRequestId(tree, command, requestId as string, low, high);
  return applyInSession(tree, command, origin, low, high);
}

/** Undefined if all attempts of the command have the same body. */
function stableArguments(tree: Tree, command: Command): Uint8Array | undefined {
  if (command.kind === "commit-write") return commitArguments(command);
  const isRegistry = command.kind === "mount" && command.uri.startsWith("oci://");
  return isRegistry && tree.state.header.featureLevel >= registriesLevel ? mountArguments(command) : undefined;
}

/** A request that is repeated while layers are indexed finds its own mount, and perhaps a moved tag. */
function mountArguments({ path, uri, options, secretOptions }: CommandOf<"mount">): Uint8Array {
  const names = Object.keys(options).filter((name) => !secretOptions.includes(name));
  return Buffer.from(JSON.stringify([path, uri, names.sort().map((name) => [name, options[name]])]));
}

/** A write that is repeated under its request id is staged again, so the id and the receipt differ between attempts. */
function commitArguments({ path, content, exclusive, ifEtag }: CommandOf<"commit-write">): Uint8Array {
  return Buffer.from(JSON.stringify([path, content.sha256, exclusive === true, ifEtag]));
}

function applyInSession(tree: Tree, command: Command, origin: Origin, low: number, high: number): CommandResult {
  const { sessions } = tree.state;
  const session = sessions.get(origin.sessionId);
  const answer = answerOf(tree, session, origin, low, high);
  if (answer !== undefined) return answer;
  const { requestId } = command;
  const result =
    requestId === undefined ? perform(tree, command) : applyWithRequestId(tree, command, requestId, low, high);
  sessions.store(session as Session, origin.sequence, low, high, result);
  return result;
}

/** The stored result of a retried request, or a refusal. Undefined: the request is new, and its session is updated. */
function answerOf(
  tree: Tree,
  session: Session | undefined,
  { sessionId, sequence, acknowledged }: Origin,
  low: number,
  high: number,
): CommandResult | undefined {
  const { sessions, header } = tree.state;
  if (session === undefined) {
    return fail(
      "unknown-outcome",
      `session ${sessionId} has expired: whether request ${sequence} was applied before is not known`,
      {
        sessionExpired: true,
      },
    );
  }
  const stored = session.results.get(sequence);
  if (stored !== undefined) {
    if (stored.hashLow === low && stored.hashHigh === high) return stored.result;
    return fail("invalid", `request ${sequence} of session ${sessionId} came before with other arguments`);
  }
  if (!(sequence > session.acknowledged && sequence <= sequenceMax && acknowledged < sequence)) {
    return fail(
      "invalid",
      `request ${sequence} of session ${sessionId} was acknowledged (up to ${session.acknowledged})`,
    );
  }
  sessions.touch(session);
  session.lastSeenMs = header.nowMs;
  sessions.acknowledge(session, acknowledged);
  if (session.results.size >= unacknowledgedMax) {
    return fail("overloaded", `session ${sessionId} has ${unacknowledgedMax} answers that it did not acknowledge`);
  }
  return undefined;
}

type RequestRow = { low: number; high: number; timeMs: number; order: number; result: CommandResult };

function applyWithRequestId(tree: Tree, command: Command, requestId: string, low: number, high: number): CommandResult {
  const { rows, header } = tree.state;
  const bytes = Buffer.byteLength(requestId);
  if (bytes === 0 || bytes > requestIdBytesMax)
    return fail("invalid", `a request id has ${bytes} bytes, not 1 to ${requestIdBytesMax}`);
  // Removes two for each one added, so that old ids shrink even without `reclaim`.
  forgetRequestIds(tree, 2);
  const key = textKey(requestIdPrefix, requestId);
  const known = rows.get(key);
  if (known !== undefined) {
    const row = JSON.parse(known.toString("utf8")) as RequestRow;
    if (row.low === low && row.high === high) return row.result;
    return fail("invalid", `request id ${quote(requestId)} came before with other arguments`);
  }
  if (header.requestIdCount >= requestIdsMax) {
    return fail("overloaded", `${requestIdsMax} request ids of the last 10 minutes are kept already: try again later`);
  }
  const { nowMs: timeMs, version: order } = header;
  const result = perform(tree, command);
  rows.set(key, Buffer.from(JSON.stringify({ low, high, timeMs, order, result } satisfies RequestRow)));
  rows.set(rowKey(requestTimePrefix, timeMs, order), Buffer.from(requestId));
  header.requestIdCount++;
  return result;
}

function amender(tree: Tree): Amend {
  return (intent, result) => {
    const { sessions, rows } = tree.state;
    const session = intent.origin === undefined ? undefined : sessions.get(intent.origin.sessionId);
    if (session !== undefined && intent.origin !== undefined) sessions.amend(session, intent.origin.sequence, result);
    if (intent.requestId === undefined) return;
    const key = textKey(requestIdPrefix, intent.requestId);
    const known = rows.get(key);
    if (known === undefined) return;
    const row = JSON.parse(known.toString("utf8")) as RequestRow;
    rows.set(key, Buffer.from(JSON.stringify({ ...row, result })));
  };
}

const unmountedError: ErrorDocument = {
  code: "unknown-outcome",
  message: "the mount was taken away while the change was under way: the under store may have it or not",
  retryable: false,
  outcome: "unknown",
};

function perform(tree: Tree, command: Command): CommandResult {
  if (currentObserver === undefined) return dispatch(tree, command);
  const intent = command.kind === "finish-intent" ? tree.registry.intent(command.intentId) : undefined;
  const result = dispatch(tree, command);
  currentObserver.applied(tree.state.header.appliedIndex + 1, command, result, intent);
  return result;
}

function dispatch(tree: Tree, command: Command): CommandResult {
  const { state } = tree;
  switch (command.kind) {
    case "create":
      return applyCreate(tree, command);
    case "complete":
      return applyComplete(tree, command);
    case "begin-write":
      return applyBeginWrite(tree, command);
    case "commit-write":
      return applyCommitWrite(tree, command);
    case "abort-write":
      return applyAbortWrite(tree, command);
    case "publish-archive":
      return applyPublishArchive(tree, command);
    case "drop-archive":
      return applyDropArchive(tree, command);
    case "mkdir":
      return applyMkdir(tree, command);
    case "symlink":
      return applySymlink(tree, command);
    case "remove":
      return applyRemove(tree, command);
    case "rename":
      return applyRename(tree, command);
    case "set-attributes":
      return applySetAttributes(tree, command);
    case "pin":
      return applyPin(tree, command);
    case "ttl":
      return applyTtl(tree, command);
    case "replicas":
      return applyReplicas(tree, command);
    case "mount":
      return applyMount(tree, command);
    case "unmount":
      return applyUnmount(tree, command, (id) => {
        const intent = tree.registry.intent(id);
        if (intent !== undefined) giveUpIntent(tree, intent, unmountedError, amender(tree));
      });
    case "move-root":
      return applyMoveRoot(tree, command);
    case "seal-mount":
      return applySealMount(tree, command);
    case "sync-rows":
      return applySyncRows(tree, command);
    case "sync-end":
      return applySyncEnd(tree, command);
    case "finish-intent":
      return applyFinishIntent(tree, command, amender(tree));
    case "open-session":
      return applyOpenSession(state, command);
    case "renew-sessions":
      return applyRenewSessions(state, command);
    case "close-session":
      return applyCloseSession(state, command);
    case "expire-sessions":
      return applyExpireSessions(state, command);
    case "reclaim":
      return applyReclaim(tree, command);
    case "expire-ttl":
      return applyExpireTtl(tree, command);
    case "put-job":
      return applyPutJob(tree, command);
    case "job-progress":
      return applyJobProgress(tree, command);
    case "remove-job":
      return applyRemoveJob(tree, command);
    case "record-revision":
      return applyRecordRevision(tree, command);
    case "separate-contents":
      return applySeparateContents(tree, command);
    case "share-contents":
      return applyShareContents(tree, command);
    case "set-setting":
      return applySetSetting(tree, command);
    case "change-access":
      return applyChangeAccess(tree, command);
    case "record-egress":
      return applyRecordEgress(state, command);
    case "skip-ids":
      return applySkipIds(tree, command);
    case "set-feature-level":
      return applySetFeatureLevel(tree, command);
    default:
      return unreachable(command);
  }
}
