/**
 * Drives the intents of changes under a mount: changes the under store, then journals the result with `finish-intent`.
 * Every step can be repeated. A new leader drives all open intents again, and a change that the store already has counts
 * as done.
 *
 * A refusal by the store (denied, not empty, ...) undoes the intent. If the store does not respond, the intent stays
 * open and is retried with backoff, and a waiting request gets `unknown-outcome`, never a failure. Clients end the
 * intents of direct writes (`create`) themselves; the leader undoes one when its session ends, or after a day.
 */

import { present } from "../../base/assert.ts";
import { exponentialMs } from "../../base/backoff.ts";
import {
  type ErrorDocument,
  errorFromDocument,
  HeadpondError,
  isHeadpondError,
  toHeadpondError,
} from "../../base/errors.ts";
import { isWithin, type Path } from "../../base/path.ts";
import { answerWithinMs } from "../../base/silent-store.ts";
import { Slots } from "../../base/slots.ts";
import { untilAborted } from "../../base/until-aborted.ts";
import type { Clock } from "../../io/clock.ts";
import type { Logger } from "../../io/logger.ts";
import type { Journal } from "../../journal/journal.ts";
import type { CommandResults, StoredContent } from "../../namespace/command.ts";
import type { Namespace } from "../../namespace/namespace.ts";
import type { Intent } from "../../namespace/registry.ts";
import type { ObjectInfo, UnderStore } from "../../under-store/under-store.ts";
import type { Proposer } from "../state/proposer.ts";
import type { Term, Terms } from "../state/term.ts";
import type { UnderStores } from "../state/under-stores.ts";
import type { MetadataSync } from "../sync/sync.ts";
import { DirectoryMarkers } from "./directory-markers.ts";
import {
  type KnownFile,
  removeFile,
  removeTree,
  renameDirectory,
  renameFile,
  retagged,
  type StoreChange,
} from "./store-changes.ts";
import { StoreWaits, storeWaitLimits } from "./store-waits.ts";

export type IntentLimits = {
  /** Maximum intents that are driven concurrently. Others wait. */
  readonly drivenMax: number;
  /** Intents that each mount may have driven, even if those of other mounts have reached `drivenMax`. */
  readonly drivenPerMount: number;
  /** How long a request waits for its intent, at most. */
  readonly waitMs: number;
  readonly backoffMinMs: number;
  readonly backoffMaxMs: number;
  /** A direct write is undone after this time. */
  readonly createMaxMs: number;
  /** Concurrent deletes in one tree. */
  readonly removalsAtOnce: number;
};

export const intentLimits: IntentLimits = {
  drivenMax: 256,
  drivenPerMount: 32,
  waitMs: 30_000,
  backoffMinMs: 200,
  backoffMaxMs: 30_000,
  createMaxMs: 24 * 3600_000,
  removalsAtOnce: 16,
};

export type IntentsDependencies = {
  readonly terms: Terms;
  readonly namespace: Pick<
    Namespace,
    | "intent"
    | "configuredAbove"
    | "intentAbove"
    | "openIntents"
    | "stagedWrite"
    | "stagedWrites"
    | "get"
    | "find"
    | "hasSession"
    | "mountWithSecrets"
  >;
  readonly journal: Pick<Journal<unknown>, "mayRead" | "readBarrier">;
  readonly stores: UnderStores;
  readonly sync: Pick<MetadataSync, "refreshLater" | "refreshCopies">;
  readonly proposer: Proposer;
  readonly clock: Clock;
  readonly logger: Logger;
  readonly limits?: Partial<IntentLimits>;
};

/** `isCopied`: the store has renamed by copying. */
type Ending = { readonly isCopied?: boolean } & (
  | { readonly outcome: "done"; readonly stored?: StoredContent }
  | { readonly outcome: "undone"; readonly error: ErrorDocument }
);
/**
 * `commit`: the result of the `commit-write` that opened a `publish`. `refreshed`: resolves when the copies that a rename
 * has made can be read.
 */
type Ended = Ending & Pick<CommandResults["finish-intent"], "commit"> & { readonly refreshed?: Promise<void> };

