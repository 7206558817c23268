/**
 * Saves a pod's compile cache once the pod is ready and its files have stopped changing. The first pod to save a set
 * wins. A set is replaced if its image has changed under the same tag, if it is too large, if the engine started only
 * without it, or by the pod that saved it, if that has no probe to say when its engine has finished.
 */

import type { ArtifactKey } from "../../artifacts/artifact-key.ts";
import type { ArtifactSets, FoundSet } from "../../artifacts/artifact-sets.ts";
import { isDamage } from "../../artifacts/manifest.ts";
import { isSufficient, keysOf, type WantedSet } from "../../artifacts/shared-sets.ts";
import { type FoundTree, scanTree } from "../../artifacts/tree.ts";
import { exponentialMs } from "../../base/backoff.ts";
import { defined } from "../../base/defined.ts";
import { type HeadpondError, ignoring, toHeadpondError } from "../../base/errors.ts";
import type { Mutex } from "../../base/mutex.ts";
import type { Clock } from "../../io/clock.ts";
import { digestHex } from "../../io/hash/hash.ts";
import { type CompileCacheLimits, pollMsOf, setLimitsOf } from "./limits.ts";
import { engineOf, type PodEngine } from "./pod-engine.ts";
import { type PodCache, type PodKeys, volumeNameOf } from "./pod-keys.ts";

export type SaveDependencies = {
  readonly keys: PodKeys;
  /** With the node's identity. */
  readonly sets: ArtifactSets;
  /** A node uploads one set at a time. */
  readonly uploads: Mutex;
  readonly limits: CompileCacheLimits;
  readonly clock: Clock;
  readonly signal: AbortSignal;
  /** The id of a set with which the engine did not start. */
  readonly rejectedId: string | undefined;
  readonly onSaved: (set: FoundSet, leftOut: readonly string[]) => void;
  readonly onFailed: (error: HeadpondError) => void;
};

export class CacheSave {
  readonly #cache: PodCache;
  readonly #deps: SaveDependencies;
  /** The set that serves this pod. */
  #set: FoundSet | undefined;
  #readyMs: number | undefined;
  /** Each upload, and each that fails, doubles the pause before the next. */
  #uploads = 0;
  /** Its last upload won. If another pod replaces that set, this one yields, or the two would take turns. */
  #hasSaved = false;

  constructor(cache: PodCache, dependencies: SaveDependencies) {
    this.#cache = cache;
    this.#deps = dependencies;
  }

