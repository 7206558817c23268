/**
 * Gets a file's entry in the manifest of its version from the leader, before its first block is fetched. Every source
 * then verifies against `CachedFile.knownChecksum`. Files outside version directories cost no request.
 *
 *     the leader's answer     from peers   from the origin
 *     published, none         yes          yes
 *     refused, unreadable     yes          no; the leader is asked again for each read
 *     no leader               yes          yes, but the file is not READY until its blocks have been compared
 *
 * The store may have changed since its manifest was written, so the leader judges a differing block before it counts.
 */

import { exponentialMs } from "../../base/backoff.ts";
import { defined } from "../../base/defined.ts";
import { HeadpondError } from "../../base/errors.ts";
import { type FileDescriptor, sha256Of } from "../../base/file.ts";
import type { BlockIndex } from "../../base/ids.ts";
import { type ManifestAnswer, manifestAnswersMax, notNamed, versionsAbove } from "../../base/models/published-files.ts";
import { withOriginFailures } from "../../base/origin-failures.ts";
import { rootPath } from "../../base/path.ts";
import { untilAborted } from "../../base/until-aborted.ts";
import type { Clock } from "../../io/clock.ts";
import type { CachedFile } from "../cache/cached-file.ts";
import type { DamageRecords } from "../cache/damage-records.ts";
import { notAsPublished } from "../origin/differing-blocks.ts";
import type { UnderStores } from "../origin/under-stores.ts";

type Dependencies = {
  readonly clock: Clock;
  readonly stores: Pick<UnderStores, "mount" | "verifiesBeforeRead" | "hasNoUnderStore">;
  readonly damage: DamageRecords;
  /** `worker.digests: local`. */
  readonly hashesEveryFile: boolean;
  /** Rejects if no leader answers. */
  readonly ask: (files: FileDescriptor[], waits: boolean, suspect?: BlockIndex) => Promise<readonly ManifestAnswer[]>;
  readonly discard: (file: CachedFile, block: BlockIndex) => void;
};

/** Fetches wait this long for an election, once per outage. */
const leaderWaitMs = 3000;
/** After a request has hung, fetches do not wait for the leader for this long. */
const silentForMs = 10_000;
const retryMinMs = 50;
const retryMaxMs = 1000;
/** The leader's client of the store has retries of its own. */
const unreadableAttemptsMax = 2;

export class ManifestEntries {
  readonly #deps: Dependencies;
  readonly #answers = new WeakMap<CachedFile, ManifestAnswer>();
  readonly #asking = new WeakMap<CachedFile, Promise<void>>();
  readonly #askedPaths = new WeakMap<CachedFile, string>();
  /** Read from the origin without an answer. */
  readonly #unchecked = new WeakSet<CachedFile>();
  /** Their digest comes from the manifest. */
  readonly #withAdoptedDigest = new WeakSet<CachedFile>();
  /** A source has sent a block that differs from the manifest. */
  readonly #disputed = new WeakSet<CachedFile>();
  #outage: { readonly sinceMs: number; readonly lastMs: number; readonly hasHung: boolean } | undefined;

  constructor(dependencies: Dependencies) {
    this.#deps = dependencies;
  }

  /** Whether the block checksums stand in for the file's digest. They detect only accidents. */
  covers(file: CachedFile): boolean {
    return file.published !== undefined && !this.#needsSha256(file);
  }

  isUnchecked(file: CachedFile): boolean {
    return this.#unchecked.has(file);
  }

