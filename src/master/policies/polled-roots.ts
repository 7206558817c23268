/** The directories that policies need polled. A new policy adds its own at once, and other changes are caught up with later. */

import { type Path, rootPath } from "../../base/path.ts";
import type { Clock } from "../../io/clock.ts";
import type { Namespace } from "../../namespace/namespace.ts";
import { never, restAfter } from "../state/loop.ts";
import type { PolicyDecider } from "./policy-decider.ts";
import type { PolicyStore } from "./policy-store.ts";

type Dependencies = {
  readonly policies: Pick<PolicyStore, "rules" | "onChange">;
  readonly decider: Pick<PolicyDecider, "rootsOf">;
  readonly namespace: Pick<Namespace, "mountChanges">;
  readonly clock: Pick<Clock, "monotonicMs">;
};

export class PolledRoots {
  readonly #deps: Dependencies;
  #roots = new Set<Path>();
  /** The monotonic time at which those that are no longer needed are removed. */
  #dueMs = 0;
  #restMs = 0;
  #mountChanges: number | undefined;

  constructor(dependencies: Dependencies) {
    const { policies, decider, clock } = dependencies;
    this.#deps = dependencies;
    policies.onChange((before, after) => {
      const own = after === undefined ? [] : decider.rootsOf([after]);
      for (const root of own) this.#roots.add(root);
      if (before !== undefined && decider.rootsOf([before]).some((root) => !own.includes(root)))
        this.#dueMs = Math.min(this.#dueMs, clock.monotonicMs() + this.#restMs);
    });
  }

  /** The set grows, or is replaced. One root may lie in another. */
  get current(): ReadonlySet<Path> {
    this.refresh();
    return this.#roots;
  }

  refresh(): void {
    const { policies, decider, namespace, clock } = this.#deps;
    const [{ rules }, beganMs] = [policies, clock.monotonicMs()];
    // A policy for all mounts has each of them polled.
    const hasNewMounts = namespace.mountChanges !== this.#mountChanges && rules.above(rootPath).length > 0;
    this.#mountChanges = namespace.mountChanges;
    if (beganMs < this.#dueMs && !hasNewMounts) return;
    this.#roots = new Set(decider.rootsOf([...rules.values()]));
    [this.#dueMs, this.#restMs] = [never, restAfter(clock.monotonicMs() - beganMs, "sweep")];
  }
}