export class Intents {
  readonly #deps: IntentsDependencies;
  readonly #limits: IntentLimits;
  readonly #markers: DirectoryMarkers;
  readonly #driven = new Map<number, Promise<Ended>>();
  /** The intents whose first attempt under this leader is running. */
  readonly #progressing = new Set<number>();
  readonly #slots: Slots;
  readonly #waits: StoreWaits;

  constructor(dependencies: IntentsDependencies) {
    this.#deps = dependencies;
    this.#waits = new StoreWaits(dependencies.clock, storeWaitLimits.changesMax);
    this.#markers = new DirectoryMarkers(dependencies);
    this.#limits = { ...intentLimits, ...dependencies.limits };
    const { drivenMax: limit, drivenPerMount: perStore } = this.#limits;
    // The namespace limits the open intents, and none of them may be dropped.
    this.#slots = new Slots({
      name: "intent slots",
      limit,
      reserve: { perStore },
      waitersMax: Number.POSITIVE_INFINITY,
    });
  }

  get drivenCount(): number {
    return this.#driven.size;
  }

  /** Continues the intents that earlier leaders left open. */
  lead(term: Term): void {
    term.onEnd(() => Promise.allSettled(this.#driven.values()));
    for (const intent of this.#deps.namespace.openIntents())
      if (intent.kind !== "create") void this.#drive(intent, false);
  }

  /**
   * Resolves when the change is complete, for a `publish` with the result of its commit. Throws the store's refusal, or
   * `unknown-outcome` after `waitMs`, or earlier if too many requests wait for the store.
   */
  async settle(intentId: number, waitMs: number = this.#limits.waitMs): Promise<Ended["commit"]> {
    const intent = this.#deps.namespace.intent(intentId);
    const driven = this.#driven.get(intentId) ?? (intent === undefined ? undefined : this.#drive(intent, true));
    if (driven === undefined) return undefined;
    const within = this.#within(driven, waitMs);
    const ended = await (intent ? this.#waits.wait(intent.mountId, intent.path, within) : within).catch(
      (error: unknown) => {
        throw unknownOutcome(intent, error);
      },
    );
    if (ended === undefined) throw unknownOutcome(intent, undefined);
    if (ended.outcome === "undone") throw errorFromDocument(ended.error);
    await ended.refreshed;
    return ended.commit;
  }

  /** Waits, for at most `waitMs`, for the change that the leader is making at or above `path`. Never waits for a client. */
  async idle(path: Path, waitMs: number): Promise<void> {
    const intent = this.#deps.namespace.intentAbove(path);
    const driven = intent === undefined || intent.kind === "create" ? undefined : this.#driven.get(intent.id);
    if (driven !== undefined) await this.#within(driven, waitMs).catch(() => {});
  }

  /** Whether the store is working on the change of `path`. Its requests have timeouts, so this ends if it stalls. */
  isProgressing(path: Path): boolean {
    return this.#progressing.has(this.#deps.namespace.intentAbove(path)?.id ?? 0);
  }

  /** Undefined: it took too long. */
  async #within(driven: Promise<Ended>, waitMs: number): Promise<Ended | undefined> {
    const over = new AbortController();
    const timeout = this.#deps.clock
      .sleep(Math.min(answerWithinMs(waitMs), this.#limits.waitMs), over.signal)
      .then(() => undefined);
    return Promise.race([driven, timeout]).finally(() => over.abort());
  }

  /** Writes the empty object of a `create` whose file has no bytes. Throws as the store, or `unknown-outcome`. */
  async writeEmpty(intentId: number, waitMs: number): Promise<ObjectInfo> {
    const intent = this.#deps.namespace.intent(intentId);
    if (intent === undefined) throw unknownOutcome(undefined, undefined);
    const { clock } = this.#deps;
    const dueMs = clock.monotonicMs() + waitMs;
    const timeout = new AbortController();
    const timer = clock.timer(Math.min(answerWithinMs(waitMs), this.#limits.waitMs), () => timeout.abort());
    try {
      const store = await this.#storeOf(intent);
      return await writeIfAbsent(store, intent.key, timeout.signal);
    } catch (thrown) {
      const error = toHeadpondError(thrown);
      if (error.outcome === "unknown" || error.retryable || timeout.signal.aborted)
        throw unknownOutcome(intent, thrown);
      await this.undo(intent, error, Math.max(0, dueMs - clock.monotonicMs()));
      throw error;
    } finally {
      timer.clear();
    }
  }

  /** Ends the intent of a failed direct write. If the journal refuses that for `waitMs`, it goes on in the background. */
  async undo(intent: Intent, error: HeadpondError, waitMs: number): Promise<void> {
    const ending = { outcome: "undone", error: error.toJSON() } as const;
    await this.#within(this.#driven.get(intent.id) ?? this.#drive(intent, false, ending), waitMs);
  }

  /** Undoes direct writes whose session has ended or that are too old. Call periodically. */
  async giveUpOldCreates(limit: number): Promise<number> {
    const { proposer, namespace } = this.#deps;
    const timeMs = proposer.nowMs();
    const isOver = ({ kind, startedMs, origin }: Intent): boolean =>
      kind === "create" &&
      ((timeMs - startedMs > this.#limits.createMaxMs && proposer.steadyMs > this.#limits.createMaxMs) ||
        (origin !== undefined && !namespace.hasSession(origin.sessionId)));
    const old = namespace.openIntents().filter(isOver).slice(0, limit);
    for (const intent of old) {
      const { id, path } = intent;
      const error = new HeadpondError("timeout", `${path} was not completed in time`).toJSON();
      await proposer.propose({ kind: "finish-intent", intentId: id, outcome: "undone", error, timeMs });
      this.#refreshEnded(intent);
    }
    return old.length;
  }

  #drive(intent: Intent, isFirst: boolean, known?: Ending): Promise<Ended> {
    const { signal } = this.#deps.terms.current;
    if (signal.aborted) return Promise.reject(signal.reason as Error);
    const driven = this.#run(intent, isFirst, known, signal).finally(() => this.#driven.delete(intent.id));
    // A waiting request gets the error; otherwise the next leader tries again.
    driven.catch(() => {});
    this.#driven.set(intent.id, driven);
    return driven;
  }

  async #run(intent: Intent, isFirst: boolean, known: Ending | undefined, signal: AbortSignal): Promise<Ended> {
    // A known ending needs no store.
    const release = known === undefined ? await this.#slots.take({ store: intent.mountId }) : undefined;
    try {
      let isFresh = isFirst;
      let ending = known;
      const { backoffMinMs, backoffMaxMs } = this.#limits;
      for (let failures = 0; ; failures++) {
        signal.throwIfAborted();
        // A store may ignore the signal, and the end of the term must not wait for it.
        if (failures === 0) this.#progressing.add(intent.id);
        ending ??= await untilAborted(this.#attempt(intent, isFresh, signal), signal);
        this.#progressing.delete(intent.id);
        const ended = ending === undefined ? undefined : await this.#tryToFinish(intent, ending);
        if (ended !== undefined) return ended;
        if (this.#deps.namespace.intent(intent.id) === undefined) {
          // Another leader may have given a publish another end.
          if (ending !== undefined && intent.kind !== "publish") return ending;
          throw new HeadpondError("unknown-outcome", `the ${intent.kind} of ${intent.path} was ended elsewhere`);
        }
        isFresh = false;
        await this.#deps.clock.sleep(exponentialMs(failures, backoffMinMs, backoffMaxMs), signal);
      }
    } finally {
      this.#progressing.delete(intent.id);
      release?.();
    }
  }

  /** Undefined: the outcome is unknown, so the caller tries again. */
  async #attempt(intent: Intent, isFresh: boolean, signal: AbortSignal): Promise<Ending | undefined> {
    try {
      const store = await this.#storeOf(intent);
      if (!(await this.#isOpen(intent))) return undefined;
      const fence = async (): Promise<void> => {
        if (await this.#isOpen(intent)) return;
        throw new HeadpondError("unknown-outcome", `the ${intent.kind} of ${intent.path} was ended elsewhere`);
      };
      const change = { store, signal, fence, isFresh };
      switch (intent.kind) {
        case "create":
          return undefined;
        case "publish":
          return await this.#publish(store, intent, isFresh, signal);
        case "mkdir":
          await store.makeDirectory(intent.key, { signal });
          break;
        case "symlink":
          return { outcome: "done", stored: storedOf(await writeIfAbsent(store, intent.key, signal)) };
        case "remove":
          await this.#markers.beforeRemoval(store, intent, signal);
          if (!intent.isDirectory) await removeFile(change, intent.key, this.#fileOf(intent));
          else if (intent.recursive === true) await removeTree(change, intent.key, this.#limits.removalsAtOnce);
          else await store.removeDirectory(intent.key, { signal });
          break;
        case "rename":
          return await this.#rename(change, intent);
        default:
          intent.kind satisfies never;
      }
      return { outcome: "done" };
    } catch (thrown) {
      signal.throwIfAborted();
      const error = toHeadpondError(thrown);
      const isRefusal = error.outcome === "none" && !error.retryable && error.code !== "internal";
      if (isRefusal && intent.kind !== "publish") {
        const message = `${intent.kind} of ${intent.path}: ${error.message}`;
        return { outcome: "undone", error: { ...error.toJSON(), message } };
      }
      this.#deps.logger.warn("an under store did not confirm a change; retrying", {
        intentId: intent.id,
        kind: intent.kind,
        path: intent.path,
        error,
      });
      return undefined;
    }
  }

  /** Throws if the outcome is unknown and another attempt can find it out. */
  async #publish(store: UnderStore, intent: Intent, isFresh: boolean, signal: AbortSignal): Promise<Ending> {
    const { key, path } = intent;
    const { id, receipt, ifAbsent, ifEtag } = present(intent.publish, "a publish intent names its write");
    const handle = this.#deps.namespace.stagedWrite(id)?.handle ?? "";
    try {
      const info = await this.#deps.stores.copies.publish(store, key, handle, { receipt, ifAbsent, ifEtag, signal });
      return { outcome: "done", stored: storedOf(info) };
    } catch (thrown) {
      const error = toHeadpondError(thrown);
      const message = `${path} was not written: ${error.message}`;
      const undone = (...given: ConstructorParameters<typeof HeadpondError>): Ending => ({
        outcome: "undone",
        error: new HeadpondError(...given).toJSON(),
      });
      // An earlier attempt had the same condition, so it has failed too.
      if (error.code === "already-exists" || error.code === "version-mismatch") {
        return undone(error.code, message, { details: { isConditionFailed: true } });
      }
      const isDefinite = isFresh && error.outcome === "none";
      if (signal.aborted || (!isDefinite && error.retryable)) throw error;
      // Clients repeat a request after the codes in this list, and would get the same stored result.
      if (isDefinite)
        return undone(
          ["not-found", "unavailable", "timeout", "overloaded"].includes(error.code) ? "under-store" : error.code,
          message,
          { details: { storeCode: error.code } },
        );
      const unknown = `it is not known whether ${path} was written: ${error.message}`;
      return undone("unknown-outcome", unknown, { retryable: false });
    }
  }

  async #rename(change: StoreChange, intent: Intent): Promise<Ending> {
    const { store, signal, isFresh } = change;
    const { namespace } = this.#deps;
    const { key, toKey = "" } = intent;
    if (isFresh && intent.replace === false && (await store.head(toKey, { signal })) !== undefined) {
      throw new HeadpondError("already-exists", `${toKey} is already in ${store.uri}`);
    }
    // Staged files would move with their directory, where no discard finds them. Their writes fail at the commit.
    for (const write of intent.isDirectory && store.traits.rename === "atomic" ? namespace.stagedWrites() : []) {
      if (write.handle !== undefined && isWithin(write.path, intent.path)) {
        await store.staging?.discard(write.key, write.handle, { signal });
      }
    }
    const done = { outcome: "done", isCopied: store.traits.rename === "copy" } as const;
    if (intent.isDirectory) return renameDirectory(change, key, toKey).then(() => done);
    const known = this.#fileOf(intent);
    const replaced = intent.toPath === undefined ? undefined : namespace.find(intent.toPath);
    const isKnownMoved = await renameFile(change, key, toKey, known, replaced);
    if (!isKnownMoved || done.isCopied) return done;
    // Without the new etag, the next sync would take the file for a new content and drop its cached data and digest.
    const info = await retagged(change, toKey, known);
    return info === undefined ? done : { ...done, stored: storedOf(info) };
  }

  /** A leader that was paused may have a successor, which has ended this intent and accepted newer writes. */
  async #isOpen({ id }: Intent): Promise<boolean> {
    const { journal, namespace } = this.#deps;
    if (!journal.mayRead) await journal.readBarrier();
    return namespace.intent(id) !== undefined;
  }

  /** Undefined once the intent has ended, because the inode may then have a newer content. */
  #fileOf({ id, inodeId }: Intent): KnownFile | undefined {
    const { namespace } = this.#deps;
    return inodeId === undefined || namespace.intent(id) === undefined ? undefined : namespace.get(inodeId);
  }

  /** Undefined: the caller tries again. Even `not-leader` need not end the term, because a handover can fail. */
  async #tryToFinish(intent: Intent, ending: Ending): Promise<Ended | undefined> {
    try {
      return await this.#finish(intent, ending);
    } catch (error) {
      if (!isHeadpondError(error)) throw error;
      this.#deps.logger.warn("failed to journal the end of a change under a mount", { intentId: intent.id, error });
      return undefined;
    }
  }

  async #finish(intent: Intent, { isCopied = false, ...ending }: Ending): Promise<Ended> {
    const { proposer } = this.#deps;
    const { commit } = await proposer.propose({
      kind: "finish-intent",
      intentId: intent.id,
      timeMs: proposer.nowMs(),
      ...ending,
    });
    if (commit !== undefined) return { ...ending, commit };
    if (isCopied) return { ...ending, refreshed: this.#refreshCopies(intent) };
    this.#refreshEnded(intent);
    return ending;
  }

  /** A copy may have another etag than its source, and a read with the old one fails. */
  async #refreshCopies({ toPath, mountId }: Intent): Promise<void> {
    const mount = this.#deps.namespace.mountWithSecrets(mountId);
    if (toPath !== undefined && mount !== undefined) await this.#deps.sync.refreshCopies(toPath, mount);
  }

  /** A change that was undone may have reached the store in part, or lost to another. */
  #refreshEnded(intent: Intent): void {
    const path = intent.kind === "create" || intent.kind === "publish" ? intent.path : intent.toPath;
    const mount = this.#deps.namespace.mountWithSecrets(intent.mountId);
    if (path === undefined || intent.isDirectory || mount === undefined) return;
    this.#deps.sync.refreshLater(path, mount);
  }

  async #storeOf({ mountId }: Intent): Promise<UnderStore> {
    const mount = this.#deps.namespace.mountWithSecrets(mountId);
    if (mount === undefined) throw new HeadpondError("not-found", `mount ${mountId} no longer exists`);
    return this.#deps.stores.of(mount);
  }
}