  /** Whether the origin may be read without `require`. */
  isSettled(file: CachedFile): boolean {
    const state = this.#answerOf(file)?.state;
    // The remedy for a replaced file may be to remove the manifest.
    return state === "none" || (state === "published" && this.#deps.damage.nextSource(file.id).kind !== "peers");
  }

  /** Call before a fetch from any source. Undefined if there is nothing to wait for. Never rejects. */
  learn(files: readonly CachedFile[]): Promise<void> | undefined {
    const unknown = files.filter((file) => this.#answerOf(file) === undefined);
    return unknown.length === 0 ? undefined : this.#learn(unknown);
  }

  /** The file now comes from another path. The former entry applies until the leader has answered for this one. */
  noteMoved(file: CachedFile): void {
    // A repair has checksums of its own, and another manifest must not take the file from its readers.
    if (file.wasComplete && this.isSettled(file)) return;
    if (this.#askedPaths.get(file) === file.descriptor.path) return;
    this.#askedPaths.delete(file);
    this.#answers.delete(file);
    this.#asking.delete(file);
    if (this.#answerOf(file) === notNamed && file.published !== undefined) this.#apply(file, notNamed);
  }

  /** Like `learn`. Rejects if the file needs a SHA-256 that only its manifest has, and that cannot be read. */
  beforeFetch(file: CachedFile): Promise<void> | undefined {
    const requireDigest = (): Promise<void> | undefined => {
      const lacksDigest = this.#needsSha256(file) && file.descriptor.digest?.algorithm !== "sha256";
      return lacksDigest && this.#answers.has(file) && !this.isSettled(file) ? this.#require(file) : undefined;
    };
    return this.learn([file])?.then(requireDigest) ?? requireDigest();
  }

  /** For a load: a replica may have received the manifest after these files were fetched. Never rejects. */
  async askAgain(files: readonly CachedFile[]): Promise<void> {
    const hasMatched = (file: CachedFile): boolean => file.digestVerified && file.descriptor.digest !== undefined;
    const unnamed = files.filter((file) => !hasMatched(file) && this.#answers.get(file)?.state === "none");
    if (unnamed.length > 0 && !this.#isLeaderSilent()) await this.#ask(unnamed, false);
  }

  /** The previous run may have fetched files without their manifest. Waits for a leader, and returns those it compared. */
  async compareRecovered(files: readonly CachedFile[], signal: AbortSignal): Promise<CachedFile[]> {
    const isDue = (file: CachedFile): boolean =>
      !file.isGone && !file.digestVerified && this.#answerOf(file) === undefined;
    for (let at = 0; at < files.length; at += manifestAnswersMax) {
      const batch = files.slice(at, at + manifestAnswersMax);
      for (let attempt = 0; batch.some(isDue); attempt++) {
        await this.#deps.clock.sleep(exponentialMs(attempt, retryMinMs, retryMaxMs), signal);
        await untilAborted(this.#ask(batch.filter(isDue), false), signal);
      }
    }
    return files.filter(({ published }) => published !== undefined);
  }

  /** Call after `learn`, before a read from the origin. Rejects if that must not happen. */
  require(file: CachedFile, signal: AbortSignal): Promise<void> | undefined {
    if (this.isSettled(file)) return undefined;
    if (this.#answers.has(file)) return untilAborted(this.#require(file), signal);
    // A repair has checksums of its own.
    if (!file.isPassThrough && file.knownChecksum(0 as BlockIndex) === undefined) this.#unchecked.add(file);
    return undefined;
  }

  /**
   * Call after a source has sent a block that differs from the manifest. With `suspect`, the leader reads that block from
   * the store. Undefined if no leader has judged it.
   */
  async recheck(file: CachedFile, suspect?: BlockIndex): Promise<ManifestAnswer | undefined> {
    if (file.published === undefined) return notNamed;
    this.#disputed.add(file);
    if (this.#isLeaderSilent()) return undefined;
    const { path } = file.descriptor;
    const answer = await this.#askAbout(file, suspect);
    if (path !== file.descriptor.path) return undefined;
    if (answer?.state === "none") this.#apply(file, answer);
    return answer?.state === "unreadable" ? undefined : answer;
  }

  /** Call when the store no longer has the content. Whether a peer's copy that was refused for the manifest counts now. */
  async acceptsDisputed(file: CachedFile, block: BlockIndex): Promise<boolean> {
    return this.#disputed.has(file) && (await this.recheck(file, block))?.state === "none";
  }

  /** Resolves when the blocks that arrived without a leader have been compared, or the file has left the cache. */
  async compareUnchecked(file: CachedFile, signal: AbortSignal): Promise<void> {
    for (let attempt = 0; this.isUnchecked(file) && !file.isGone; attempt++) {
      await this.#deps.clock.sleep(exponentialMs(attempt, retryMinMs, retryMaxMs), signal);
      await untilAborted(this.#ask([file], false), signal);
    }
  }

  async #learn(files: readonly CachedFile[]): Promise<void> {
    const { clock } = this.#deps;
    for (let attempt = 0; ; attempt++) {
      const asking = this.#ask(files, false);
      // A leader that hangs must not delay every block. Without a leader, the request fails at once.
      if (this.#isLeaderSilent()) return Promise.race([asking, clock.sleep(retryMinMs)]);
      await asking;
      if (this.#isLongOutage() || files.every((file) => this.#answers.has(file))) return;
      await clock.sleep(exponentialMs(attempt, retryMinMs, retryMaxMs));
    }
  }

  #isLeaderSilent(): boolean {
    return this.#outage?.hasHung === true && this.#deps.clock.monotonicMs() - this.#outage.lastMs < silentForMs;
  }

  #isLongOutage(): boolean {
    return this.#outage !== undefined && this.#outage.lastMs - this.#outage.sinceMs >= leaderWaitMs;
  }

  async #require(file: CachedFile): Promise<void> {
    for (let attempt = 1; ; attempt++) {
      await this.#ask([file], true);
      // The file may have moved meanwhile.
      await this.learn([file]);
      const { state, reason, problem } = this.#answers.get(file) ?? notNamed;
      if (state === "refused") throw notAsPublished(reason, problem);
      if (state !== "unreadable") return;
      if (attempt === unreadableAttemptsMax) throw withOriginFailures(new HeadpondError("under-store", reason), 1);
    }
  }

  #answerOf(file: CachedFile): ManifestAnswer | undefined {
    if (!this.#answers.has(file)) {
      const { path, mountId } = file.descriptor;
      const mount = this.#deps.stores.mount(mountId);
      if (versionsAbove(path, mount ?? { path: rootPath, uri: "" }).length === 0) return notNamed;
    }
    return this.#answers.get(file);
  }

  /** Joins running requests. Never rejects. */
  async #ask(files: readonly CachedFile[], waits: boolean): Promise<void> {
    const fresh = files.filter((file) => !this.#asking.has(file));
    for (let at = 0; at < fresh.length; at += manifestAnswersMax) {
      const batch = fresh.slice(at, at + manifestAnswersMax);
      const request = this.#request(batch, waits);
      for (const file of batch) this.#asking.set(file, request);
    }
    await Promise.all(files.flatMap((file) => this.#asking.get(file) ?? []));
  }

  async #request(files: readonly CachedFile[], waits: boolean): Promise<void> {
    const { ask, clock } = this.#deps;
    const beganMs = clock.monotonicMs();
    const paths = files.map(({ descriptor }) => descriptor.path);
    for (const file of files) this.#askedPaths.set(file, file.descriptor.path);
    const answers = await ask(
      files.map(({ descriptor }) => descriptor),
      waits,
    ).then(
      (all) => all.map(copied),
      () => undefined,
    );
    if (answers !== undefined) this.#outage = undefined;
    else if (!waits) {
      const lastMs = clock.monotonicMs();
      this.#outage = { sinceMs: this.#outage?.sinceMs ?? beganMs, lastMs, hasHung: lastMs - beganMs >= leaderWaitMs };
    }
    for (const [at, file] of files.entries()) {
      let answer = answers && (answers[at] ?? notNamed);
      // A new leader does not know that this file has changed, and an engine may be reading it.
      const suspect = answer?.published && differingBlock(file, answer.published.checksums);
      if (suspect !== undefined) answer = await this.#askAbout(file, suspect);
      if (this.#askedPaths.get(file) !== paths[at]) continue;
      this.#asking.delete(file);
      if (answer !== undefined) this.#apply(file, answer);
    }
    // Peers supply blocks meanwhile, which are compared if the store was only slow.
    const late = waits ? [] : files.filter((_, at) => answers?.[at]?.state === "unreadable");
    if (late.length > 0) void this.#ask(late, true);
  }

  #askAbout(file: CachedFile, suspect: BlockIndex | undefined): Promise<ManifestAnswer | undefined> {
    return this.#deps.ask([file.descriptor], suspect !== undefined, suspect).then(
      ([answer = notNamed]) => copied(answer),
      () => undefined,
    );
  }

  #apply(file: CachedFile, answer: ManifestAnswer): void {
    const { damage, discard, stores } = this.#deps;
    const { state, published: entry } = answer;
    const before = file.published;
    this.#answers.set(file, { state, reason: answer.reason, ...defined({ problem: answer.problem }) });
    if (state === "unreadable" || file.isGone) return;
    const isRefused = this.#unchecked.delete(file) && state === "refused" && !stores.hasNoUnderStore(file);
    file.published = entry;
    if (before !== undefined && before.sha256 !== entry?.sha256) {
      damage.note(file.id, { kind: "dropped" });
      if (this.#withAdoptedDigest.has(file)) return file.discard("the manifest of its version has changed");
    }
    for (let block = 0 as BlockIndex; block < file.blockCount; block++) {
      if (!file.has(block) || (!isRefused && file.accepts(block, file.checksum(block)))) continue;
      // Programs may have read the block, and must not continue.
      if (file.wasExported) return file.discard(`block ${block} does not match the manifest of its version`);
      discard(file, block);
    }
    if (entry === undefined || !this.#needsSha256(file) || file.descriptor.digest?.algorithm === "sha256") return;
    this.#withAdoptedDigest.add(file);
    file.replaceDigest({ algorithm: "sha256", value: entry.sha256 });
  }

  #needsSha256({ descriptor, published }: CachedFile): boolean {
    const disagrees = published !== undefined && (sha256Of(descriptor) ?? published.sha256) !== published.sha256;
    if (disagrees || published?.needsHash === true) return true;
    return this.#deps.hashesEveryFile || this.#deps.stores.verifiesBeforeRead(descriptor.mountId);
  }
}

/** The checksums lie in the connection's buffer. */
function copied(answer: ManifestAnswer): ManifestAnswer {
  const { published } = answer;
  return published
    ? { ...answer, published: { ...published, checksums: Uint8Array.from(published.checksums) } }
    : answer;
}

function differingBlock(file: CachedFile, checksums: Uint8Array): BlockIndex | undefined {
  for (let block = 0 as BlockIndex; !file.isGone && block < file.blockCount; block++) {
    if (file.has(block) && Buffer.compare(file.checksum(block), checksums.subarray(block * 8, block * 8 + 8)) !== 0)
      return block;
  }
  return undefined;
}
