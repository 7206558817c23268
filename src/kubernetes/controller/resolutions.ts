/**
 * Resolves `spec.model` to the path that a policy matches. It works in the background, so that a slow Hub delays no other
 * resource, and repeats, so that a resource follows a tag, a branch or an alias.
 */

import { reachOf } from "../../base/auth/access.ts";
import { HeadpondError, isHeadpondError, toHeadpondError } from "../../base/errors.ts";
import { type Path, pathsOverlap } from "../../base/path.ts";
import type { AccessState, HeadpondClient } from "../../client/connect.ts";
import { followedPath } from "../../client/models/name-paths.ts";
import type { Clock } from "../../io/clock.ts";
import { type CachedModel, callerOf } from "./cached-model.ts";

const resolutionLimits = {
  /** Interval between resolutions of one model. */
  refreshMs: 30_000,
  /** Delay before a failed resolution is repeated. */
  retryMs: 15_000,
  /** Concurrent resolutions. */
  runningMax: 8,
};

type Entry = {
  readonly key: string;
  result?: Path | HeadpondError;
  /** The version of the grants with which it was last resolved. */
  accessVersion?: number;
  dueMs: number;
  isRunning: boolean;
};

type Dependencies = {
  readonly client: Pick<HeadpondClient, "resolveModel" | "revision">;
  readonly clock: Clock;
  readonly signal: AbortSignal;
  /** Called when a resolution has a new result. */
  readonly onResolved: () => void;
};

export class Resolutions {
  readonly #deps: Dependencies;
  /** By the resource's uid. */
  #entries = new Map<string, Entry>();
  #running = 0;

  constructor(dependencies: Dependencies) {
    this.#deps = dependencies;
  }

  /** Starts the resolutions that are due, oldest first, and forgets other resources. */
  refresh(resources: readonly CachedModel[], access: AccessState): void {
    const nowMs = this.#deps.clock.monotonicMs();
    const all = resources.map((resource) => {
      const key = `${callerOf(resource).name} ${resource.spec.model}`;
      const known = this.#entries.get(resource.metadata.uid);
      const entry: Entry = known?.key === key ? known : { key, dueMs: Number.MIN_SAFE_INTEGER, isRunning: false };
      return { resource, entry };
    });
    this.#entries = new Map(all.map(({ resource, entry }) => [resource.metadata.uid, entry]));
    const due = all
      .filter(({ entry }) => !entry.isRunning && (entry.dueMs <= nowMs || entry.accessVersion !== access.version))
      .sort((a, b) => a.entry.dueMs - b.entry.dueMs);
    // Each runner works through the same queue.
    while (due.length > 0 && this.#running < resolutionLimits.runningMax) void this.#run(due, access);
  }

  /** Undefined until the first attempt has ended. */
  of({ metadata }: CachedModel): Path | HeadpondError | undefined {
    return this.#entries.get(metadata.uid)?.result;
  }

  /** Never rejects. */
  async #run(queue: { readonly resource: CachedModel; readonly entry: Entry }[], access: AccessState): Promise<void> {
    const { clock, signal, onResolved } = this.#deps;
    this.#running++;
    for (let next = queue.shift(); next !== undefined; next = queue.shift()) {
      const { resource, entry } = next;
      if (entry.isRunning || signal.aborted) continue;
      entry.isRunning = true;
      const result = await this.#resolve(resource, access).catch(toHeadpondError);
      const isResolved = typeof result === "string";
      const before = entry.result;
      // An outage does not change what the name meant.
      if (isResolved || typeof before !== "string" || !isOutage(result)) entry.result = result;
      entry.dueMs = clock.monotonicMs() + (isResolved ? resolutionLimits.refreshMs : resolutionLimits.retryMs);
      entry.accessVersion = access.version;
      entry.isRunning = false;
      if (String(before) !== String(entry.result)) onResolved();
    }
    this.#running--;
  }

  async #resolve(resource: CachedModel, access: AccessState): Promise<Path> {
    const { client, signal } = this.#deps;
    const { model } = resource.spec;
    if (access.isOn) await this.#requireGrant(resource, access);
    const resolved = await client.resolveModel(model, { signal });
    const { weights } = resolved.selection ?? {};
    if (weights === undefined) return followedPath(client, resolved, { signal });
    throw new HeadpondError(
      "invalid",
      `${model} names a quantization: leave it out, and set spec.weights to ${weights}`,
    );
  }

  /** Keeps an account without a grant from probing for models, and from making the masters contact the Hub. */
  async #requireGrant(resource: CachedModel, { grants }: AccessState): Promise<void> {
    const { client, signal } = this.#deps;
    const model = resource.spec.model.trim();
    const reach = reachOf(callerOf(resource), "load", grants);
    // A bare name may be a directory of the cluster or a repository of the Hub.
    const names = /^[^/:@]+(\/[^/@]+)?(@|$)/.test(model) ? [model, `hf://${model}`] : [model];
    let place = model;
    for (const name of names) {
      const { path, repository = path } = await client.resolveModel(name, { offline: true, signal });
      const directory = repository.replace(/@[^/]*$/, "") as Path;
      if (reach.some((granted) => pathsOverlap(directory, granted))) return;
      place = name === model ? directory : `${place} or ${directory}`;
    }
    throw refusal(resource, "load", place);
  }
}

export function refusal(resource: CachedModel, right: "load" | "admin", path: string): HeadpondError {
  const action = right === "load" ? "load" : "set an alias of";
  const remedy = `it needs the right ${right} on ${path} (\`grants\` in the Helm chart)`;
  return new HeadpondError("denied", `${callerOf(resource).name} may not ${action} ${resource.spec.model}: ${remedy}`);
}

function isOutage(error: HeadpondError): boolean {
  return !isHeadpondError(error, "denied", "unauthenticated", "not-found", "invalid");
}