function storedOf({ sizeBytes, etag, modifiedMs }: Omit<ObjectInfo, "key">): StoredContent {
  return { sizeBytes, etag, modifiedMs: Math.floor(modifiedMs) };
}

/** Never replaces an object. An existing empty one counts as the result of an earlier attempt. */
async function writeIfAbsent(store: UnderStore, key: string, signal: AbortSignal): Promise<ObjectInfo> {
  try {
    return await store.write(key, { body: emptyBody(), sizeBytes: 0, ifAbsent: true, signal });
  } catch (error) {
    if (!isHeadpondError(error, "already-exists")) throw error;
    const entry = await store.head(key, { signal });
    if (entry?.kind === "file" && entry.info.sizeBytes === 0) return entry.info;
    throw error;
  }
}

async function* emptyBody(): AsyncGenerator<Uint8Array> {}

function unknownOutcome(intent: Intent | undefined, cause: unknown): HeadpondError {
  const what = intent === undefined ? "the change" : `${intent.kind} of ${intent.path}`;
  return new HeadpondError(
    "unknown-outcome",
    `${what} is under way, but the under store has not confirmed it yet: repeat the same request for its result`,
    { cause, details: { storeSilent: intent !== undefined && !isHeadpondError(cause, "overloaded") } },
  );
}
