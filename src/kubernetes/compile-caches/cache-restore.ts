/** Restores a pod's set before its containers start, with the pod's own token and within a deadline. */

import { ArtifactSets, type FoundSet } from "../../artifacts/artifact-sets.ts";
import { install } from "../../artifacts/install.ts";
import type { ArtifactManifest } from "../../artifacts/manifest.ts";
import { restoreBest } from "../../artifacts/shared-sets.ts";
import { mayDo } from "../../base/auth/access.ts";
import { HeadpondError } from "../../base/errors.ts";
import { type Path, parsePath } from "../../base/path.ts";
import { shell } from "../../base/shell.ts";
import { formatBytes, formatDuration, KiB } from "../../base/units.ts";
import type { HeadpondClient } from "../../client/connect.ts";
import { readCurrent } from "../../client/read-current.ts";
import type { Clock, Timer } from "../../io/clock.ts";
import type { CacheMounts } from "./cache-mounts.ts";
import { type CompileCacheLimits, setLimitsOf } from "./limits.ts";
import { engineOf } from "./pod-engine.ts";
import { type PodCache, type PodKeys, volumeNameOf } from "./pod-keys.ts";

export type RestoreDependencies = {
  readonly keys: PodKeys;
  readonly mounts: CacheMounts;
  readonly connectAs: (token: string) => HeadpondClient;
  /** `artifacts.path`. */
  readonly root: Path;
  readonly limits: CompileCacheLimits;
  readonly clock: Clock;
  /** Takes this much of the node's memory for restored sets, or throws. */
  readonly reserve: (bytes: number) => void;
};

/** The memory of an inode, and of a file's partly used last page. */
const entryBytes = 4 * KiB;

export class CacheRestore {
  /** Known once the masters have identified the pod, even if the restore then fails. */
  maySave = false;
  /** The command that would allow the pod to save. */
  grantCommand = "";
  readonly #cache: PodCache;
  readonly #deps: RestoreDependencies;
  readonly #expiry = new AbortController();
  #stall: Timer | undefined;

  constructor(cache: PodCache, dependencies: RestoreDependencies) {
    this.#cache = cache;
    this.#deps = dependencies;
  }

  /** Returns the set that it has mounted. If there is none, or if it throws, nothing is mounted. */
  async run(token: string, cancelled: AbortSignal): Promise<FoundSet | undefined> {
    const { mounts, limits } = this.#deps;
    const signal = AbortSignal.any([cancelled, this.#expiry.signal]);
    const deadline = this.#expireAfter(limits.restoreMaxMs, "the restore did not finish");
    try {
      return await mounts.mountFilled(this.#cache.target, (directory) => this.#fill(directory, token, signal), signal);
    } finally {
      deadline.clear();
      this.#stall?.clear();
    }
  }

  async #fill(directory: string, token: string, signal: AbortSignal): Promise<FoundSet | undefined> {
    const { connectAs, keys, root, limits, clock } = this.#deps;
    await using client = connectAs(token);
    this.#waitFor("the masters");
    await this.#authorize(client, signal);
    this.#waitFor("the Kubernetes API");
    const pod = await keys.readPod(this.#cache.pod, signal);
    const { uid } = engineOf(pod, volumeNameOf(this.#cache.target));
    this.#waitFor("the pod's model volumes");
    const wanted = await keys.wanted(this.#cache, pod, signal);
    this.#waitFor("the masters or the store");
    const sets = new ArtifactSets({ client, root, clock, signal, manifestBytesMax: limits.manifestBytesMax });
    return await restoreBest(sets, wanted, ({ owner, key, manifest }) => {
      signal.throwIfAborted();
      this.#admit(manifest);
      const onBytes = (): void => this.#waitFor("the workers or the store");
      const content = () => sets.open(owner, key, manifest);
      onBytes();
      const options = {
        manifest,
        content,
        directories: [directory],
        replace: false,
        sharing: { uid },
        onBytes,
        signal,
      };
      return readCurrent(() => install(options), { clock, signal });
    });
  }

  async #authorize(client: HeadpondClient, signal: AbortSignal): Promise<void> {
    const { pod, name } = this.#cache;
    const { isOn, caller, grants } = await client.identify({}, { signal });
    const path = parsePath(`${this.#deps.root}/${pod.namespace}/${name}`);
    this.maySave = !isOn || mayDo(caller, "write", path, grants);
    this.grantCommand = shell`headpond access grant ${caller.name} write ${path}`;
    if (!isOn || mayDo(caller, "read", path, grants)) return;
    const remedy = `an administrator can allow restoring and saving with: ${this.grantCommand}`;
    throw new HeadpondError("denied", `${caller.name} may not read ${path}: ${remedy}`);
  }

  /** Anyone with `write` can have made the set, without a driver's limits. */
  #admit({ sizeBytes, trees: [tree, ...others] }: ArtifactManifest): void {
    const { bytesMax, entriesMax } = setLimitsOf(this.#deps.limits);
    if (tree === undefined || others.length > 0) throw new HeadpondError("corrupt", "it is not one directory");
    if (sizeBytes > bytesMax || tree.entries.length > entriesMax) {
      const limit = `${formatBytes(bytesMax)} or ${entriesMax} files`;
      throw new HeadpondError("invalid", `the set has more than ${limit}: see the chart's csi.compileCaches.size`);
    }
    this.#deps.reserve(sizeBytes + tree.entries.length * entryBytes);
  }

  /** Notes progress, and what comes next. */
  #waitFor(what: string): void {
    this.#stall?.clear();
    this.#stall = this.#expireAfter(this.#deps.limits.restoreStallMs, `${what} did not answer`);
  }

  #expireAfter(durationMs: number, what: string): Timer {
    return this.#deps.clock.timer(durationMs, () =>
      this.#expiry.abort(new HeadpondError("timeout", `${what} within ${formatDuration(durationMs)}`)),
    );
  }
}
