/** Watches an engine's start. A set can be intact and still crash it, for example after its image's tag has moved. */

import type { Clock } from "../../io/clock.ts";
import { type CompileCacheLimits, pollMsOf } from "./limits.ts";
import { engineOf } from "./pod-engine.ts";
import { type PodCache, type PodKeys, volumeNameOf } from "./pod-keys.ts";

type Dependencies = { readonly keys: PodKeys; readonly limits: CompileCacheLimits; readonly clock: Clock };

/** Resolves with true between two of its crashes, or with false once the pod is ready or ends. */
export async function keepsCrashing(
  cache: PodCache,
  { keys, limits, clock }: Dependencies,
  signal: AbortSignal,
): Promise<boolean> {
  const startedMs = clock.monotonicMs();
  for (;;) {
    await clock.sleep(pollMsOf(limits, clock.monotonicMs() - startedMs), signal);
    // The next poll is the retry.
    const pod = await keys.readPod(cache.pod, signal).catch(() => undefined);
    if (pod === undefined) continue;
    const { isReady, isEnding, isCrashLooping } = engineOf(pod, volumeNameOf(cache.target));
    if (isReady || isEnding) return false;
    if (isCrashLooping) return true;
  }
}