  /** Returns the set that serves this pod, whichever pod saved it. Rejects only if the signal fires. */
  async run(): Promise<FoundSet | undefined> {
    const { clock, limits, signal, onFailed } = this.#deps;
    const startedMs = clock.monotonicMs();
    while (this.#readyMs === undefined || clock.monotonicMs() - this.#readyMs < limits.saveWindowMs) {
      const pollMs = pollMsOf(limits, clock.monotonicMs() - startedMs);
      const backoffMs = exponentialMs(this.#uploads, limits.pollMinMs, limits.unstableMaxMs);
      await clock.sleep(Math.max(backoffMs, pollMs), signal);
      try {
        if ((await this.#step()) === "finished") break;
      } catch (thrown) {
        signal.throwIfAborted();
        const error = toHeadpondError(thrown);
        onFailed(error);
        if (error.code === "invalid") break;
      }
    }
    return this.#set;
  }

  async #step(): Promise<"finished" | "again"> {
    const { keys, sets, clock, signal } = this.#deps;
    const pod = await keys.readPod(this.#cache.pod, signal).catch(ignoring("not-found"));
    if (pod === undefined) return "finished";
    const engine = engineOf(pod, volumeNameOf(this.#cache.target));
    if (engine.isEnding) return "finished";
    if (!engine.isReady) return "again";
    this.#readyMs ??= clock.monotonicMs();
    // The restore may have been given up before it knew the key.
    const wanted = await keys.wanted(this.#cache, pod, signal);
    const key = await this.#keyFor(wanted, engine);
    if (this.#isServed(engine) || (this.#hasSaved && this.#set === undefined)) return "finished";
    const tree = await this.#stableTree(engine);
    const isNew = fingerprintOf(tree) !== this.#set?.manifest.facts["files"];
    if (!isNew || !tree.entries.some(({ kind }) => kind === "file")) return "again";
    await this.#deps.uploads.run(async () => {
      if (!(await sets.isBeingSaved(wanted.owner, key))) await this.#upload(wanted, key, engine, tree);
    });
    return this.#set !== undefined && isSufficient(wanted, this.#set.manifest) && this.#isServed(engine)
      ? "finished"
      : "again";
  }

  /** Whether the pod has a set that it will not replace. */
  #isServed({ hasProbe }: PodEngine): boolean {
    if (this.#set === undefined) return false;
    const { rejectedId, limits } = this.#deps;
    const { id, sizeBytes, facts } = this.#set.manifest;
    if (id === rejectedId || sizeBytes > setLimitsOf(limits).bytesMax) return false;
    return hasProbe || facts["podUid"] !== this.#cache.pod.uid;
  }

  /** Returns the key under which the pod's set is or belongs, and notes that set. Removes sets that are of no use. */
  async #keyFor(wanted: WantedSet, { imageDigests }: PodEngine): Promise<ArtifactKey> {
    const { sets } = this.#deps;
    const { owner } = wanted;
    this.#set = undefined;
    for (const key of keysOf(wanted).toReversed()) {
      const manifest = await sets.find(owner, key).catch(async (error: unknown) => {
        if (!isDamage(error)) throw error;
        await sets.discard(owner, key, undefined);
        return undefined;
      });
      if (manifest === undefined) return key;
      if (manifest.facts["image"] !== imageDigests && !this.#hasSaved) {
        await sets.discard(owner, key, manifest.id);
        return key;
      }
      if (!isSufficient(wanted, manifest)) continue;
      this.#set = { owner, key, manifest };
      return key;
    }
    return keysOf(wanted)[0];
  }

  async #stableTree({ mountPath }: PodEngine): Promise<FoundTree> {
    const { clock, limits, signal } = this.#deps;
    const scan = () => scanTree(this.#cache.target, { limits: setLimitsOf(limits), seenAt: mountPath, signal });
    const untilMs = clock.monotonicMs() + limits.unstableMaxMs;
    for (let before = fingerprintOf(await scan()); ;) {
      // The spread lets one of many simultaneous pods be first, and spares the others their uploads.
      await clock.sleep(limits.stableMs * (1 + Math.random()), signal);
      const tree = await scan();
      const now = fingerprintOf(tree);
      if (now === before || clock.monotonicMs() > untilMs) return tree;
      before = now;
    }
  }

  async #upload({ owner, visibleCommit }: WantedSet, key: ArtifactKey, engine: PodEngine, tree: FoundTree) {
    const { sets, onSaved } = this.#deps;
    const { namespace, name, uid } = this.#cache.pod;
    this.#uploads++;
    this.#hasSaved = false;
    if (this.#set !== undefined) await sets.discard(owner, key, this.#set.manifest.id);
    const facts = {
      image: engine.imageDigests,
      podUid: uid,
      files: fingerprintOf(tree),
      ...defined({ commit: visibleCommit }),
    };
    const { state, manifest } = await sets.save(owner, key, {
      trees: [tree],
      savedBy: `pod ${namespace}/${name}`,
      facts,
    });
    this.#set = { owner, key, manifest };
    if (state !== "saved") return;
    this.#hasSaved = true;
    onSaved(this.#set, tree.leftOut);
  }
}

function fingerprintOf({ entries }: FoundTree): string {
  return digestHex("sha256", JSON.stringify(entries)).slice(0, 16);
}
